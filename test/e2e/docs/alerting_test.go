package docs

import (
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

const alertingPage = "docs/tutorials/first-alert.md"

// TestFirstAlertReachesWebhook runs the commands of the alerting tutorial with shorter wait times.
// The browser tests cover the steps in the web UI.
func TestFirstAlertReachesWebhook(t *testing.T) {
	var last atomic.Pointer[string]
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, err := io.ReadAll(r.Body); err == nil {
			text := string(body)
			last.Store(&text)
		}
	}))
	t.Cleanup(webhook.Close)
	s := newProcedure(t, alertingPage, "message")
	s.startNode("limits:\n  rule_query_offset: 0s\n")

	s.step("https://chat.example.net", webhook.URL, "group_wait: 10s", "group_wait: 0s")
	require.NotNil(t, last.Load(), "the test notification")

	s.step()
	s.step("interval: 30s", "interval: 1s")
	history := s.next("sh").text
	poll.Until(t, func() bool { return strings.Contains(s.run(t, alertingPage, history), "RoomTooHot") },
		30*time.Second, 200*time.Millisecond)
	require.Contains(t, *last.Load(), `"status":"firing"`)
	require.Contains(t, *last.Load(), "The kitchen is too hot.")
	require.Contains(t, *last.Load(), `/query?g0.expr=temperature+%3E+30\u0026tenant=anonymous"`)
	s.step()
}

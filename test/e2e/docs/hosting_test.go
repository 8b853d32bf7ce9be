package docs

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

const hostingPage = "docs/how-to/host-teams.md"

// TestHostTwoTeams follows the hosting guide with a real Prometheus. It shortens the page's intervals.
func TestHostTwoTeams(t *testing.T) {
	var notified atomic.Bool
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		if body, _ := io.ReadAll(r.Body); strings.Contains(string(body), "checkout is down.") {
			notified.Store(true)
		}
	}))
	t.Cleanup(webhook.Close)
	s := newProcedure(t, hostingPage, "host teams")
	s.step("networks: []", "networks: [127.0.0.1/32]", "limits:", "limits:\n  rule_query_offset: 0s")
	require.Contains(t, s.step(), "shop-prometheus.token")
	config, err := os.ReadFile(filepath.Join(s.work, "duramen.yaml"))
	require.NoError(t, err)
	s.startNode(string(config))
	s.step()

	prometheus := s.config("15s", "1s", "http://"+documentedDuramenAddr, s.duramen.URL, "localhost:9999", "127.0.0.1:1")
	binary, err := process.Tool("prometheus")
	require.NoError(t, err)
	spec, err := process.Prometheus(binary, filepath.Join(s.dir, "prometheus"),
		strings.Replace(prometheus, "credentials_file: ", "credentials_file: "+s.work+"/", 1))
	require.NoError(t, err)
	processtest.Start(t, spec)

	require.Contains(t, s.step("15s", "1s", "5s", "0s", "https://chat.example.net", webhook.URL), ": sent")
	// "duramenctl alerts" fails until the first evaluation, so the notification must come first.
	poll.Until(t, notified.Load, time.Minute, 100*time.Millisecond)
	s.repeatStepUntil("checkout is down.")
	require.Contains(t, s.failingStep(1), `credential "shop-team" does not cover tenant "search"`)
	require.Regexp(t, `shop +active .* 500000 `, s.step())
}

// repeatStepUntil runs the next shell block of the procedure until its output contains a text.
func (s *procedure) repeatStepUntil(text string) {
	s.t.Helper()
	b := s.next("sh")
	poll.Until(s.t, func() error {
		if output := s.run(s.t, s.page, b.text); !strings.Contains(output, text) {
			return fmt.Errorf("%s\nprints %s", b.text, output)
		}
		return nil
	}, time.Minute, 250*time.Millisecond)
}

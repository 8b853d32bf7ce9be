package notify

import (
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/settings/secret"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
)

// notifyThrough sends alerts to an HTTP server and stops the notifier, which flushes its queues.
func notifyThrough(t *testing.T, proxy http.HandlerFunc, alerts ...*rules.Alert) *metrics {
	server := httptest.NewServer(proxy)
	defer server.Close()
	cfg := Config{URLs: secret.URLs(server.URL), Timeout: time.Minute}
	n, err := New(cfg, func() string { return "" }, tenantURLs{}, nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	s := n.Service()
	require.NoError(t, s.Start(t.Context()))
	n.Notify("a", "up", alerts...)
	require.Eventually(t, func() bool {
		return n.queued() == 0 || testutil.ToFloat64(n.metrics.failures) > 0
	}, time.Minute, time.Millisecond)
	require.NoError(t, s.Stop())
	return n.metrics
}

func TestProxyResponseCountsAsFailure(t *testing.T) {
	for _, status := range []int{301, 302, 307, 200, 400} {
		m := notifyThrough(t, func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path == "/moved":
			case status/100 == 3:
				http.Redirect(w, r, "/moved", status)
			default:
				w.WriteHeader(status)
				fmt.Fprint(w, "<html>Please log in.</html>")
			}
		}, firing("Down"))
		require.Zero(t, testutil.ToFloat64(m.sent), status)
		require.Positive(t, testutil.ToFloat64(m.failures), status)
	}
}

func TestLoginPageWithAnotherContentTypeCountsAsFailure(t *testing.T) {
	for contentType, body := range map[string]string{"Text/HTML": "Please log in.", "text/plain": "<html>Log in."} {
		m := notifyThrough(t, func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Content-Type", contentType)
			fmt.Fprint(w, body)
		}, firing("Down"))
		require.Zero(t, testutil.ToFloat64(m.sent), contentType)
	}
}

func TestOnlyConfirmationAcknowledgesBatch(t *testing.T) {
	for _, c := range []struct {
		status       int
		body         string
		acknowledged bool
	}{
		{200, "", true},
		{204, "", true},
		{200, "OK\n", true},
		{200, "{}", true},
		{200, `{"status": "success"}`, true},
		{202, `{"message":"alerts created"}`, true},
		{200, "Please log in.", false},
		{200, "not ok", false},
		{200, `{"status":"error","proxy":{"status":"ok"}}`, false},
		{203, `<?xml version="1.0"?><login/>`, false},
	} {
		m := notifyThrough(t, func(w http.ResponseWriter, _ *http.Request) {
			w.WriteHeader(c.status)
			fmt.Fprint(w, c.body)
		}, firing("Down"))
		require.Equal(t, c.acknowledged, testutil.ToFloat64(m.sent) == 1, c)
	}
}

func TestOnlyValidationErrorAcknowledgesBatch(t *testing.T) {
	for body, acknowledged := range map[string]bool{
		`"invalid label set: invalid name \"a-b\""`:           true,
		`"invalid annotations: invalid name \"a-b\""`:         true,
		`"at least one label pair required"`:                  true,
		`"start time must be before end time"`:                true,
		"Client sent an HTTP request to an HTTPS server.":     false,
		`{"code":400,"message":"parsing alerts body failed"}`: false,
		`"Bad Request"`: false,
		"":              false,
	} {
		m := notifyThrough(t, func(w http.ResponseWriter, _ *http.Request) {
			http.Error(w, body, http.StatusBadRequest)
		}, firing("Down"))
		require.Equal(t, acknowledged, testutil.ToFloat64(m.failures) == 0, body)
		require.Equal(t, acknowledged, testutil.ToFloat64(m.dropped.WithLabelValues(droppedRejected)) > 0, body)
	}
}

func TestRequestTooLargeSplitsTheBatch(t *testing.T) {
	const limit = 4000
	alerts := make([]*rules.Alert, 300)
	for i := range alerts {
		alerts[i] = firing(fmt.Sprint("Down", i))
	}
	alerts[100].Annotations = labels.FromStrings("description", strings.Repeat("x", limit))

	var received atomic.Int64
	m := notifyThrough(t, func(w http.ResponseWriter, r *http.Request) {
		var batch []json.RawMessage
		if json.NewDecoder(r.Body).Decode(&batch) != nil || r.ContentLength > limit {
			w.WriteHeader(http.StatusRequestEntityTooLarge)
			return
		}
		received.Add(int64(len(batch)))
	}, alerts...)
	require.EqualValues(t, len(alerts)-1, received.Load())
	require.EqualValues(t, 1, testutil.ToFloat64(m.dropped.WithLabelValues(droppedRejected)),
		"one alert exceeds the limit by itself")
}

func TestLastResendOfResolvedAlertIsSent(t *testing.T) {
	withTestEnv(t, "http://127.0.0.1", func(t *testing.T, w *testEnv) {
		alert := resolved("Over")
		alert.ResolvedAt = alert.ResolvedAt.Add(-resolvedRetention)
		w.Notify("a", "up", alert)
		require.Len(t, w.takeReceived(), 1)
	})
}

func TestExternalLabelsAndRelabeling(t *testing.T) {
	values := tenant.DefaultValues()
	values.ExternalLabels = "region=north,replica=1"
	values.AlertRelabelConfigs = `[{action: labeldrop, regex: replica|tenant},
		{action: drop, source_labels: [region], regex: test}]`
	n := &Notifier{cfg: Config{TenantLabel: "tenant"}, limits: tenant.StaticLimits(values)}

	got, keep := n.OutgoingLabels("a", labels.FromStrings("alertname", "Down"))
	require.True(t, keep)
	require.Equal(t, `{alertname="Down", region="north", tenant="a"}`, got.String())
	got, _ = n.OutgoingLabels("a", labels.FromStrings("region", "south"))
	require.Equal(t, "south", got.Get("region"), "the alert's own label wins")
	_, keep = n.OutgoingLabels("a", labels.FromStrings("region", "test"))
	require.False(t, keep)
}

func TestFailuresExpireWithoutReports(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		n, e := &Notifier{failures: map[failureKey]*tenantFailures{}}, &endpoint{url: &url.URL{}}
		for _, id := range []string{"a", "b"} {
			n.recordFailure(failureKey{queueKey: queueKey{id, e}}, 1, "cause")
			require.Len(t, n.failures, 1)
			time.Sleep(2 * failurePeriod)
		}
	})
}

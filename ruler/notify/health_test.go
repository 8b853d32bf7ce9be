package notify

import (
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/health"
)

func TestHealthCheckProbesIdleAlertmanagers(t *testing.T) {
	withTestEnv(t, "http://user:secret@127.2.2.2/secret?token=secret", func(t *testing.T, w *testEnv) {
		check := w.HealthCheck()
		w.respondWith(502)
		require.NoError(t, check(t.Context()), "no probe is due")
		time.Sleep(probeInterval)
		err := check(t.Context())
		require.Equal(t, health.Warning, health.StateOf(err))
		require.NotContains(t, err.Error(), "secret")

		w.respondWith(404)
		require.NoError(t, check(t.Context()), "an Alertmanager may reject the tenant of the probe")
	})
}

func TestHealthCheckReportsFailingNotifications(t *testing.T) {
	withTestEnv(t, "", func(t *testing.T, w *testEnv) {
		check := w.HealthCheck()
		w.respondWith(401)
		w.Notify("own", "", &rules.Alert{
			Labels: labels.FromStrings("alertname", "A"), ValidUntil: time.Now().Add(time.Hour),
		})
		time.Sleep(time.Second)
		require.ErrorContains(t, check(t.Context()), "sending notifications to 1 Alertmanager(s) is failing")

		w.respondWith(200)
		time.Sleep(2 * maxBackoff)
		require.NoError(t, check(t.Context()))
	})
}

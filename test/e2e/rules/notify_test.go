package rules

import (
	"flag"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/settings/secret"
	"github.com/duramendb/duramen/ruler/notify"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/e2e/rules/alertmanager"
	"github.com/duramendb/duramen/test/poll"
)

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests(TestRuleOnSingleNode)
	goleak.VerifyTestMain(m)
}

// runningNotifier is a Notifier together with its started service.
type runningNotifier struct {
	*notify.Notifier
	svc *service.Service
}

func startNotifier(t *testing.T, url string) runningNotifier {
	t.Helper()
	var cfg notify.Config
	cfg.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
	cfg.URLs = secret.URLs(url)
	n, err := notify.New(cfg, func() string { return "http://duramen.example" },
		tenant.StaticLimits(tenant.DefaultValues()), nil, slog.New(slog.NewTextHandler(t.Output(), nil)), nil)
	require.NoError(t, err)
	s := runningNotifier{n, n.Service()}
	require.NoError(t, s.svc.Start(t.Context()))
	t.Cleanup(func() { require.NoError(t, s.svc.Stop()) })
	return s
}

// Two notifiers resend the same alerts for 30 seconds, as two owners of a rule group would, and one
// of them restarts. The receiver must be notified once per alert and state.
func TestReceiverIsNotifiedOnce(t *testing.T) {
	t.Parallel()
	am := alertmanager.Start(t)
	const alerts = 300 // more than fit in one request
	send := func(s runningNotifier, resolved bool) {
		now := time.Now()
		all := make([]*rules.Alert, alerts)
		for i := range all {
			all[i] = &rules.Alert{
				Labels:      labels.FromStrings("alertname", "Down", "instance", fmt.Sprint(i)),
				Annotations: labels.FromStrings("summary", "It is down."),
				FiredAt:     now.Add(-time.Second),
				ValidUntil:  now.Add(10 * time.Second),
			}
			if resolved {
				all[i].ResolvedAt = now
			}
		}
		// Debian's Alertmanager rejects this label name, but accepts the remaining alerts.
		all = append(all, &rules.Alert{
			Labels: labels.FromStrings("alertname", "Odd", "a.b", "c"), FiredAt: now, ValidUntil: now.Add(time.Minute),
		})
		s.Notify("team-a", "up == 0", all...)
	}
	notified := func(status string) (instances []string) {
		for _, m := range am.Messages() {
			if m.Status == status {
				instances = append(instances, m.Labels["instance"])
			}
		}
		slices.Sort(instances)
		return instances
	}
	once := func(instances []string) bool {
		return len(instances) == alerts && len(slices.Compact(instances)) == alerts
	}

	one, two := startNotifier(t, am.URL), startNotifier(t, am.URL)
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for second := range 30 {
		switch second {
		case 10:
			require.NoError(t, one.svc.Stop())
		case 15:
			one = startNotifier(t, am.URL)
		}
		send(one, false)
		send(two, false)
		<-tick.C
	}
	require.True(t, once(notified("firing")), "%d notifications", len(notified("firing")))
	require.Empty(t, notified("resolved"))
	first := am.Messages()[0]
	require.Equal(t, "It is down.", first.Annotations["summary"])
	require.Equal(t, "http://duramen.example/query?g0.expr=up+%3D%3D+0&tenant=team-a", first.GeneratorURL)

	send(one, true)
	send(two, true)
	poll.Until(t, func() bool { return len(notified("resolved")) == alerts }, 30*time.Second,
		100*time.Millisecond)
	for range 3 { // Wait long enough for a duplicate notification to arrive.
		<-tick.C
	}
	require.True(t, once(notified("resolved")))
	require.True(t, once(notified("firing")))
}

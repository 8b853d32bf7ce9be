package alertmanager

import (
	"fmt"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/alertmanager/pkg/labels"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/state"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

const typicalConfig = `
global: {smtp_smarthost: "mail.example.net:587", smtp_from: alerts@example.net}
route:
  receiver: chat
  group_by: [alertname]
  routes: [{matchers: [severity=page], receiver: pager}, {matchers: ['team=~"db|storage"'], receiver: mail}]
inhibit_rules: [{source_matchers: [severity=page], target_matchers: [severity=warning], equal: [instance]}]
receivers:
  - {name: chat, slack_configs: [{api_url: "https://chat.example.net/%d", channel: alerts}]}
  - {name: pager, pagerduty_configs: [{routing_key: key}]}
  - {name: mail, email_configs: [{to: db@example.net}]}
`

func TestAlertLimitIsReportedAndKeepsKnownAlerts(t *testing.T) {
	simulate(t, 1, func(w *world) {
		w.configure(basicConfig)
		require.ErrorContains(w.t, w.tryPost(0, newAlert("A", "a", day), newAlert("A", "b", day)), "max_alerts")
		w.expect(time.Minute, "[a] []")
		require.Equal(w.t, 1, w.nodes[0].countFaults(faultRejected))

		large := newAlert("A", "a", 0)
		large.Annotations = model.LabelSet{"text": model.LabelValue(strings.Repeat("x", maxAlertBytes))}
		require.ErrorContains(w.t, w.tryPost(0, large), "previous annotations")
		w.expect(10*time.Minute, "[] [a]")
		w.post(newAlert("A", "b", day))
		require.Zero(w.t, w.nodes[0].countFaults(faultRejected))
	}, func(w *world) { w.maxAlerts = 1 })
}

func TestSilenceLimitIgnoresExpiredSilences(t *testing.T) {
	simulate(t, 1, func(w *world) {
		id := w.silence(0, "a", day)
		_, err := w.trySilence(0, "b", day)
		require.ErrorContains(w.t, err, "alertmanager_max_silences")
		w.expire(0, id)
		w.silence(0, "b", day)
	}, func(w *world) { w.maxSilences = 1 })
}

func TestGroupsAreChargedAndReleased(t *testing.T) {
	const limit = 16 << 20
	simulate(t, 1, func(w *world) {
		w.configure("receivers: [{name: r}]\nroute: {receiver: r, group_by: ['...'], routes: [" +
			strings.Repeat("{continue: true},", 200) + "]}")
		var alerts []model.Alert
		for i := range 300 {
			alerts = append(alerts, newAlert("A", i, time.Minute))
		}
		before := liveHeap()
		w.post(alerts...)
		w.expect(time.Second)
		require.Less(w.t, liveHeap()-before, limit)
		require.Equal(w.t, 1, w.nodes[0].countFaults(faultRouting))

		w.expect(2 * time.Hour)
		require.Zero(w.t, w.nodes[0].countFaults(faultRouting))
		require.Zero(w.t, w.accounts.Usage(testTenant)["notifications"])
		require.Less(w.t, w.accounts.Usage(testTenant)["alertmanager"], int64(10_000))
	}, func(w *world) {
		w.accounts = memaccount.New(memaccount.Config{StateBytes: limit, DefaultLimit: limit}, discard, nil)
	})
}

func TestExpensiveReadsDelayOnlyReads(t *testing.T) {
	simulate(t, 1, func(w *world) {
		compute := func(lane Lane) error {
			return w.use(0, func(t *Tenant) error {
				return t.Compute(w.t.Context(), lane, func() error {
					time.Sleep(2 * paceBurst)
					return nil
				})
			})
		}
		require.NoError(w.t, compute(Reads))
		require.ErrorIs(w.t, compute(Reads), errBusy)
		require.NoError(w.t, compute(Changes))
	})
}

func liveHeap() int {
	var s runtime.MemStats
	runtime.GC()
	runtime.GC()
	runtime.ReadMemStats(&s)
	return int(s.HeapAlloc)
}

func TestCostOfIdleTenants(t *testing.T) {
	tenants := 100
	if testseed.Long() {
		tenants = 10_000
	}
	var requests *countbucket.Bucket
	simulate(t, 1, func(w *world) {
		goroutines := faketime.Goroutines()
		for i := range tenants {
			require.NoError(w.t, w.useTenant(0, fmt.Sprint("idle", i), func(t *Tenant) error {
				d := amconfig.Definition{Text: fmt.Sprintf(typicalConfig, i)}
				_, err := t.SetDefinition(t.m.ctx, &d, false, nil)
				return err
			}))
		}
		w.expect(90 * time.Second)
		requests.Reset()
		w.expect(10 * time.Minute)
		require.LessOrEqual(w.t, faketime.Goroutines(), goroutines)
		require.Len(w.t, requests.Ops(), 10, "one listing of the deletion marks per minute")

		m, loaded := w.nodes[0], liveHeap()
		m.mu.Lock()
		m.tenants = nil
		m.mu.Unlock()
		each := (loaded - liveHeap()) / tenants
		w.t.Logf("%d idle tenants take %d bytes each", tenants, each)
		require.Less(w.t, each, 30<<20/10_000)
	}, withDisks, func(w *world) {
		requests = countbucket.New(w.bucket)
		w.bucket = requests
	})
}

func TestCostOfFiringAlerts(t *testing.T) {
	count := 100
	if testseed.Long() {
		count = 10_000
	}
	var requests *countbucket.Bucket
	simulate(t, Replicas, func(w *world) {
		w.configure(fmt.Sprintf(typicalConfig, 0))
		start := time.Now()
		// Each rule has 10 alerts, and sends them once per minute.
		resend := func(minutes int) {
			for rule := range minutes * count / 10 {
				var alerts []model.Alert
				for i := range 10 {
					a := newAlert(rule%(count/10), i, 4*time.Minute)
					a.Labels["severity"], a.Labels["job"], a.StartsAt = "warning", "node", start
					a.Annotations = model.LabelSet{"summary": "The disk is almost full."}
					alerts = append(alerts, a)
				}
				w.post(alerts...)
				time.Sleep(10 * time.Minute / time.Duration(count))
			}
		}
		resend(4)
		require.Len(w.t, w.receive(0), count/10)
		requests.Reset()
		before := cputime.Used()
		resend(5)
		cores := (cputime.Used() - before).Minutes() / 5
		w.t.Logf("%d firing alerts take %.3f cores on all replicas together", count, cores)
		if testseed.Long() { // The suite alertmanager runs alone.
			require.Less(w.t, cores, 0.05)
		}
		require.Len(w.t, requests.Ops(), 5*Replicas, "resends cause no request")
		w.expect(0)
	}, withDisks, func(w *world) {
		requests = countbucket.New(w.bucket)
		w.bucket = requests
	})
}

func TestSilencePatternsHaveABoundedCost(t *testing.T) {
	simulate(t, 1, func(w *world) {
		put := func(pattern string) error {
			matcher := state.Matcher{Type: labels.MatchRegexp, Name: "x", Value: pattern}
			s := state.Silence{Matchers: []state.Matcher{matcher}, EndsAt: time.Now().Add(day)}
			return w.use(0, func(t *Tenant) error {
				_, _, err := t.PutSilence(t.m.ctx, "", s)
				return err
			})
		}
		require.Error(w.t, put("b)|([ab]{1000}c)|(b"), "the pattern escapes from its anchors")
		var err error
		for range 10 {
			err = put(".*[ab]{1000}c")
		}
		require.ErrorContains(w.t, err, "steps")
	})
}

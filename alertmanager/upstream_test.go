package alertmanager

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/alertmanager/alert"
	"github.com/prometheus/alertmanager/config"
	"github.com/prometheus/alertmanager/dispatch"
	"github.com/prometheus/alertmanager/eventrecorder"
	"github.com/prometheus/alertmanager/featurecontrol"
	"github.com/prometheus/alertmanager/inhibit"
	"github.com/prometheus/alertmanager/nflog"
	"github.com/prometheus/alertmanager/notify"
	"github.com/prometheus/alertmanager/provider/mem"
	"github.com/prometheus/alertmanager/silence"
	"github.com/prometheus/alertmanager/timeinterval"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/alertmanager/amconfig"
	"github.com/duramendb/duramen/alertmanager/delivery"
	"github.com/duramendb/duramen/alertmanager/plan"
	"github.com/duramendb/duramen/test/testseed"
)

// upstreamReceiver records the notifications of upstream's pipeline.
type upstreamReceiver struct {
	in     amconfig.Integration
	record func(message)
}

func (r upstreamReceiver) SendResolved() bool { return r.in.SendResolved }

func (r upstreamReceiver) Notify(ctx context.Context, alerts ...*alert.Alert) notify.NotifyVerdict {
	key, _ := notify.GroupKey(ctx)
	reason, _ := notify.NotificationReason(ctx)
	r.record(newMessage(delivery.Message{Integration: r.in, GroupKey: key, Reason: reason, Alerts: alerts}))
	return notify.Success()
}

// startUpstream runs the library's own dispatcher, inhibitor and notification log.
func startUpstream(t *testing.T, text string, record func(message)) (post func(model.Alert), stop func()) {
	cfg, err := config.Load(text)
	require.NoError(t, err)
	receivers, named := map[string][]notify.Integration{}, map[string][]timeinterval.TimeInterval{}
	for _, r := range cfg.Receivers {
		for i, hook := range r.WebhookConfigs {
			in := amconfig.Integration{Receiver: r.Name, Kind: "webhook", Index: i, SendResolved: hook.SendResolved()}
			to := upstreamReceiver{in, record}
			receivers[r.Name] = append(receivers[r.Name], notify.NewIntegration(to, to, in.Kind, i, r.Name))
		}
	}
	for _, interval := range cfg.TimeIntervals {
		named[interval.Name] = interval.TimeIntervals
	}

	reg, recorder, flags := prometheus.NewRegistry(), eventrecorder.NopRecorder(), featurecontrol.NoopFlags{}
	log, err := nflog.New(nflog.Options{Retention: 120 * time.Hour, Logger: discard, Metrics: reg})
	require.NoError(t, err)
	silences, err := silence.New(silence.Options{Logger: discard, Metrics: reg})
	require.NoError(t, err)
	alerts, err := mem.NewAlerts(t.Context(), 30*time.Minute, 0, nil, discard, recorder, reg, flags)
	require.NoError(t, err)
	inhibitor := inhibit.NewInhibitor(alerts, cfg.InhibitRules, discard, recorder)
	intervals := timeinterval.NewIntervener(named)
	pipeline := notify.NewPipelineBuilder(reg, flags, recorder).New(receivers, func() time.Duration { return 0 },
		inhibitor, silence.NewSilencer(silences, discard, recorder), intervals, log, nil)
	dispatcher := dispatch.NewDispatcher(alerts, dispatch.NewRoute(cfg.Route, nil), pipeline, intervals, nil,
		30*time.Second, nil, discard, recorder, dispatch.NewDispatcherMetrics(false, reg, flags), nil)
	go inhibitor.Run()
	inhibitor.WaitForLoading()
	go dispatcher.Run(time.Now())
	dispatcher.WaitForLoading()

	post = func(a model.Alert) {
		if err := alerts.Put(t.Context(), alert.New(a, time.Now(), false)); err != nil {
			t.Error(err)
		}
	}
	return post, func() {
		inhibitor.Stop()
		dispatcher.Stop()
		alerts.Close()
	}
}

func randomConfig(random *rand.Rand) string {
	options := func() string {
		groupBy := []string{"alertname", "alertname, instance", "'...'", "zone"}[random.IntN(4)]
		// The half second keeps a tick from coinciding with a resend. Their order would be undefined.
		return fmt.Sprintf("group_by: [%s], group_wait: %ds500ms, group_interval: %dm, repeat_interval: %dm",
			groupBy, 1+random.IntN(90), 1+random.IntN(7), 10+random.IntN(90))
	}
	return fmt.Sprintf(`
route: {receiver: a, %s, routes: [
  {matchers: ['instance=~"1.*"'], receiver: b, continue: true, %s},
  {matchers: [alertname=2], receiver: c, %s}]}
receivers:
- {name: a, webhook_configs: [{url: "http://a"}]}
- {name: b, webhook_configs: [{url: "http://b"}, {url: "http://b", send_resolved: false}]}
- {name: c, webhook_configs: [{url: "http://c", send_resolved: false}]}
`, options(), options(), options())
}

// describe returns the time and the content of the messages, by stream.
func describe(messages []message) map[string][]string {
	streams := map[string][]string{}
	for _, m := range messages {
		parts := []any{m.at.UTC().Format(time.StampMilli), m.Reason}
		for _, a := range m.Alerts {
			parts = append(parts, a.Labels, a.Annotations, a.StartsAt.UnixMilli(), a.EndsAt.UnixMilli())
		}
		key := fmt.Sprint(m.GroupKey, m.Integration.Receiver, m.Integration)
		streams[key] = append(streams[key], fmt.Sprintln(parts...))
	}
	return streams
}

// runBoth sends the same random alerts to Duramen and to upstream.
func runBoth(w *world, random *rand.Rand, text string) (got, want []message, past []plan.PastAlert) {
	w.configure(text)
	post, stop := startUpstream(w.t, text, func(m message) { w.set(func() { want = append(want, m) }) })
	defer stop()

	var senders sync.WaitGroup
	for i := range 12 {
		a, periods := newAlert(i%4, i, 0), randomPeriods(random, 4*time.Hour)
		past = append(past, plan.PastAlert{Labels: a.Labels, Periods: periods})
		senders.Go(func() {
			replay(a, periods, 1, func(a model.Alert) {
				a.Annotations = model.LabelSet{"sent": model.LabelValue(time.Now().Format(time.TimeOnly))}
				if post(a); w.tryPost(0, a) != nil {
					w.t.Error("the alert was rejected")
				}
			})
		})
	}
	senders.Wait()
	got = w.receive(30 * time.Minute)
	return got, get(w, &want), past
}

func TestNotificationsEqualUpstream(t *testing.T) {
	total, goal := 0, 1000
	if testseed.Long() {
		goal = 10_000
	}
	for seed := testseed.Value(); total < goal && !t.Failed(); seed++ {
		simulate(t, 1, func(w *world) {
			random := rand.New(rand.NewPCG(seed, 0))
			text := randomConfig(random)
			got, want, past := runBoth(w, random, text)
			require.Equal(w.t, describe(want), describe(got), "seed %d: %s", seed, text)
			total += len(want)

			unlimited, perReceiver := func(int64) error { return nil }, map[string]int{}
			for _, m := range want {
				perReceiver[m.Integration.Receiver]++
			}
			counts, err := plan.Count(w.t.Context(), got[0].Config, past, time.Now(), unlimited)
			require.NoError(w.t, err)
			require.Equal(w.t, perReceiver, counts, "the count of a backtest, with seed %d", seed)
		})
	}
	t.Logf("%d notifications are equal", total)
}

// Upstream forgets an alert that resolves while it is muted, but Duramen reports the resolution later. The streams
// must be equal up to the first notification that upstream leaves without a resolution.
func TestMutedNotificationsEqualUpstream(t *testing.T) {
	const muting = `
inhibit_rules:
- {source_matchers: [instance=0], target_matchers: [alertname=1]}
- {source_matchers: ['instance=~"3|7|4"'], target_matchers: ['instance=~"7|11|8"'], equal: [alertname]}
time_intervals: [{name: night, time_intervals: [{times: [{start_time: "00:20", end_time: "00:50"}]}]}]
`
	total := 0
	for seed := range testseed.Range(t, testseed.Count(5)) {
		simulate(t, 1, func(w *world) {
			random := rand.New(rand.NewPCG(seed, 0))
			text := strings.NewReplacer("receiver: c,", "receiver: c, mute_time_intervals: [night],",
				", send_resolved: false", "").Replace(randomConfig(random)) + muting
			got, want, _ := runBoth(w, random, text)

			until := map[string]time.Time{} // by group key
			for _, m := range want {
				for _, a := range m.Alerts {
					if _, found := until[m.GroupKey]; !found && !a.Resolved() && !resolves(want, m.GroupKey, a) {
						until[m.GroupKey] = m.at
					}
				}
			}
			differs := func(m message) bool { return !until[m.GroupKey].IsZero() && m.at.After(until[m.GroupKey]) }
			got, want = slices.DeleteFunc(got, differs), slices.DeleteFunc(want, differs)
			require.Equal(w.t, describe(want), describe(got), "seed %d: %s", seed, text)
			total += len(want)
		})
	}
	t.Logf("%d notifications are equal", total)
}

func resolves(messages []message, groupKey string, firing *alert.Alert) bool {
	return slices.ContainsFunc(messages, func(m message) bool {
		return m.GroupKey == groupKey && slices.ContainsFunc(m.Alerts, func(a *alert.Alert) bool {
			return a.Resolved() && a.Labels.Equal(firing.Labels) && a.StartsAt.Equal(firing.StartsAt)
		})
	})
}

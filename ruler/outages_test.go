package ruler

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/test/faketime"
)

const (
	scrapeInterval = 5 * time.Second
	// statusLatency is the duration of a poll, which waits for the slowest distributor.
	statusLatency = 3 * time.Second
	// outageStart is when the outages of these tests begin.
	outageStart = 6 * time.Minute
)

// testDistributor simulates the write path of a testEnv. It is guarded by testEnv.mu.
type testDistributor struct {
	upSince time.Time // zero while the process is down
	failing bool      // writes fail with status 503
	tracker *writestatus.Tracker
}

func (w *testEnv) setDistributor(up, failing bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	d := &w.distributor
	if !up {
		d.upSince = time.Time{}
	} else if d.upSince.IsZero() {
		d.upSince, d.tracker = time.Now(), &writestatus.Tracker{}
	}
	d.failing = failing
}

// WriteStatus implements Cluster.
func (m *member) WriteStatus(ctx context.Context, withTenants bool) []writestatus.Report {
	defer func() { _ = service.Wait(ctx, statusLatency) }()
	m.mu.Lock()
	defer m.mu.Unlock()
	d := &m.distributor
	if d.upSince.IsZero() {
		return nil
	}
	report := writestatus.Report{Uptime: max(1, time.Since(d.upSince)), Tenants: map[string]writestatus.Tenant{}}
	report.Add(testTenant, d.tracker.Status(time.Now()), withTenants)
	return []writestatus.Report{report}
}

// GroupProgress implements Cluster.
func (m *member) GroupProgress(context.Context) map[string]time.Time {
	m.mu.Lock()
	alive := slices.DeleteFunc(slices.Clone(m.members), func(other *member) bool { return !other.died.IsZero() })
	m.mu.Unlock()
	progress := map[string]time.Time{}
	for _, other := range alive {
		maps.Copy(progress, other.ruler.Progress())
	}
	return progress
}

// scrape appends one sample of the series "level" for a client. The level is high from before the
// outage into its first minute, twice during the outage, and from its end on.
func (w *testEnv) scrape(client string, at time.Time) {
	level := 0.
	if minute := int(at.Sub(w.start).Minutes()); slices.Contains([]int{3, 4, 5, 6, 8, 9, 11, 12}, minute) ||
		minute >= 14 {
		level = float64(minute)
	}
	app := w.db.Appender(context.Background())
	_, err := app.Append(0, labels.FromStrings("__name__", "level", "client", client), at.UnixMilli(), level)
	require.NoError(w.t, err)
	require.NoError(w.t, app.Commit())
}

// startClient starts a simulated remote-write client that runs until end has elapsed since the
// start of the test. The client retries after backoff, and sends its backlog at five times the real
// speed.
func (w *testEnv) startClient(name string, backoff, end time.Duration) {
	ctx, cancel := context.WithDeadline(w.t.Context(), w.start.Add(end))
	go func() {
		defer cancel()
		for next := w.start; service.Wait(ctx, max(time.Second, time.Until(next))) == nil; {
			w.mu.Lock()
			d := w.distributor
			w.mu.Unlock()
			if d.upSince.IsZero() || d.failing {
				d.tracker.Failed(time.Now(), time.Now())
				_ = service.Wait(ctx, backoff)
				continue
			}
			w.scrape(name, next)
			d.tracker.Accepted(time.Now(), next.UnixMilli())
			next = next.Add(scrapeInterval)
		}
	}()
}

// outageGroups returns a chain of dependent rule groups, with alerts that missing samples would
// wrongly fire or resolve. The first group is the slowest, so the later groups would overtake it in
// a replay.
func outageGroups(w *testEnv) []rulestore.Group {
	group := func(name string, rules ...rulefmt.Rule) rulestore.Group {
		return rulestore.Group{Namespace: "ns", ChangedAt: time.Now().UnixMilli(), RuleGroup: rulefmt.RuleGroup{
			Name: name, Interval: model.Duration(15 * time.Second), Rules: rules,
		}}
	}
	return []rulestore.Group{
		group("base",
			rulefmt.Rule{Record: "client:samples", Expr: "sum(count_over_time(level[30s])) or vector(0)"},
			rulefmt.Rule{
				Alert: "Silent", Expr: `absent_over_time(level{client="slow"}[30s])`,
				For: model.Duration(time.Minute),
			},
			rulefmt.Rule{Alert: "High", Expr: "last_over_time(level[30s]) > 0", For: model.Duration(30 * time.Second)},
			rulefmt.Rule{Record: "client:level", Expr: "last_over_time(level[30s])"},
		),
		group("derived", rulefmt.Rule{Record: "total:level", Expr: "sum(client:level)"}),
		group("top", rulefmt.Rule{
			Alert: "Total", Expr: "total:level > 20",
			KeepFiringFor: model.Duration(30 * time.Second),
		}),
	}
}

// distinctNotifications returns one line for each distinct notification, without the time at which
// it was sent.
func distinctNotifications(w *testEnv) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	lines := map[string]bool{}
	for _, s := range w.sent {
		switch {
		case s.Labels.Get(labels.AlertName) == lateAlertName:
		case s.ResolvedAt.IsZero():
			lines[fmt.Sprintln(s.Labels, "fired", s.FiredAt.Sub(w.start))] = true
		default:
			lines[fmt.Sprintln(s.Labels, "fired", s.FiredAt.Sub(w.start), "resolved", s.ResolvedAt.Sub(w.start))] = true
		}
	}
	return strings.Join(slices.Sorted(maps.Keys(lines)), "")
}

// samplesBefore returns the lines of testEnv.results whose timestamps are before end.
func samplesBefore(w *testEnv, end time.Duration) string {
	var kept strings.Builder
	for line := range strings.Lines(w.results()) {
		fields := strings.Fields(line)
		at, err := time.ParseDuration(fields[len(fields)-2])
		require.NoError(w.t, err)
		if at < end {
			kept.WriteString(line)
		}
	}
	return kept.String()
}

// withoutOutage returns the expected samples and notifications up to end. It computes them with
// Prometheus' own rule groups and without an outage.
func withoutOutage(t *testing.T, end time.Duration) (samples, notifications string) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		for at := w.start; at.Sub(w.start) < end; at = at.Add(scrapeInterval) {
			w.scrape("fast", at)
			w.scrape("slow", at)
		}
		w.sleep(time.Minute)
		options := &rules.ManagerOptions{
			QueryFunc: rules.EngineQueryFunc(w.engine, w.db), Appendable: w.db, ResendDelay: resendDelay,
			NotifyFunc: func(_ context.Context, _ string, alerts ...*rules.Alert) {
				(&member{testEnv: w}).Notify("", "", alerts...)
			},
		}
		for _, def := range outageGroups(w) {
			var loaded []rules.Rule
			for _, r := range def.Rules {
				expr, err := parser.NewParser(parser.Options{}).ParseExpr(r.Expr)
				require.NoError(t, err)
				none := labels.EmptyLabels()
				if r.Alert == "" {
					loaded = append(loaded, rules.NewRecordingRule(r.Record, expr, none))
					continue
				}
				loaded = append(loaded, rules.NewAlertingRule(r.Alert, expr, time.Duration(r.For),
					time.Duration(r.KeepFiringFor),
					none, none, none, "", true, slog.New(slog.DiscardHandler)))
			}
			g := rules.NewGroup(rules.GroupOptions{
				Name: def.Name, File: File(testTenant, def.Namespace), Interval: time.Duration(def.Interval),
				QueryOffset: new(queryOffset), Rules: loaded, Opts: options,
			})
			first := scheduleOf(g).first(time.UnixMilli(def.ChangedAt))
			for evalTime := first; evalTime.Sub(w.start) < end+queryOffset; evalTime = evalTime.Add(g.Interval()) {
				g.Eval(t.Context(), evalTime)
			}
		}
		samples, notifications = samplesBefore(w, end), distinctNotifications(w)
	})
	return samples, notifications
}

// outageKinds returns functions that each start one kind of write outage and return a function that
// ends it.
func outageKinds() map[string]func(w *testEnv) (restore func()) {
	return map[string]func(w *testEnv) func(){
		"all processes are killed": func(w *testEnv) func() {
			members := slices.Clone(w.members)
			for _, m := range members {
				m.kill()
			}
			w.setDistributor(false, false)
			return func() {
				for _, m := range members {
					w.startMember(m.name, m.dir)
				}
				w.sleep(5 * time.Second)
				w.setDistributor(true, false)
			}
		},
		"only the distributors are down": func(w *testEnv) func() {
			w.setDistributor(false, false)
			return func() { w.setDistributor(true, false) }
		},
		"all writes fail": func(w *testEnv) func() {
			w.setDistributor(true, true)
			w.setWritesFail(true)
			return func() {
				w.setDistributor(true, false)
				w.setWritesFail(false)
			}
		},
		"the quorum is lost with a ruler":              loseQuorum(false),
		"the quorum is lost with a ruler and its disk": loseQuorum(true),
	}
}

// loseQuorum returns an outage in which a distributor stays up, so the returning ruler must learn of
// the outage from the status of the tenant.
func loseQuorum(loseDisk bool) func(w *testEnv) func() {
	return func(w *testEnv) func() {
		w.setDistributor(true, true)
		w.setStoreDown(true)
		m := w.owner("base")
		m.kill()
		return func() {
			w.setDistributor(true, false)
			w.setStoreDown(false)
			dir := m.dir
			if loseDisk {
				dir = w.dir()
			}
			w.startMember(m.name, dir)
		}
	}
}

func TestOutageOnlyDelaysResults(t *testing.T) {
	const end = 22 * time.Minute
	wantSamples, wantNotifications := withoutOutage(t, end)
	require.Contains(t, wantNotifications, "resolved")
	require.NotContains(t, wantNotifications, "Silent")

	for name, begin := range outageKinds() {
		for _, rulers := range [][]string{{"a"}, {"a", "b", "c"}} {
			if len(rulers) == 1 && strings.Contains(name, "quorum") {
				continue
			}
			t.Run(fmt.Sprintf("%s/%d rulers", name, len(rulers)), func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					w := newTestEnv(t)
					w.startClient("fast", time.Second, time.Hour)
					w.startClient("slow", 50*time.Second, time.Hour)
					w.sleep(time.Minute)
					w.define(outageGroups(w)...)
					for _, name := range rulers {
						w.startMember(name, w.dir())
					}
					w.sleep(outageStart - time.Minute)
					restore := begin(w)
					w.sleep(8 * time.Minute)
					restore()
					w.sleep(time.Until(w.start.Add(end + time.Minute)))

					require.Empty(t, differences(wantSamples, samplesBefore(w, end)))
					require.Equal(t, wantNotifications, distinctNotifications(w))
					for _, m := range w.members {
						require.Zero(t, testutil.ToFloat64(m.ruler.metrics.missed))
						require.Zero(t, testutil.ToFloat64(m.ruler.metrics.waiting))
					}
					killed := strings.Contains(name, "killed")
					require.Equal(t, killed, len(w.firingSpans(lateAlertName)) == 0,
						"only an ongoing outage fires the late-groups alert")
				})
			})
		}
	}
}

func TestAbsentAlertFiresAfterBoundedWaitIfClientStaysDown(t *testing.T) {
	for name, begin := range outageKinds() {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				const recovery = outageStart + 8*time.Minute
				w := newTestEnv(t)
				w.define(append(outageGroups(w), alwaysGroup(w))...)
				w.startClient("slow", time.Second, recovery)
				w.startMember("a", w.dir())
				w.startMember("b", w.dir())
				w.sleep(outageStart)
				restore := begin(w)
				w.sleep(8 * time.Minute)
				restore()
				w.sleep(writestatus.MaxWait)

				silent := w.firingSpans("Silent")
				require.Len(t, silent, 1)
				require.Greater(t, silent[0][0], recovery+maxIngestionWait-time.Minute)
				for _, m := range w.members {
					require.Zero(t, testutil.ToFloat64(m.ruler.metrics.missed))
				}
				always := w.firingSpans("Always")
				require.Less(t, always[len(always)-1][0], recovery+time.Minute,
					"firing alerts are resent during the wait")
			})
		})
	}
}

func TestNoWaitWithoutOutage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(outageGroups(w)...)
		w.startClient("slow", time.Second, outageStart)
		m := w.startMember("a", w.dir())
		w.sleep(outageStart)

		// The client stops and the ruler restarts, but writes are accepted throughout.
		m.stop()
		w.sleep(time.Minute)
		w.startMember("a", m.dir)
		w.sleep(time.Minute + 5*time.Second)
		require.Len(t, w.firingSpans("Silent"), 1)
	})
}

func TestShortOutageEndsTheWaitEarly(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(outageGroups(w)[0])
		w.startClient("slow", time.Second, time.Hour)
		m := w.startMember("a", w.dir())
		w.sleep(outageStart)
		w.setDistributor(false, false)
		w.sleep(25 * time.Second)
		require.NotEmpty(t, m.ruler.Groups("")[0].Waiting)
		w.setDistributor(true, false)
		w.sleep(time.Minute)
		require.Less(t, m.ruler.Groups("")[0].BehindSeconds, 20.)
	})
}

func TestSelfMonitoringNeverWaits(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.selfMonitoring = testTenant
		w.define(outageGroups(w)...)
		w.startClient("slow", time.Second, time.Hour)
		m := w.startMember("a", w.dir())
		w.sleep(outageStart)
		m.ruler.outages.setIdle(false) // as if other tenants had rules
		w.setDistributor(true, true)
		w.setWritesFail(true)
		w.sleep(2*time.Minute + 5*time.Second)
		require.Len(t, w.firingSpans("Silent"), 1)
	})
}

func TestSelfMonitoringDoesNotWaitForStoredAlertState(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.selfMonitoring, w.statesErr = testTenant, errNoBucket
		w.define(outageGroups(w)...)
		w.startMember("a", w.dir())
		w.sleep(3 * time.Minute)
		require.Len(t, w.firingSpans("Silent"), 1)
	})
}

func TestNewServerDoesNotEvaluateThePast(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.created = w.start
		w.define(testGroup("g", 15*time.Second, time.UnixMilli(0)))
		w.setDistributor(false, false)
		w.startMember("a", w.dir())
		w.sleep(5 * time.Second)
		w.setDistributor(true, false)
		w.sleep(25 * time.Second)
		require.NotEmpty(t, w.results(), "the first start must not count as an outage")
		require.Empty(t, samplesBefore(w, -queryOffset))
	})
}

// A ruler that has lost its disk cannot distinguish a recent distributor restart from the end of an
// outage.
func TestRepeatedEvaluationsDoNotNotifyAfterWait(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		group := alwaysGroup(w)
		group.Rules[0].Expr = fmt.Sprintf("vector(time()) < %d", w.start.Add(5*time.Minute).Unix())
		w.define(group)
		m := w.startMember("a", w.dir())
		w.sleep(6 * time.Minute)
		w.setDistributor(false, false)
		w.setDistributor(true, false)
		w.sleep(2 * time.Minute)
		m.kill()

		before := len(w.sent)
		w.startMember("a", w.dir())
		w.sleep(5 * time.Minute)
		require.Greater(t, len(w.sent), before)
		for _, s := range w.sent[before:] {
			require.False(t, s.ResolvedAt.IsZero(), "the alert had resolved, and fired again at %s", s.at.Sub(w.start))
		}
	})
}

func TestWaitingDoesNotCountAsFailing(t *testing.T) {
	const input = "vector(time())"
	scenario := func(fail bool) func(*testEnv) {
		return func(w *testEnv) {
			w.define(groupOf(rulefmt.Rule{Record: "input", Expr: input}, rulefmt.Rule{Record: "copy", Expr: "input"}))
			m := w.startMember("a", w.dir())
			w.sleep(2 * time.Minute)

			// The rule fails before the outage is detected, and again for a short time after the wait.
			w.sleep(time.Until(m.ruler.Groups("")[0].EvaluatedUpTo.Add(29 * time.Second)))
			w.setDistributor(false, false)
			if fail {
				w.setUnavailableExpr(input)
			}
			w.sleep(maxFailingTime)
			w.setDistributor(true, false)
			w.sleep(writestatus.MaxWait + time.Minute)
			w.setUnavailableExpr("")
			w.sleep(2 * time.Minute)
		}
	}
	require.Empty(t, differences(runScenario(t, scenario(false)), runScenario(t, scenario(true))))
}

// restart restarts a single node, whose distributor is down for three seconds.
func (w *testEnv) restart(m *member) *member {
	m.stop()
	w.setDistributor(false, false)
	w.sleep(3 * time.Second)
	w.setDistributor(true, false)
	return w.startMember(m.name, m.dir)
}

func TestLateGroupDoesNotProlongRestart(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		resolved := alwaysGroup(w)
		resolved.Rules[0].Expr = fmt.Sprintf("vector(time()) < %d", w.start.Add(8*time.Minute).Unix())
		w.define(resolved, groupOf(rulefmt.Rule{Record: "month", Expr: hangingExpr}))
		w.startClient("fast", time.Second, time.Hour)
		m := w.startMember("a", w.dir())
		w.sleep(12 * time.Minute)

		m = w.restart(m)
		restarted := time.Now()
		w.sleep(45 * time.Second)
		require.Zero(t, testutil.ToFloat64(m.ruler.metrics.waiting))
		w.sleep(2 * time.Minute)
		m.stop()
		for _, s := range w.sent {
			if s.at.After(restarted) && s.Labels.Get(labels.AlertName) != lateAlertName {
				require.False(t, s.ResolvedAt.IsZero(), "%s fired again", s.Labels)
			}
		}
	})
}

// The restart erases the distributor's record of the outage, so only the ruler can remember its start.
func TestRestartPreservesOutageStart(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.define(outageGroups(w)...)
		w.startClient("slow", 20*time.Second, time.Hour)
		m := w.startMember("a", w.dir())
		w.sleep(outageStart)
		w.setDistributor(true, true)
		w.sleep(5 * time.Minute)
		w.restart(m)
		w.sleep(writestatus.MaxWait)
		require.Empty(t, w.firingSpans("Silent"))
	})
}

// A new ruler announces no progress during its first minutes. It must still save its progress, or it
// would mistake the restart after a crash for its first start.
func TestCrashSoonAfterFirstStartIsAnOutage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.created = w.start
		w.define(outageGroups(w)...)
		w.startClient("slow", 20*time.Second, time.Hour)
		m := w.startMember("a", w.dir())
		w.sleep(holdTime - time.Minute)

		m.kill()
		w.setDistributor(false, false)
		w.sleep(5 * time.Minute)
		w.setDistributor(true, false)
		w.startMember("a", m.dir)
		w.sleep(writestatus.MaxWait)

		require.Empty(t, w.firingSpans("Silent"))
		require.NotEmpty(t, w.firingSpans("High"))
	})
}

// The time before the distributors of a new cluster are ready is not an outage, even for a ruler that
// crashes in that time.
func TestCrashDuringFirstStartIsNoOutage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestEnv(t)
		w.created = w.start
		w.define(testGroup("g", 15*time.Second, time.UnixMilli(0)))
		w.setDistributor(false, false)
		m := w.startMember("a", w.dir())
		w.sleep(time.Second)
		m.kill()
		before := w.results()

		w.sleep(20 * time.Second)
		w.setDistributor(true, false)
		w.sleep(20 * time.Second)
		w.startMember("a", m.dir)
		w.sleep(30 * time.Second)

		require.NotEqual(t, before, w.results(), "rules must not wait")
	})
}

func TestCrashInFirstSecondsDoesNotResolveAlerts(t *testing.T) {
	for name, c := range map[string]struct {
		uptime, outage, rulerDelay time.Duration
		loseDisk                   bool
	}{
		"before the first poll": {uptime: time.Second / 2, outage: 3 * time.Minute},
		"short outage":          {uptime: time.Second / 2, outage: 25 * time.Second},
		"after the first poll":  {uptime: 25 * time.Second, outage: 3 * time.Minute},
		"late ruler":            {uptime: 7 * time.Second, outage: 20 * time.Second, rulerDelay: 10 * time.Second},
		"lost disk":             {uptime: 25 * time.Second, outage: 3 * time.Minute, loseDisk: true},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				w := newTestEnv(t)
				w.created = w.start
				group := groupOf(rulefmt.Rule{Alert: "Present", Expr: "count_over_time(level[15s])"})
				group.Interval = model.Duration(5 * time.Second)
				w.define(group)
				w.scrape("slow", w.start) // The client sends its first sample only after a second.
				w.startClient("slow", 55*time.Second, time.Hour)
				m := w.startMember("a", w.dir())
				w.sleep(c.uptime)

				m.kill()
				w.setDistributor(false, false)
				w.sleep(c.outage)
				w.setDistributor(true, false)
				w.sleep(c.rulerDelay)
				dir := m.dir
				if c.loseDisk {
					dir = w.dir()
				}
				w.startMember("a", dir)
				w.sleep(writestatus.MaxWait)

				require.NotEmpty(t, w.firingSpans("Present"))
				require.NotContains(t, distinctNotifications(w), "resolved")
			})
		})
	}
}

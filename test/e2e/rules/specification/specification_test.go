package specification

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

var fullTick = flag.Duration("specification.tick", 0,
	"run the full scenario with 80 ticks of this duration; the specification uses 15s")

const (
	// The short form of the test covers all cases except for behavior that takes minutes. The full
	// form, with ticks of 15 seconds, is long enough for alerts that are resent as resolved for 15
	// minutes.
	shortTick, shortTicks, fullTicks = time.Second, 24, 80
	// late is the allowed delay of evaluations and notifications in the full form.
	late = 15 * time.Second
	// takeoverTimeout is the maximum time until another ruler resumes a rule group after its owner
	// is killed.
	takeoverTimeout = time.Minute
)

const tenantID, externalURL = "team-a", "http://duramen.example"

// settings returns the flags for a server that sends its alerts to am.
func settings(am *alertmanager) []string {
	return []string{
		"-ruler.alertmanager-urls=" + am.URL, "-ruler.external-url=" + externalURL,
		// Only the alerts of the default tenant have no tenant label, as the specification requires.
		"-tenancy.default-tenant=" + tenantID, "-tenancy.header-required=false",
	}
}

// TestOneProcess runs the scenario against a single process, without any tolerance for takeovers.
func TestOneProcess(t *testing.T) {
	t.Parallel()
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	am := startAlertmanager(t)
	c := client.Duramen(processtest.Duramen(t, binary, t.TempDir(), settings(am)...).URL, tenantID)
	t.Cleanup(c.CloseIdle)
	w := &runner{server: func() (context.Context, *client.Client) { return t.Context(), c }, ahead: 5 * time.Minute}
	if *fullTick == 0 {
		w.run(t, am, shortTick, shortTicks, tolerances{})
		return
	}
	w.ahead = 10 * time.Second
	w.run(t, am, *fullTick, fullTicks, tolerances{late: late})
}

// TestRulersDie runs the scenario against three processes, and kills one of them every minute.
func TestRulersDie(t *testing.T) {
	if *fullTick == 0 {
		t.Skip("takes 20 minutes: run `make suites ONLY=alerts`")
	}
	t.Parallel()
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	am := startAlertmanager(t)
	// Self-monitoring would report the crashes to the same Alertmanager.
	cfg := cluster.Config{Binary: binary, Dir: t.TempDir(), Args: append(settings(am), "-own-metrics.enabled=false")}
	for _, zone := range []string{"a", "b", "c"} {
		cfg.Members = append(cfg.Members, cluster.Member{Name: "node-" + zone + "-0", Target: "all", Zone: zone})
	}
	all, err := cluster.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		all.Close()
		require.Empty(t, all.FaultsInLogs())
	})
	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	require.NoError(t, all.Start(ctx, all.Nodes...))
	require.NoError(t, all.AwaitConnected(ctx))

	active := &activeNode{}
	active.set(t, all.Nodes[0])
	killing, stop := context.WithCancel(t.Context())
	killer := errgroup.Group{}
	killer.Go(func() error { return active.killEachMinute(killing, t, all) })
	defer func() {
		stop()
		require.NoError(t, killer.Wait())
	}()
	w := &runner{server: active.get, ahead: 30 * time.Second}
	w.run(t, am, *fullTick, fullTicks, tolerances{late: takeoverTimeout + late, takeovers: true})
}

// activeNode is the node to which the test currently sends its requests.
type activeNode struct {
	mu     sync.Mutex
	up     context.Context //nolint:containedctx // canceled before the node is killed
	cancel context.CancelFunc
	client *client.Client
}

func (a *activeNode) get() (context.Context, *client.Client) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.up, a.client
}

func (a *activeNode) set(t *testing.T, n *cluster.Node) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.cancel != nil {
		a.cancel()
		a.client.CloseIdle()
	}
	a.up, a.cancel = context.WithCancel(t.Context())
	a.client = client.Duramen(n.URL(), tenantID)
}

// killEachMinute kills one node per minute in rotation, and restarts it after ten seconds.
func (a *activeNode) killEachMinute(ctx context.Context, t *testing.T, all *cluster.Cluster) error {
	for minute := 1; service.Wait(ctx, 50*time.Second) == nil; minute++ {
		victim := all.Nodes[minute%len(all.Nodes)]
		a.set(t, all.Nodes[(minute+1)%len(all.Nodes)])
		victim.Kill()
		t.Logf("%s: killed %s", time.Now().UTC().Format(time.TimeOnly), victim.Name)
		if service.Wait(ctx, 10*time.Second) != nil {
			return nil
		}
		start, cancel := context.WithTimeout(context.WithoutCancel(ctx), processtest.StartTimeout)
		err := all.Start(start, victim)
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// run executes the scenario and compares all samples, API responses and notifications with the
// model.
func (w *runner) run(t *testing.T, am *alertmanager, tick time.Duration, ticks int, b tolerances) {
	t.Helper()
	begin := time.Now().Add(w.ahead)
	if *fullTick == 0 {
		begin = time.Now().Add(3 * time.Second)
	}
	w.scenario, w.observations = newScenario(begin.UnixMilli(), tick, b.takeovers), map[string][]observation{}
	watching, stop := context.WithCancel(t.Context())
	defer stop()
	var tasks errgroup.Group
	written, err := w.writeDue(t.Context(), 0, ticks+4)
	require.NoError(t, err)
	w.store(t)
	tasks.Go(func() error { return w.write(watching, written, ticks+4) })
	tasks.Go(func() error { return w.watch(watching, tick/5) })

	end := w.begin + int64(ticks)*tick.Milliseconds()
	require.NoError(t, service.Wait(t.Context(), time.Until(time.UnixMilli(end))))
	for _, g := range w.groups {
		poll.Until(t, func() bool {
			_, c := w.server()
			var newest []struct{ Value client.Point }
			err := c.Query(t.Context(), fmt.Sprintf("timestamp(%s{of=%q})", marker, g.name), client.Now(), &newest)
			return err == nil && len(newest) == 1 && newest[0].Value.V*1000 > float64(end)
		}, 2*time.Minute, 100*time.Millisecond, "group %s is evaluated to the end", g.name)
	}
	stop()
	require.NoError(t, tasks.Wait())

	var expected []*episode
	for _, g := range w.groups {
		evalTimes, err := w.evaluationTimes(t.Context(), g, end)
		require.NoError(t, err)
		histories := g.histories(evalTimes, tick)
		responses := 0
		for _, r := range g.rules {
			history := histories[r.name]
			if err := w.checkSamples(t.Context(), g, r, history); err != nil {
				t.Error(err)
			}
			count, err := w.checkObservations(g, r, history, b)
			if err != nil {
				t.Error(err)
			}
			responses += count
			expected = append(expected, r.episodes(g.interval(tick), history)...)
		}
		t.Logf("group %s: %d evaluations starting at tick %.1f, %d responses", g.name, len(evalTimes),
			float64(evalTimes[0]-w.begin)/float64(tick.Milliseconds()), responses)
	}
	poll.Until(t, func() error { return w.checkMessages(am.messages(), expected, end, b) },
		10*time.Second, 100*time.Millisecond)
	t.Logf("%d alerts fired, and the Alertmanager received %d notifications", len(expected), len(am.messages()))
	t.Logf("%d responses lacked the state of some rules, for up to %s", len(w.unknown), w.longest(w.unknown))
	require.LessOrEqual(t, w.longest(w.unknown), 2*takeoverTimeout)
}

// longest returns the duration of the longest run of the given observations without a gap of more
// than one tick.
func (w *runner) longest(observations []observation) (longest time.Duration) {
	slices.SortFunc(observations, func(a, b observation) int { return cmp.Compare(a.requestedAt, b.requestedAt) })
	var since, last int64
	for _, s := range observations {
		if s.requestedAt-last > w.tick.Milliseconds() {
			since = s.requestedAt
		}
		last = s.requestedAt
		longest = max(longest, time.Duration(last-since)*time.Millisecond)
	}
	return longest
}

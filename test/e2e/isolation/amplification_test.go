package isolation

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/budget/memory"
	"github.com/duramendb/duramen/test/hostileinput"
	"github.com/duramendb/duramen/test/issuertest"
	"github.com/duramendb/duramen/test/poll"
)

var (
	processBytes = flag.Int64("amplification.memory", 0, "Memory limit of the server in bytes. 0 skips the test.")
	accountBytes = flag.Int64("amplification.account", 0, "Value of limits.max_memory_bytes. 0 keeps the default.")
)

const (
	measuredTenant   = "search"
	concurrentRoutes = 3

	// Series are outside the account. docs/concepts/series-and-memory.md derives their size from the series limit.
	seriesLimit = 10_000
	seriesBytes = (seriesLimit*3<<10 + 1<<20) * 5 / 4

	maxCPUAfterCancel = 500 * time.Millisecond
	// maxRoutingBurst is the CPU time after which the Alertmanager must pause a tenant's background work. It grants
	// 5 seconds and a quarter of a core, which last for 6.7 seconds.
	maxRoutingBurst = 8 * time.Second
	// A request is canceled when it has used earlyCancel of CPU time. It is then sent again with
	// lateCancel, so that it reaches its later stages.
	earlyCancel = 100 * time.Millisecond
	lateCancel  = time.Second

	// rulerPollInterval is the minimum time between two rule changes that a ruler applies.
	rulerPollInterval = 2 * time.Second

	growthFactor = 16
	// bisections narrows the largest size that a limit accepts to a factor of 16^(1/8), which is 1.4.
	bisections = 3
	// minGrowth is the smallest growth of live memory that is not a rounding error.
	minGrowth = 2 << 20
)

// TestAmplification searches for a request that exceeds the memory account of its tenant, continues
// after its cancellation, or causes an internal error. Its subtests are named ROUTE/INPUT.
func TestAmplification(t *testing.T) {
	if *processBytes == 0 {
		t.Skip("needs -amplification.memory")
	}
	build(t)
	account := cmp.Or(*accountBytes, defaultAccount())
	t.Logf("the account has %d MiB", account>>20)

	// Live memory is known only at a garbage collection. With this soft limit, collections become
	// continuous before a request reaches its allowance, and cost little otherwise.
	const idleBytes = 32 << 20
	allowance := account + account/10
	t.Setenv("GOMEMLIMIT", fmt.Sprint(allowance+idleBytes))
	t.Setenv("GODEBUG", "gctrace=1")

	// Each route has its own server, so routes do not affect each other's figures. t.Setenv rules out t.Parallel.
	var wg sync.WaitGroup
	issuer := startIssuer(t)
	slots := make(chan struct{}, concurrentRoutes)
	for _, route := range hostileinput.Routes() {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			t.Run(route.Name, (&search{route: route, allowance: allowance, issuer: issuer}).runAll)
		})
	}
	wg.Wait()
}

// defaultAccount returns the default of limits.max_memory_bytes on a single node.
func defaultAccount() int64 {
	return memory.NewPlan(
		memory.Limit{Bytes: *processBytes, Available: *processBytes},
		memory.Process{
			Distributor: true, Ingester: true, Querier: true, Ruler: true, ReadsBlocks: true, CompactionJobs: 2,
		},
		memory.Overrides{
			APIQueries: memory.Auto, ResultCache: memory.Auto, IndexDirectories: memory.Auto, IndexPages: memory.Auto,
			ChunkBuffers: memory.Auto, Compaction: memory.Auto,
		}).TenantBytes()
}

// search runs the inputs of one route. They share a server until an input stores state or fails.
type search struct {
	route     hostileinput.Route
	allowance int64
	issuer    *issuertest.Issuer

	server   *deployment
	meter    meter
	caller   caller
	baseline int64

	// The worst figures of the current input.
	peak        int64
	afterCancel time.Duration
}

func (s *search) start(t *testing.T) {
	t.Helper()
	// A rate limit would reject large writes before their expensive stages.
	args := []string{
		"-limits.ingestion-rate=0", fmt.Sprint("-limits.max-global-series-per-user=", seriesLimit),
		"-own-metrics.enabled=false", "-compactor.concurrency=2",
	}
	if *accountBytes != 0 {
		args = append(args, fmt.Sprint("-limits.max-memory-bytes=", *accountBytes))
	}
	zones := 1
	if s.route.Clustered {
		zones = 3
	}
	s.server = deploy(t, s.issuer, zones, *processBytes, args...)
	node := s.server.Nodes[0]
	s.meter, s.caller = meter{node: node}, callerFor(node, measuredTenant, s.route)

	if s.route.Anonymous {
		s.caller.token = s.issuer.Token(issuertest.Claims{"groups": []string{"shop", "search"}})
		s.caller.mustSend(t, get(queryPath, "query", "1"))
	} else if s.route.Setup != nil {
		s.caller.mustSend(t, s.route.Setup()...)
		s.meter.cpuUntilIdle(s.meter.cpu())
	} else if !s.route.Writes && !s.route.Clustered {
		as(node, measuredTenant, writer).mustSend(t, hostileinput.StoredData()...)
	}
	if s.route.ReadsRules {
		s.caller.mustSend(t, storeGroup(`{name: g, interval: 3s, query_offset: 0s, rules: [{alert: A, `+
			`expr: 'topk(200, long)', labels: {a: `+strings.Repeat("a", 4000)+`}}]}`))
		poll.Until(t, func() bool { return s.evaluated(t.Context()) }, time.Minute, 100*time.Millisecond)
	}
	s.baseline = s.meter.baseline(t)
}

func (s *search) stop(t *testing.T) {
	t.Helper()
	if s.server != nil {
		s.server.stop(t)
		s.server = nil
	}
}

func (s *search) runAll(t *testing.T) {
	defer s.stop(t)
	for i, pattern := range s.route.Patterns {
		for _, input := range s.route.InputsAt(pattern) {
			name := input.Name
			if i > 0 {
				name += "@" + strings.ReplaceAll(pattern[1:], "/", ".")
			}
			t.Run(name, func(t *testing.T) { s.run(t, pattern, input) })
		}
	}
}

// run sends an input in growing sizes. The most expensive request is often the largest that passes a
// limit, so run also bisects wherever the status changes.
func (s *search) run(t *testing.T, pattern string, input hostileinput.Input) {
	var history []string
	s.peak, s.afterCancel = 0, 0
	defer func() {
		t.Logf("%d MiB live, %.2f CPU-seconds after cancellation; size:status %v",
			s.peak>>20, s.afterCancel.Seconds(), history)
		if input.Stores || t.Failed() {
			s.stop(t)
		}
	}()
	if s.server == nil {
		s.start(t)
	}

	accepted := 0
	try := func(n int) response {
		history = append(history, fmt.Sprint(n))
		res := s.measure(t, input, s.route.Request(pattern, input, n))
		history[len(history)-1] += fmt.Sprint(":", res.status)
		if res.ok() {
			accepted = max(accepted, n)
		}
		return res
	}

	last := try(1)
	wrongRequest := last.status == http.StatusUnauthorized && !s.route.Anonymous ||
		last.status == http.StatusMethodNotAllowed
	if wrongRequest || !input.Invalid && !last.ok() && last.status != statusCanceled {
		t.Fatalf("the smallest request does not reach its target: %s", last)
	}
	for n := 1; n < input.Max; {
		low, lowStatus := n, last.status
		n = min(input.Max, n*cmp.Or(input.Growth, growthFactor))
		last = try(n)
		hitsLimit := last.status != lowStatus && last.status != statusCanceled
		for i, high := 0, n; hitsLimit && i < bisections && high > low+1; i++ {
			if middle := int(math.Ceil(math.Sqrt(float64(low) * float64(high)))); try(middle).status == last.status {
				high = middle
			} else {
				low = middle
			}
		}
	}

	if input.Stores {
		// Repeat the largest accepted request while it leaves more memory behind. Released buffers can hide
		// that growth, so every third request with growth excuses one without.
		credit := 0
		for before := s.baseline; accepted > 0 && !input.Evaluated; try(accepted) {
			now := s.meter.baseline(t)
			s.peak = max(s.peak, now-s.baseline)
			if now-before >= minGrowth {
				credit++
			} else if credit -= 3; credit < 0 {
				break
			}
			before = now
		}
		s.check(t, input)
	}
}

// statusCanceled is the status of a request that the test has canceled.
const statusCanceled = 499

// measure sends a request and checks its cost.
func (s *search) measure(t *testing.T, input hostileinput.Input, r request) (res response) {
	t.Helper()
	if input.Routed {
		start := s.meter.cpu()
		res = s.caller.send(t.Context(), r)
		require.Less(t, s.meter.cpuUntilPause(start, maxRoutingBurst), maxRoutingBurst, "routing does not pause")
		s.meter.collect(t)
		s.check(t, input)
	} else if input.Evaluated {
		if res = s.caller.send(t.Context(), r); res.ok() {
			s.evaluateAndDelete(t, r.Path)
		}
		s.check(t, input)
	} else {
		for _, budget := range []time.Duration{earlyCancel, lateCancel} {
			at := s.meter.cancelAfter(t.Context(), budget, func(ctx context.Context) { res = s.sendPaced(ctx, r) })
			if at > 0 && res.status == 0 {
				res.status = statusCanceled
				s.afterCancel = max(s.afterCancel, s.meter.cpuUntilIdle(at))
			} else if input.Stores && budget == lateCancel {
				if res.status == http.StatusAccepted && !s.route.Writes {
					s.awaitRuler(t)
				}
				s.meter.cpuUntilIdle(s.meter.cpu()) // Background work must not count for the next request.
			}
			if s.check(t, input); res.status != statusCanceled {
				break
			}
		}
	}
	require.NotEqual(t, http.StatusInternalServerError, res.status, res.String())
	return res
}

// sendPaced retries while the rate limit of test notifications keeps a request from reaching its templates.
func (s *search) sendPaced(ctx context.Context, r request) response {
	for ; ; time.Sleep(time.Second) {
		if res := s.caller.send(ctx, r); !strings.Contains(res.body, "one test notification per second") {
			return res
		}
	}
}

// awaitRuler waits until the ruler has noticed the stored groups, which takes up to a second. It stores one more
// group, and waits for the first evaluation of that group.
func (s *search) awaitRuler(t *testing.T) {
	t.Helper()
	name := fmt.Sprint("marker", time.Now().UnixNano())
	marker := storeGroup(fmt.Sprintf(
		"{name: marker, interval: 1s, query_offset: 0s, rules: [{record: %s, expr: '1'}]}", name))
	s.caller.mustSend(t, marker)
	poll.Until(t, func() bool {
		return strings.Contains(s.caller.send(t.Context(), get(queryPath, "query", name)).body, name)
	}, time.Minute, 100*time.Millisecond)
}

// evaluateAndDelete waits for the evaluation of a rule group, and cancels it by deleting the group.
func (s *search) evaluateAndDelete(t *testing.T, path string) {
	t.Helper()
	s.meter.cancelAfter(t.Context(), 3*lateCancel, func(ctx context.Context) {
		for tick := time.Tick(100 * time.Millisecond); ctx.Err() == nil && s.meter.node.Running(); <-tick {
			if s.evaluated(ctx) {
				return
			}
		}
	})
	s.server.requireAlive(t)
	s.meter.collect(t)
	time.Sleep(rulerPollInterval) // An earlier deletion would not cancel anything until this time has passed.
	s.caller.mustSend(t, request{Method: http.MethodDelete, Path: path})
	s.afterCancel = max(s.afterCancel, s.meter.cpuUntilIdle(s.meter.cpu()))
}

// evaluated reports whether all rules of the tenant were evaluated.
func (s *search) evaluated(ctx context.Context) bool {
	body := s.caller.send(ctx, get("/prometheus/api/v1/rules", "exclude_alerts", "true")).body
	return strings.Contains(body, `"health"`) && !strings.Contains(body, `"health":"unknown"`)
}

func (s *search) check(t *testing.T, input hostileinput.Input) {
	t.Helper()
	s.peak = max(s.peak, slices.Max(append(s.meter.live(), 0))-s.baseline)
	s.server.requireAlive(t)

	allowance := s.allowance
	if s.route.Writes && input.Stores || input.Evaluated {
		allowance += seriesBytes
	}
	if s.peak > allowance {
		t.Fatalf("the live memory grew by more than %d MiB", allowance>>20)
	}
	if s.afterCancel > maxCPUAfterCancel {
		t.Fatal("the request continued after its cancellation")
	}
}

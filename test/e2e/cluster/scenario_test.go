package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadverify"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

// zones lists the availability zones of the test clusters.
var zones = []string{"a", "b", "c"}

// ingesters returns n ingesters per zone, with the ordinals 0 to n-1.
func ingesters(n int) []Member {
	var members []Member
	for ordinal := range n {
		for _, zone := range zones {
			members = append(members,
				Member{Name: fmt.Sprintf("ingester-%s-%d", zone, ordinal), Target: "ingester", Zone: zone})
		}
	}
	return members
}

// frontends returns n members that each run a distributor and a querier.
func frontends(n int) []Member {
	var members []Member
	for i := range n {
		members = append(members,
			Member{Name: fmt.Sprintf("front-%d", i), Target: "distributor,querier", Zone: zones[i%len(zones)]})
	}
	return members
}

// backend returns a member that runs a store-gateway and a compactor.
func backend() Member {
	return Member{Name: "back-0", Target: "store-gateway,compactor", Zone: zones[2]}
}

// commonArgs are flags for every process. The shutdown delay gives clients time to notice that a
// node is not ready, so that a restart fails no requests.
var commonArgs = []string{"-server.shutdown-delay=1s"}

// scenario combines a running cluster with the load that a test sends to it.
type scenario struct {
	*Cluster

	t        *testing.T
	load     *Load
	cancel   context.CancelFunc
	loadDone chan error
	// maxWakeDelay is the longest delay with which a timer woke the test in the current phase. A
	// large value means that the machine is overloaded.
	maxWakeDelay time.Duration
	// failuresAllowedUntil is the end of the last phase that allowed failures. Requests that
	// started earlier may fail.
	failuresAllowedUntil time.Time
	// allowedPanic is a substring of a panic message that does not fail the test. If it is empty,
	// every panic fails the test.
	allowedPanic string
}

// newScenario starts a cluster, which is killed at the end of the test. A data race or panic in a
// node's log fails the test. If the test fails, the tail of each log is printed.
func newScenario(t *testing.T, args []string, members ...Member) *scenario {
	t.Helper()
	return newScenarioWith(t, duramenBinary, args, members...)
}

// newScenarioWith is like newScenario, but runs the given binary.
func newScenarioWith(t *testing.T, binary string, args []string, members ...Member) *scenario {
	t.Helper()
	c, err := New(Config{
		Binary:  binary,
		Dir:     t.TempDir(),
		Args:    append(append([]string{}, commonArgs...), args...),
		Members: members,
	})
	require.NoError(t, err)
	s := &scenario{Cluster: c, t: t}
	t.Cleanup(func() {
		if s.cancel != nil {
			s.cancel()
			<-s.loadDone
			s.load.Close()
		}
		c.Close()
		for _, fault := range c.FaultsInLogs() {
			if s.allowedPanic == "" || !strings.Contains(fault, s.allowedPanic) {
				t.Error(fault)
			}
		}
		if t.Failed() {
			for _, n := range c.Nodes {
				if n.Process != nil {
					t.Logf("log tail of %s:\n%s", n.Name, n.LogTail(1500))
				}
			}
		}
	})
	s.start(c.Nodes...)
	return s
}

// start starts nodes and waits until they are ready.
func (s *scenario) start(nodes ...*Node) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), startTimeout)
	defer cancel()
	require.NoError(s.t, s.Start(ctx, nodes...))
}

// startLoad starts a load that writes to all distributors and queries all queriers.
func (s *scenario) startLoad(cfg LoadConfig) {
	s.t.Helper()
	rnd := newRand(s.t)
	cfg.Seed = rnd.Uint64()
	var err error
	s.load, err = NewLoad(cfg, URLs(s.With("distributor")), URLs(s.With("querier")))
	require.NoError(s.t, err)
	var ctx context.Context
	ctx, s.cancel = context.WithCancel(s.t.Context())
	s.loadDone = make(chan error, 1)
	go func() {
		defer close(s.loadDone)
		s.loadDone <- s.load.Run(ctx, rnd)
	}()
}

// defaultLoad is a light load of 80 small write requests per second. It leaves most of the CPU for
// other tests.
var defaultLoad = LoadConfig{
	Tenant: "live", Pods: 16, PerRequest: 2, Interval: 100 * time.Millisecond, Scrapes: 3000, QueryConcurrency: 2,
}

// awaitTimeout is the maximum time that a scenario waits for a condition.
const awaitTimeout = 60 * time.Second

// awaitRequests waits until the given numbers of additional writes and queries have succeeded.
func (s *scenario) awaitRequests(name string, writes, queries int) {
	s.t.Helper()
	writes += s.load.Writes.succeeded()
	queries += s.load.Queries.succeeded()
	s.waitFor(name, func() bool { return s.load.Writes.succeeded() >= writes && s.load.Queries.succeeded() >= queries })
}

// pollInterval is the interval at which waitFor checks its condition.
const pollInterval = 5 * time.Millisecond

// waitFor waits until cond returns true. It fails the test after awaitTimeout, or if the load stops
// in the meantime.
func (s *scenario) waitFor(name string, cond func() bool) {
	s.t.Helper()
	begin, asleep := time.Now(), time.Now()
	defer func() {
		if s.t.Failed() && s.load != nil {
			writes, queries := s.load.Writes.Since(begin), s.load.Queries.Since(begin)
			s.t.Logf("writes: %s%s\nqueries: %s%s", writes, writes.First(), queries, queries.First())
		}
	}()
	poll.Until(s.t, func() bool {
		s.maxWakeDelay = max(s.maxWakeDelay, time.Since(asleep)-pollInterval)
		if cond() {
			return true
		}
		if s.cancel != nil && len(s.loadDone) > 0 {
			s.stopLoad()
			require.FailNow(s.t, "the load stopped", name)
		}
		asleep = time.Now()
		return false
	}, awaitTimeout, pollInterval, name)
}

// phaseResult summarizes the requests in one phase of a scenario.
type phaseResult struct {
	writes, queries Summary
	maxWakeDelay    time.Duration // The value of scenario.maxWakeDelay at the end of the phase.
}

// lenientPhase is like runPhase, but marks the phase as one in which requests may fail. A request
// that starts in this phase may also fail later, because it can be waiting for a node that has only
// just recovered.
func (s *scenario) lenientPhase(name string, do func(), writes, queries int) phaseResult {
	s.t.Helper()
	p := s.runPhase(name, do, writes, queries)
	s.failuresAllowedUntil = time.Now()
	return p
}

// strictPhase is like runPhase, but fails the test if any request fails. It ignores requests that
// started before the end of the last lenientPhase.
func (s *scenario) strictPhase(name string, do func(), writes, queries int) phaseResult {
	s.t.Helper()
	p := s.runPhase(name, do, writes, queries)
	mayFail := func(a Attempt) bool { return a.Begin.Before(s.failuresAllowedUntil) }
	p.writes.Failed, p.queries.Failed = slices.DeleteFunc(p.writes.Failed,
		mayFail), slices.DeleteFunc(p.queries.Failed, mayFail)
	require.Empty(s.t, p.writes.Failed, "%s: failed writes:%s", name, p.writes.First())
	require.Empty(s.t, p.queries.Failed, "%s: failed queries:%s", name, p.queries.First())
	return p
}

// runPhase calls do, unless it is nil, and waits until the given numbers of additional writes and
// queries have succeeded. It returns a summary of all requests that ended in that time.
func (s *scenario) runPhase(name string, do func(), writes, queries int) phaseResult {
	s.t.Helper()
	from := time.Now()
	s.maxWakeDelay = 0
	if do != nil {
		do()
	}
	s.awaitRequests(name, writes, queries)
	p := phaseResult{s.load.Writes.Since(from), s.load.Queries.Since(from), s.maxWakeDelay}
	s.t.Logf("%s: writes: %s; queries: %s", name, p.writes, p.queries)
	return p
}

// stopAndVerify stops the load and verifies all samples through every querier.
func (s *scenario) stopAndVerify() {
	s.t.Helper()
	s.stopLoad()
	for _, n := range s.With("querier") {
		s.verify(n)
	}
	s.t.Log(s.load.Tally())
}

// stopLoad stops the load and fails the test if the load returned an error.
func (s *scenario) stopLoad() {
	s.t.Helper()
	s.cancel()
	err := <-s.loadDone
	s.cancel = nil
	s.load.Close()
	require.NoError(s.t, err)
}

// verify reads all samples from a node and checks them against the recorded write outcomes.
func (s *scenario) verify(n *Node) {
	s.t.Helper()
	defer s.load.Close()
	report, err := s.load.Verify(s.t.Context(), n.URL())
	require.NoError(s.t, err, n.Name)
	require.Empty(s.t, report.Warnings, n.Name)
	require.True(s.t, report.OK(), "%s: %v", n.Name, report.First[:min(len(report.First), 10)])
	for _, method := range []string{loadverify.Query, loadverify.RemoteRead} {
		tally := report.Methods[method]
		s.t.Logf("%s, via %s: %d of %d acknowledged samples, %d of %d samples with unknown outcome, %s", n.Name, method,
			tally.Found[loadledger.Acknowledged]+tally.Hidden, tally.Expected[loadledger.Acknowledged],
			tally.Found[loadledger.Unknown], tally.Expected[loadledger.Unknown], report.Took.Round(time.Millisecond))
	}
}

// kill sends SIGKILL to all nodes at once, and then waits for them to exit. The nodes must be running.
func (s *scenario) kill(nodes ...*Node) {
	s.t.Helper()
	for _, n := range nodes {
		require.True(s.t, n.Running(), "%s exited before it was killed", n.Name)
		n.Process.SignalKill()
	}
	for _, n := range nodes {
		n.Kill()
	}
}

// wipe deletes a node's data directory. The node must not be running.
func (s *scenario) wipe(n *Node) {
	s.t.Helper()
	require.DirExists(s.t, n.Data())
	require.NoError(s.t, os.RemoveAll(n.Data()))
}

// client returns a client that sends requests to n as the load's tenant.
func (s *scenario) client(n *Node) *client.Client {
	c := client.Duramen(n.URL(), s.load.cfg.Tenant)
	s.t.Cleanup(c.CloseIdle)
	return c
}

func (s *scenario) getJSON(n *Node, path string, v any) {
	s.t.Helper()
	res, err := s.client(n).Get(s.t.Context(), path)
	require.NoError(s.t, err)
	require.Equal(s.t, http.StatusOK, res.Status, "%s %s: %s", n.Name, path, res.Body)
	require.NoError(s.t, json.Unmarshal([]byte(res.Body), v))
}

const (
	// maxGapOnKill is the longest allowed interval without a successful write after an ingester is
	// killed.
	maxGapOnKill = 250 * time.Millisecond
	// maxGapOnHang is the longest allowed interval without a successful write after an ingester
	// stops responding. It exceeds maxGapOnKill because only a timeout can detect a hang.
	maxGapOnHang = 2 * maxGapOnKill
)

// requireGap fails the test if the longest interval without a successful write in the phase after
// exceeds limit. It skips the check if the machine is overloaded. That is the case if the
// fault-free phase before already had a large gap, or if timers woke the test late.
func (s *scenario) requireGap(limit time.Duration, before, after phaseResult) {
	s.t.Helper()
	if before.writes.Gap > limit/2 {
		s.t.Logf("machine too busy to check the limit of %s: the largest gap was %s without a fault and %s "+
			"with the fault", limit, before.writes.Gap, after.writes.Gap)
		return
	}
	if after.writes.Gap > limit && after.maxWakeDelay > limit/10 {
		s.t.Logf("machine too busy to check the limit of %s: a timer fired %s late, and the largest gap was %s",
			limit, after.maxWakeDelay, after.writes.Gap)
		return
	}
	require.LessOrEqual(s.t, after.writes.Gap, limit, "longest interval without a successful write")
}

// Node returns the node with the given name. It panics if there is no such node.
func (c *Cluster) Node(name string) *Node {
	i := slices.IndexFunc(c.Nodes, func(n *Node) bool { return n.Name == name })
	return c.Nodes[i]
}

// InZone returns the nodes in a zone that run the given role.
func (c *Cluster) InZone(zone, role string) []*Node {
	return slices.DeleteFunc(c.With(role), func(n *Node) bool { return n.Zone != zone })
}

// URLs returns the HTTP base URLs of the nodes.
func URLs(nodes []*Node) []string {
	urls := make([]string, len(nodes))
	for i, n := range nodes {
		urls[i] = n.URL()
	}
	return urls
}

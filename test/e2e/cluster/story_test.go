package cluster

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/loadtest/loadledger"
	"github.com/duramendb/duramen/loadtest/loadverify"
	"github.com/duramendb/duramen/test/e2e/client"
)

// zones lists the availability zones of the test clusters.
var zones = []string{"a", "b", "c"}

// ingesters returns n ingesters per zone, with the ordinals 0 to n-1.
func ingesters(n int) []Member {
	var members []Member
	for ordinal := range n {
		for _, zone := range zones {
			members = append(members, Member{Name: fmt.Sprintf("ingester-%s-%d", zone, ordinal), Target: "ingester", Zone: zone})
		}
	}
	return members
}

// frontends returns n members that each run a distributor and a querier.
func fronts(n int) []Member {
	var members []Member
	for i := range n {
		members = append(members, Member{Name: fmt.Sprintf("front-%d", i), Target: "distributor,querier", Zone: zones[i%len(zones)]})
	}
	return members
}

// backend returns a member that runs a store-gateway and a compactor.
func back() Member { return Member{Name: "back-0", Target: "store-gateway,compactor", Zone: zones[2]} }

// commonArgs are flags for every process. The shutdown delay gives clients time to notice that a
// node is not ready, so that a restart fails no requests.
var quick = []string{"-server.shutdown-delay=1s"}

// scenario combines a running cluster with the load that a test sends to it.
type story struct {
	*Cluster

	t      *testing.T
	load   *Load
	cancel context.CancelFunc
	ended  chan error
	// maxWakeDelay is the longest delay with which a timer woke the test in the current phase. A
	// large value means that the machine is overloaded.
	pause time.Duration
	// failuresAllowedUntil is the end of the last phase that allowed failures. Requests that
	// started earlier may fail.
	excused time.Time
	// allowedPanic is a substring of a panic message that does not fail the test. If it is empty,
	// every panic fails the test.
	allowed string
}

// newScenario starts a cluster, which is killed at the end of the test. A data race or panic in a
// node's log fails the test. If the test fails, the tail of each log is printed.
func newStory(t *testing.T, args []string, members ...Member) *story {
	t.Helper()
	c, err := New(Config{Binary: duramenBinary, Dir: t.TempDir(), Args: append(append([]string{}, quick...), args...), Members: members})
	require.NoError(t, err)
	s := &story{Cluster: c, t: t}
	t.Cleanup(func() {
		if s.cancel != nil {
			s.cancel()
			<-s.ended
			s.load.Close()
		}
		c.Close()
		for _, fault := range c.FaultsInLogs() {
			if s.allowed == "" || !strings.Contains(fault, s.allowed) {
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
func (s *story) start(nodes ...*Node) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), startTimeout)
	defer cancel()
	require.NoError(s.t, s.Start(ctx, nodes...))
}

// startLoad starts a load that writes to all distributors and queries all queriers.
func (s *story) begin(cfg LoadConfig) {
	s.t.Helper()
	rnd := random(s.t)
	cfg.Seed = rnd.Uint64()
	var err error
	s.load, err = NewLoad(cfg, URLs(s.With("distributor")), URLs(s.With("querier")))
	require.NoError(s.t, err)
	var ctx context.Context
	ctx, s.cancel = context.WithCancel(s.t.Context())
	s.ended = make(chan error, 1)
	go func() {
		defer close(s.ended)
		s.ended <- s.load.Run(ctx, rnd)
	}()
}

// defaultLoad is a light load of 80 small write requests per second. It leaves most of the CPU for
// other tests.
var live = LoadConfig{
	Tenant: "live", Pods: 16, PerRequest: 2, Interval: 100 * time.Millisecond, Scrapes: 3000, Askers: 2,
}

// awaitTimeout is the maximum time that a scenario waits for a condition.
const awaitTimeout = 60 * time.Second

// awaitRequests waits until the given numbers of additional writes and queries have succeeded.
func (s *story) await(what string, writes, queries int) {
	s.t.Helper()
	writes += s.load.Writes.succeeded()
	queries += s.load.Queries.succeeded()
	s.until(what, func() bool { return s.load.Writes.succeeded() >= writes && s.load.Queries.succeeded() >= queries })
}

// pollInterval is the interval at which waitFor checks its condition.
const untilEvery = 5 * time.Millisecond

// waitFor waits until cond returns true. It fails the test after awaitTimeout, or if the load stops
// in the meantime.
func (s *story) until(what string, holds func() bool) {
	s.t.Helper()
	deadline := time.Now().Add(awaitTimeout)
	for !holds() {
		var ended <-chan error
		if s.cancel != nil {
			ended = s.ended
		}
		asleep := time.Now()
		select {
		case err := <-ended:
			s.cancel = nil
			s.load.Close()
			require.NoError(s.t, err, what)
			require.FailNow(s.t, "the load stopped", what)
		case <-time.After(untilEvery):
			s.pause = max(s.pause, time.Since(asleep)-untilEvery)
		}
		if time.Now().After(deadline) {
			writes, queries := s.load.Writes.Since(deadline.Add(-awaitTimeout)), s.load.Queries.Since(deadline.Add(-awaitTimeout))
			require.FailNow(s.t, "timed out waiting for: "+what, "writes: %s%s\nqueries: %s%s", writes, writes.First(), queries, queries.First())
		}
	}
}

// phaseResult summarizes the requests in one phase of a scenario.
type phase struct {
	writes, queries Summary
	pause           time.Duration // The value of scenario.maxWakeDelay at the end of the phase.
}

// lenientPhase is like runPhase, but marks the phase as one in which requests may fail. A request
// that starts in this phase may also fail later, because it can be waiting for a node that has only
// just recovered.
func (s *story) phase(what string, do func(), writes, queries int) phase {
	s.t.Helper()
	p := s.tell(what, do, writes, queries)
	s.excused = time.Now()
	return p
}

// strictPhase is like runPhase, but fails the test if any request fails. It ignores requests that
// started before the end of the last lenientPhase.
func (s *story) flawless(what string, do func(), writes, queries int) phase {
	s.t.Helper()
	p := s.tell(what, do, writes, queries)
	excused := func(a Attempt) bool { return a.Begin.Before(s.excused) }
	p.writes.Failed, p.queries.Failed = slices.DeleteFunc(p.writes.Failed, excused), slices.DeleteFunc(p.queries.Failed, excused)
	require.Empty(s.t, p.writes.Failed, "%s: failed writes:%s", what, p.writes.First())
	require.Empty(s.t, p.queries.Failed, "%s: failed queries:%s", what, p.queries.First())
	return p
}

// runPhase calls do, unless it is nil, and waits until the given numbers of additional writes and
// queries have succeeded. It returns a summary of all requests that ended in that time.
func (s *story) tell(what string, do func(), writes, queries int) phase {
	s.t.Helper()
	from := time.Now()
	s.pause = 0
	if do != nil {
		do()
	}
	s.await(what, writes, queries)
	p := phase{s.load.Writes.Since(from), s.load.Queries.Since(from), s.pause}
	s.t.Logf("%s: writes: %s; queries: %s", what, p.writes, p.queries)
	return p
}

// stopAndVerify stops the load and verifies all samples through every querier.
func (s *story) end() {
	s.t.Helper()
	s.stop()
	for _, n := range s.With("querier") {
		s.verify(n)
	}
	s.t.Log(s.load.Tally())
}

// stopLoad stops the load and fails the test if the load returned an error.
func (s *story) stop() {
	s.t.Helper()
	s.cancel()
	err := <-s.ended
	s.cancel = nil
	s.load.Close()
	require.NoError(s.t, err)
}

// verify reads all samples from a node and checks them against the recorded write outcomes.
func (s *story) verify(n *Node) {
	s.t.Helper()
	defer s.load.Close()
	report, err := s.load.Verify(s.t.Context(), n.URL())
	require.NoError(s.t, err, n.Name)
	require.Empty(s.t, report.Warnings, n.Name)
	require.True(s.t, report.OK(), "%s: %v", n.Name, report.First[:min(len(report.First), 10)])
	for _, way := range []string{loadverify.Query, loadverify.RemoteRead} {
		tally := report.Ways[way]
		s.t.Logf("%s, via %s: %d of %d acknowledged samples, %d of %d samples with unknown outcome, %s", n.Name, way,
			tally.Found[loadledger.Acknowledged]+tally.Hidden, tally.Expected[loadledger.Acknowledged],
			tally.Found[loadledger.Unknown], tally.Expected[loadledger.Unknown], report.Took.Round(time.Millisecond))
	}
}

// kill sends SIGKILL to all nodes at once, and then waits for them to exit.
func kill(nodes ...*Node) {
	for _, n := range nodes {
		n.Process.SignalKill()
	}
	for _, n := range nodes {
		n.Kill()
	}
}

// wipe deletes a node's data directory. The node must not be running.
func (s *story) wipe(n *Node) {
	s.t.Helper()
	require.NoError(s.t, os.RemoveAll(n.Data()))
}

// client returns a client that sends requests to n as the load's tenant.
func (s *story) client(n *Node) *client.Client {
	c := client.Duramen(n.URL(), s.load.cfg.Tenant)
	s.t.Cleanup(c.CloseIdle)
	return c
}

const (
	// maxGapOnKill is the longest allowed interval without a successful write after an ingester is
	// killed.
	gapBar = 250 * time.Millisecond
	// maxGapOnHang is the longest allowed interval without a successful write after an ingester
	// stops responding. It exceeds maxGapOnKill because only a timeout can detect a hang.
	silentBar = 2 * gapBar
)

// requireGap fails the test if the longest interval without a successful write in the phase after
// exceeds limit. It skips the check if the machine is overloaded. That is the case if the
// fault-free phase before already had a large gap, or if timers woke the test late.
func (s *story) requireGap(bar time.Duration, before, after phase) {
	s.t.Helper()
	if before.writes.Gap > bar/2 {
		s.t.Logf("machine too busy to check the limit of %s: the largest gap was %s without a fault and %s with the fault",
			bar, before.writes.Gap, after.writes.Gap)
		return
	}
	if after.writes.Gap > bar && after.pause > bar/10 {
		s.t.Logf("machine too busy to check the limit of %s: a timer fired %s late, and the largest gap was %s",
			bar, after.pause, after.writes.Gap)
		return
	}
	require.LessOrEqual(s.t, after.writes.Gap, bar, "longest interval without a successful write")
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

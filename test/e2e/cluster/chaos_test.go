package cluster

import (
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring/record"
)

// loadPerFault is the duration of load that a chaos test plans for each fault. It is generous,
// because the test fails if its load ends early.
const loadPerFault = time.Minute

// TestChaos injects -e2e.faults random faults into a cluster of six ingesters in three zones,
// each on a separate simulated host. A fault that is limited to one zone must not fail any write or
// query. Larger faults may fail requests, but must not cause wrong results. The cluster must
// recover after each fault, and all acknowledged samples must be present at the end.
func TestChaos(t *testing.T) {
	if *faultCount == 0 {
		t.Skip("requires -e2e.faults")
	}
	if !enterNamespace(t) {
		return
	}
	members := append(append(ingesters(2), frontends(2)...), backend())
	w, err := NewNetwork(len(members))
	require.NoError(t, err)
	t.Cleanup(w.Close)
	for i := range members {
		members[i].Host = w.Host(i)
	}
	s := newScenario(t, nil, members...)
	cfg := defaultLoad
	cfg.Scrapes += *faultCount * int(loadPerFault/cfg.Interval)
	cfg.DropOneIn = 8
	s.startLoad(cfg)
	s.lenientPhase("warm-up", nil, 40, 20)
	rnd := forkRand(newRand(t))
	faults := s.faults()
	for round := range *faultCount {
		f := faults[rnd.IntN(len(faults))]
		name := fmt.Sprintf("round %d, %s", round, f.name)
		t.Log(name)
		action := f.prepare(rnd)
		if f.tolerated {
			s.strictPhase(name, action.begin, 40+rnd.IntN(400), 20)
			s.strictPhase(name+", reverted", action.end, reconnectWrites, 20)
		} else {
			s.lenientPhase(name, func() {
				action.begin()
				// The duration of the fault is part of the random schedule.
				time.Sleep(time.Duration(rnd.IntN(8000)) * time.Millisecond)
				action.end()
				s.waitFor("the cluster recovers", s.healthy)
			}, 10, 10)
			s.strictPhase("recovered", nil, 40, 20)
		}
	}
	s.stopAndVerify()
}

// healthy observes the load for one second. It reports whether writes and queries completed in that
// time and none of them failed.
func (s *scenario) healthy() bool {
	from := time.Now()
	time.Sleep(time.Second)
	w, q := s.load.Writes.Since(from), s.load.Queries.Since(from)
	return len(w.Failed)+len(q.Failed) == 0 && w.OK > 0 && q.OK > 0
}

// awaitSettled returns the membership record once no querier knows of a pending change.
func (s *scenario) awaitSettled() (rec *record.Record) {
	for _, n := range s.With("querier") {
		s.waitFor("the record of "+n.Name+" settles", func() bool {
			var page struct{ Record record.Record }
			s.getJSON(n, "/ring", &page)
			rec = &page.Record
			return !rec.Pending()
		})
	}
	return rec
}

// queryOnlyAfterFloor stops the queries that need the bucket because a disk was lost.
func (s *scenario) queryOnlyAfterFloor() {
	floor, cfg := time.UnixMilli(s.awaitSettled().Floor), s.load.cfg
	s.load.skippedScrapes.Store(max(0, int64(floor.Sub(cfg.Start)/cfg.Interval)))
	s.awaitRequests("earlier queries end", 0, 20)
}

// fault is a kind of failure that TestChaos can inject.
type fault struct {
	name      string
	tolerated bool // True if no request may fail, as when only one zone is affected.
	prepare   func(rnd *rand.Rand) faultAction
}

// faultAction is a fault whose targets have been chosen.
type faultAction struct {
	begin, end func() // begin injects the fault, and end reverts it.
}

// faults returns all kinds of faults.
func (s *scenario) faults() []fault {
	pickIngesters := func(rnd *rand.Rand) []*Node { // Picks one or more ingesters of a random zone.
		nodes := s.InZone(zones[rnd.IntN(len(zones))], "ingester")
		return nodes[:1+rnd.IntN(len(nodes))]
	}
	each := func(nodes []*Node, do func(*Node) error) func() {
		return func() {
			for _, n := range nodes {
				require.NoError(s.t, do(n), n.Name)
			}
		}
	}
	disconnect, reconnect := func(n *Node) error { return n.Host.Disconnect() },
		func(n *Node) error { return n.Host.Reconnect() }
	return []fault{
		{"ingesters of a zone are killed", true, func(rnd *rand.Rand) faultAction {
			nodes := pickIngesters(rnd)
			return faultAction{func() { s.kill(nodes...) }, func() { s.start(nodes...) }}
		}},
		{"ingesters of a zone are paused", true, func(rnd *rand.Rand) faultAction {
			nodes := pickIngesters(rnd)
			return faultAction{
				each(nodes, func(n *Node) error { return n.Pause() }),
				each(nodes, func(n *Node) error { return n.Resume() }),
			}
		}},
		{"hosts of a zone are disconnected", true, func(rnd *rand.Rand) faultAction {
			nodes := pickIngesters(rnd)
			return faultAction{each(nodes, disconnect), each(nodes, reconnect)}
		}},
		{"a process is restarted", true, func(rnd *rand.Rand) faultAction {
			n := s.Nodes[rnd.IntN(len(s.Nodes))]
			return faultAction{
				begin: func() { require.NoError(s.t, n.Terminate(startTimeout)) },
				end:   func() { s.start(n) },
			}
		}},
		{"an ingester is flushed", true, func(rnd *rand.Rand) faultAction {
			n := s.With("ingester")[rnd.IntN(len(s.With("ingester")))]
			return faultAction{begin: func() { require.True(s.t, s.flush(n)) }, end: func() {}}
		}},
		{"an ingester loses its disk", true, func(rnd *rand.Rand) faultAction {
			n := pickIngesters(rnd)[0]
			return faultAction{func() {
				s.kill(n)
				s.wipe(n)
				s.start(n)
			}, func() { s.awaitSettled() }}
		}},
		{"the bucket is unavailable", true, func(*rand.Rand) faultAction {
			return faultAction{begin: func() {
				s.queryOnlyAfterFloor()
				require.NoError(s.t, os.Rename(s.Bucket(), s.Bucket()+".away"))
				require.NoError(s.t, os.WriteFile(s.Bucket(), nil, 0o600))
			}, end: func() {
				require.NoError(s.t, os.Remove(s.Bucket()))
				require.NoError(s.t, os.Rename(s.Bucket()+".away", s.Bucket()))
				s.load.skippedScrapes.Store(0)
			}}
		}},
		{"a frontend is killed", false, func(rnd *rand.Rand) faultAction {
			n := s.With("distributor")[rnd.IntN(len(s.With("distributor")))]
			return faultAction{begin: func() { s.kill(n) }, end: func() { s.start(n) }}
		}},
		{"the network is partitioned", false, func(rnd *rand.Rand) faultAction {
			var partitioned []*Node
			for len(partitioned) == 0 || len(partitioned) == len(s.Nodes) {
				partitioned = slices.DeleteFunc(slices.Clone(s.Nodes), func(*Node) bool { return rnd.IntN(2) != 0 })
			}
			return faultAction{
				begin: each(partitioned, func(n *Node) error { return n.Host.Partition() }),
				end:   each(partitioned, reconnect),
			}
		}},
		{"all processes are killed", false, func(rnd *rand.Rand) faultAction {
			return faultAction{begin: func() { s.kill(s.Nodes...) }, end: func() { s.start(s.Nodes...) }}
		}},
	}
}

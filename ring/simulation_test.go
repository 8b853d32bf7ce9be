package ring

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// simulation models a cluster with delayed and lost messages and skewed clocks. Simulated time
// advances one second per step.
type simulation struct {
	rnd      *rand.Rand
	cfg      Config
	now      time.Time
	nodes    []*node
	inFlight map[int64][]message // messages by arrival second
	chaos    bool
}

type message struct {
	to      *node
	entries []Entry
}

// node is a simulated process with its own ring entry and table.
type node struct {
	self  Member
	table *Table
	skew  time.Duration
	group int // network partition; only nodes in the same group can communicate
	up    bool
	gone  bool // the node left or was forgotten, and never returns
	// steady is true if the node must not crash, because it may be the only node that knows of a
	// departure. No cluster can preserve information that only dead nodes have.
	steady bool
	u      []update
}

// update is a changed entry that a node gossips for a few seconds.
type update struct {
	until time.Time
	entry Entry
}

func newSimulation(rnd *rand.Rand, n int) *simulation {
	w := &simulation{
		rnd: rnd, now: start, chaos: true, inFlight: map[int64][]message{},
		cfg: Config{ReplicationFactor: 3, HeartbeatTimeout: 2 * time.Minute}.withDefaults(),
	}
	for i := range n {
		m := ingester(string(rune('a'+i%3)), i/3)
		m.Epoch, m.Counter = 1, 0
		node := &node{self: m, table: NewTable(), up: true}
		if i%4 == 0 {
			node.skew = time.Duration(rnd.IntN(1200)-600) * time.Second
		}
		w.nodes = append(w.nodes, node)
		w.announce(node)
	}
	return w
}

// announce publishes the node's own entry with a new heartbeat.
func (w *simulation) announce(n *node) {
	n.self.Counter++
	n.self.Heartbeat = ms(w.now.Add(n.skew))
	w.learn(n, MemberEntry(n.self))
}

// learn merges entries into the node's table and queues the changed entries for gossip.
func (w *simulation) learn(n *node, entries ...Entry) {
	for _, e := range Merge(n.table, w.now.Add(n.skew), entries...) {
		n.u = append(n.u, update{until: w.now.Add(3 * time.Second), entry: e})
	}
	if seen, ok := n.table.Get(n.self.ID); ok {
		if own := MemberEntry(n.self); Newer(&seen, &own) {
			n.self.Epoch, n.self.Counter = seen.Member.Epoch+1, 0
			w.announce(n)
		}
	}
}

// send schedules the delivery of entries. While chaos is set, the message may be lost or delayed.
func (w *simulation) send(to *node, entries []Entry) {
	delay := int64(1)
	if w.chaos {
		if w.rnd.IntN(5) == 0 {
			return
		}
		if w.rnd.IntN(10) == 0 {
			delay += w.rnd.Int64N(40)
		}
	}
	w.inFlight[w.now.Unix()+delay] = append(w.inFlight[w.now.Unix()+delay], message{to: to, entries: entries})
}

// peer picks a random node and returns it if it is reachable from n. Otherwise it returns nil.
func (w *simulation) peer(n *node) *node {
	to := w.nodes[w.rnd.IntN(len(w.nodes))]
	if to == n || !to.up || to.group != n.group {
		return nil
	}
	return to
}

// step simulates one second. Each node sends its updates to a random peer and occasionally
// exchanges its full table.
func (w *simulation) step() {
	w.now = w.now.Add(time.Second)
	for _, l := range w.inFlight[w.now.Unix()] {
		if l.to.up {
			w.learn(l.to, l.entries...)
		}
	}
	delete(w.inFlight, w.now.Unix())
	full := 8
	if w.chaos {
		full = 40
	}
	for i, n := range w.nodes {
		if !n.up {
			continue
		}
		if (int(w.now.Unix())+i)%60 == 0 && w.chaos {
			w.announce(n)
		}
		n.u = slices.DeleteFunc(n.u, func(news update) bool { return news.until.Before(w.now) })
		if to := w.peer(n); to != nil && len(n.u) > 0 {
			var entries []Entry
			for _, u := range n.u {
				entries = append(entries, u.entry)
			}
			w.send(to, entries)
		}
		if to := w.peer(n); to != nil && w.rnd.IntN(full) == 0 {
			w.send(to, n.table.Entries())
			w.send(n, to.table.Entries())
		}
	}
}

// injectEvent crashes, restarts, drains, removes or forgets a random node.
func (w *simulation) injectEvent() {
	n := w.nodes[w.rnd.IntN(len(w.nodes))]
	if n.gone || n.steady {
		return
	}
	if !n.up {
		switch w.rnd.IntN(3) {
		case 0: // The node restarts with its disk.
			n.self.Epoch, n.self.Counter, n.up = n.self.Epoch+1, 0, true
		case 1: // The node restarts with an empty disk and has lost its epoch.
			n.table, n.u, n.up = NewTable(), nil, true
			n.self.Epoch, n.self.Counter, n.self.StorageID = 1, 0, n.self.StorageID+"*"
		case 2: // A peer that knows the node's last entry forgets the node.
			for _, other := range w.nodes {
				e, ok := other.table.Get(n.self.ID)
				if other.up && ok && e.Member.Epoch == n.self.Epoch && e.Member.Counter == n.self.Counter {
					e.Member.State = Left
					e.Member.Counter++
					w.learn(other, MemberEntry(e.Member))
					other.steady, n.gone = true, w.rnd.IntN(2) == 0
					break
				}
			}
			return
		}
		w.announce(n)
		return
	}
	switch w.rnd.IntN(4) {
	case 0, 1:
		n.up = false
	case 2:
		n.self.State = []State{Active, ReadOnly}[w.rnd.IntN(2)]
		w.announce(n)
	case 3: // The node leaves, and stops once a peer has received its entry.
		if to := w.peer(n); to != nil {
			n.self.State = Left
			w.announce(n)
			w.learn(to, n.table.Entries()...)
			to.steady, n.up, n.gone = true, false, true
		}
	}
}

// converged reports whether all running nodes have the same table.
func (w *simulation) converged() bool {
	var first *Table
	for _, n := range w.nodes {
		switch {
		case !n.up:
			continue
		case first == nil:
			first = n.table
		case len(n.table.entries) != len(first.entries):
			return false
		}
		for id, e := range n.table.entries {
			if other := first.entries[id]; other == nil || Newer(e, other) || Newer(other, e) {
				return false
			}
		}
	}
	return true
}

// TestSimulation runs 300 ingesters through lost and delayed messages, partitions, restarts, wiped
// disks, removals and clock skew. Afterwards, all tables must agree, include every running node
// as announced, and list no departed node as a member.
func TestSimulation(t *testing.T) {
	for _, seed := range []uint64{testseed.New(t)} {
		t.Run(fmt.Sprintf("seed %d", seed), func(t *testing.T) {
			rnd := seeded(t, seed)
			w := newSimulation(rnd, 300)
			for second := range 40 {
				switch second {
				case 8, 24:
					for _, n := range w.nodes {
						n.group = rnd.IntN(2 + second/24)
					}
				case 20, 34:
					for _, n := range w.nodes {
						n.group = 0
					}
				}
				for range 5 {
					w.injectEvent()
				}
				w.step()
			}
			w.chaos = false
			took := 0
			for !w.converged() {
				took++
				require.Less(t, took, 120, "tables did not converge")
				w.step()
			}
			t.Logf("seed %d: converged %d s after the last fault", seed, took)
			w.check(t)
		})
	}
}

func (w *simulation) check(t *testing.T) {
	for _, n := range w.nodes { // Deliver a final heartbeat to all running nodes.
		if n.up {
			w.announce(n)
			entry, _ := n.table.Get(n.self.ID)
			for _, other := range w.nodes {
				if other.up {
					Merge(other.table, w.now.Add(other.skew), entry)
				}
			}
		}
	}
	var version uint64
	for i, n := range w.nodes {
		if !n.up || i%10 != 0 {
			continue
		}
		now := w.now.Add(n.skew)
		r := newRing(w.cfg, n.table.Entries(), now)
		if version == 0 {
			version = r.Version()
		}
		require.Equal(t, version, r.Version(), "all nodes must compute the same placement")
		for _, other := range w.nodes {
			m, ok := r.Get(other.self.ID)
			switch {
			case other.up:
				require.True(t, ok, "%s is missing", other.self.ID)
				require.True(t, r.Alive(m, now), "%s is up", other.self.ID)
				m.Seen = other.self.Seen
				require.Equal(t, other.self, m)
			case other.gone && ok:
				require.Equal(t, Left, m.State, "%s is gone but not LEFT", other.self.ID)
			}
		}
	}
}

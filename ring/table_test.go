package ring

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// randomEntries returns n announcements with few distinct IDs, epochs and counters,
// so that entries conflict.
func randomEntries(rnd *rand.Rand, n int) (entries []Entry) {
	for range n {
		id := string(rune('a' + rnd.IntN(4)))
		epoch, counter := uint64(rnd.IntN(3)), uint64(rnd.IntN(3))
		entries = append(entries, MemberEntry(Member{
			ID:        id,
			Roles:     []Role{RoleIngester},
			Epoch:     epoch,
			Counter:   counter,
			State:     State(rnd.IntN(5)),
			Address:   string(rune('x' + rnd.IntN(2))),
			Heartbeat: rnd.Int64N(1000) - 500, // Clocks must not affect the merge.
		}))
	}
	return entries
}

// contents returns the encoded entries of a table by ID. The encoding omits local fields such as
// Seen.
func contents(t testing.TB, table *Table) map[string]string {
	t.Helper()
	all := map[string]string{}
	for _, e := range table.Entries() {
		data, err := e.MarshalJSON()
		require.NoError(t, err)
		all[e.ID()] = string(data)
	}
	return all
}

func merged(tables ...[]Entry) *Table {
	table := NewTable()
	for _, entries := range tables {
		Merge(table, start, entries...)
	}
	return table
}

// TestMergeIsALattice checks that merging is commutative, associative and idempotent, so that
// gossip converges.
func TestMergeIsALattice(t *testing.T) {
	rnd := seeded(t, 1)
	for range 400 {
		a, b, c := randomEntries(rnd, 6), randomEntries(rnd, 6), randomEntries(rnd, 6)
		require.Equal(t, contents(t, merged(a, b)), contents(t, merged(b, a)), "commutative")
		ab, bc := merged(a, b), merged(b, c)
		require.Equal(t, contents(t, merged(ab.Entries(), c)), contents(t, merged(a, bc.Entries())), "associative")
		again := contents(t, ab)
		require.Empty(t, Merge(ab, start.Add(time.Hour), b...), "idempotent")
		require.Equal(t, again, contents(t, ab), "idempotent")
		shuffled := append(append([]Entry(nil), a...), b...)
		rnd.Shuffle(len(shuffled), func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
		require.Equal(t, again, contents(t, merged(shuffled)), "the order within a message")
	}
}

func TestMergeOrder(t *testing.T) {
	entry := func(epoch, counter uint64, heartbeat time.Time) Entry {
		return MemberEntry(Member{ID: "a", Epoch: epoch, Counter: counter, Heartbeat: ms(heartbeat)})
	}
	late := start.Add(24 * time.Hour)
	for name, c := range map[string]struct{ wins, loses Entry }{
		"higher counter wins regardless of clock":           {entry(1, 2, start), entry(1, 1, late)},
		"higher epoch wins regardless of counter and clock": {entry(2, 0, start), entry(1, 9, late)},
	} {
		t.Run(name, func(t *testing.T) {
			for _, order := range [][]Entry{{c.wins, c.loses}, {c.loses, c.wins}} {
				table := NewTable()
				Merge(table, start, order...)
				got, _ := table.Get("a")
				got.Member.Seen, got.raw = 0, nil
				require.Equal(t, c.wins, got)
			}
		})
	}
}

// TestSeen checks that a member's own clock decides liveness only for its first entry. Later
// entries count from their arrival.
func TestSeen(t *testing.T) {
	cfg := Config{}.withDefaults()
	for name, skew := range map[string]time.Duration{"right": 0, "slow": -2 * time.Hour, "fast": 2 * time.Hour} {
		t.Run(name, func(t *testing.T) {
			table := NewTable()
			m := ingester("a", 0)
			m.Heartbeat = ms(start.Add(skew))
			Merge(table, start, MemberEntry(m))
			first := newRing(cfg, table.Entries(), start)
			require.Equal(t, skew >= 0, first.Alive(first.Ingesters()[0], start))

			m.Counter++
			m.Heartbeat += 5000
			now := start.Add(5 * time.Second)
			require.Len(t, Merge(table, now, MemberEntry(m)), 1)
			require.Empty(t, Merge(table, now.Add(time.Minute), MemberEntry(m)),
				"a duplicate must not change the table")
			r := newRing(cfg, table.Entries(), now)
			seen := r.Ingesters()[0]
			require.True(t, r.Alive(seen, now))
			require.True(t, r.Alive(seen, now.Add(cfg.HeartbeatTimeout)))
			require.False(t, r.Alive(seen, now.Add(cfg.HeartbeatTimeout+time.Millisecond)))
		})
	}
}

func TestExpire(t *testing.T) {
	crashed, left, stateless := ingester("a", 0), ingester("a", 1), ingester("a", 2)
	left.State = Left
	stateless.Roles, stateless.State = []Role{RoleQuerier}, Left
	old := merged(entriesOf([]Member{crashed, left, stateless}))
	known := func(after time.Duration) (ids []string) {
		old.Expire(start.Add(after))
		for _, e := range old.Entries() {
			ids = append(ids, e.ID())
		}
		return ids
	}
	require.Equal(t, []string{crashed.ID, left.ID, stateless.ID}, known(statelessRetention))
	require.Equal(t, []string{crashed.ID, left.ID}, known(statelessRetention+time.Second))
	require.Equal(t, []string{crashed.ID, left.ID}, known(ingesterRetention))
	rec := recordOf(Config{}, old.Entries())
	require.Empty(t, known(ingesterRetention+time.Second))

	kept := New(Config{}, rec, old.Entries(), start.Add(10*365*24*time.Hour)).Ingesters()
	require.Len(t, kept, 1, "a crashed ingester must stay in the ring without its entry")
	require.Equal(t, crashed.ID, kept[0].ID)
}

func TestHigherEpochReclaimsInstanceID(t *testing.T) {
	self := Member{ID: "a", Epoch: 2, Counter: 7}
	for name, seen := range map[string]Entry{
		"itself":               MemberEntry(self),
		"earlier announcement": MemberEntry(Member{ID: "a", Epoch: 2, Counter: 6}),
	} {
		own := MemberEntry(self)
		require.False(t, Newer(&seen, &own), name)
	}
	for name, seen := range map[string]Entry{
		"later epoch of another disk": MemberEntry(Member{ID: "a", Epoch: 7, Counter: 1}),
	} {
		own := MemberEntry(self)
		require.True(t, Newer(&seen, &own), name)
		table := merged([]Entry{seen}, []Entry{MemberEntry(Member{ID: "a", Epoch: 8})})
		e, _ := table.Get("a")
		require.Equal(t, uint64(8), e.Member.Epoch, name)
	}
}

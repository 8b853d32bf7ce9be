package reconcile

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

// TestReconcilersOnAFaultyBucket checks the package invariant over weeks of simulated time, with
// two Reconcilers, bucket faults and stale listings. Ingesters fail to add uploaded blocks,
// Duramen's compactor fails swaps and drops blocks, and a foreign compactor marks and deletes
// blocks.
//
// A listed block must never lose objects unless the foreign compactor deleted it. Dropped samples
// must never return. At the end, all other uploaded samples must be listed.
func TestReconcilersOnAFaultyBucket(t *testing.T) {
	seed := testseed.New(t)
	for round := range uint64(3) {
		w := newSimulation(t, rand.New(rand.NewPCG(seed, round)))
		for range 60 {
			w.step()
			w.bkt.AllowUnusedPlans()
			w.bkt.SetPlan(faultbucket.Seeded(w.rand.Uint64(), 0.05, faultbucket.Before, faultbucket.After,
				faultbucket.Truncate))
			w.bkt.DelayListings(w.rand.IntN(3))
			for _, r := range w.reconcilers {
				_ = r.Scan(t.Context(), 0)
			}
			w.bkt.SetPlan(nil)
			w.bkt.DelayListings(0)
			w.checkListedBlocks()
			w.advance(time.Duration(w.rand.Int64N(int64(6 * time.Hour))))
		}
		for range 3 {
			w.scan()
			w.advance(49 * time.Hour)
		}
		w.checkFinalState()
	}
}

// simulation drives random writers against one tenant and records the expected state.
type simulation struct {
	*fixture
	rand        *rand.Rand
	reconcilers []*Reconciler
	next        int
	uploaded    map[int]bool       // Uploaded source blocks, by number.
	dropped     map[ulid.ULID]bool // Dropped source blocks.
	peers       map[ulid.ULID]bool // Source blocks that the foreign compactor has compacted.
	marked      []int              // Blocks that the foreign compactor has replaced and marked.
}

func newSimulation(t *testing.T, r *rand.Rand) *simulation {
	f := newFixture(t)
	return &simulation{
		fixture: f, rand: r, uploaded: map[int]bool{}, dropped: map[ulid.ULID]bool{}, peers: map[ulid.ULID]bool{},
		reconcilers: []*Reconciler{f.r, f.reconciler(newOwner(f.bkt, f.clock))},
	}
}

// step performs one random action of an ingester, a compactor or a foreign compactor.
func (w *simulation) step() {
	m, err := w.o.Refresh(w.t.Context(), testTenant)
	require.NoError(w.t, err)
	pick := func() (manifest.Block, bool) {
		if len(m.Blocks) == 0 {
			return manifest.Block{}, false
		}
		return m.Blocks[w.rand.IntN(len(m.Blocks))], true
	}
	switch w.rand.IntN(8) {
	case 0, 1, 2:
		w.upload()
	case 3: // An interrupted upload.
		w.put(spec{n: w.nextNumber(), writer: ingester})
		require.NoError(w.t, w.bkt.Delete(w.t.Context(), block.Key(testTenant, id(w.next-1), block.MetaName)))
	case 4, 5:
		a, ok := pick()
		b, _ := pick()
		if ok && a.ULID != b.ULID {
			w.compact(a, b)
		}
	case 6:
		// Do not drop blocks that the foreign compactor has compacted. Only one product may compact
		// a bucket.
		if b, ok := pick(); ok && w.rand.IntN(2) == 0 && !slices.ContainsFunc(b.Sources, w.compactedByPeer) {
			if _, err := w.o.Swap(w.t.Context(), testTenant, manifest.Change{Drop: []ulid.ULID{b.ULID}}); err == nil {
				for _, source := range b.Sources {
					w.dropped[source] = true
				}
			}
		}
	case 7:
		w.peerDeletes()
	}
}

func (w *simulation) compactedByPeer(source ulid.ULID) bool { return w.peers[source] }

func (w *simulation) nextNumber() int { w.next++; return w.next - 1 }

// upload uploads an ingester block or a foreign block, and sometimes adds it to the manifest.
func (w *simulation) upload() {
	s := spec{n: w.nextNumber(), writer: ingester}
	if w.rand.IntN(3) == 0 {
		s.writer = ""
	}
	b := w.put(s)
	w.uploaded[s.n] = true
	if w.rand.IntN(2) == 0 {
		_, err := w.o.Add(w.t.Context(), testTenant, b)
		require.NoError(w.t, err)
	}
}

// compact compacts two blocks. It simulates either Duramen's compactor, which sometimes skips the
// swap, or a foreign compactor, which marks the inputs for deletion.
func (w *simulation) compact(a, b manifest.Block) {
	s := spec{n: w.nextNumber(), writer: compactor, change: func(m *block.Meta) {
		m.Compaction.Sources = slices.Concat(a.Sources, b.Sources)
		m.Compaction.Level = 2
		m.MinTime, m.MaxTime = min(a.MinTime, b.MinTime), max(a.MaxTime, b.MaxTime)
	}}
	peer := w.rand.IntN(2) == 0
	if peer {
		s.writer = ""
	}
	out := w.put(s)
	inputs := []ulid.ULID{a.ULID, b.ULID}
	switch {
	case peer:
		for _, source := range slices.Concat(a.Sources, b.Sources) {
			w.peers[source] = true
		}
		for n := range w.next {
			if id(n) == a.ULID || id(n) == b.ULID {
				mark(w.t, w.bkt, n)
				w.marked = append(w.marked, n)
			}
		}
	case w.rand.IntN(3) > 0:
		_, err := w.o.Swap(w.t.Context(), testTenant, manifest.Change{Add: []manifest.Block{out}, Replace: inputs})
		require.NoError(w.t, err)
	}
}

// peerDeletes deletes the blocks that the foreign compactor has marked.
func (w *simulation) peerDeletes() {
	for _, n := range w.marked {
		require.NoError(w.t, block.Delete(w.t.Context(), w.bkt, testTenant, id(n)))
	}
	w.marked = nil
}

// checkListedBlocks checks that no listed block has a dropped source, and that all listed blocks
// are intact unless the foreign compactor deleted them.
func (w *simulation) checkListedBlocks() {
	w.t.Helper()
	m := newest(w.t, w.bkt, w.clock)
	for i := range m.Blocks {
		for _, source := range m.Blocks[i].Sources {
			require.False(w.t, w.dropped[source], "source %s came back in block %s", source, m.Blocks[i].ULID)
		}
		folder := block.Prefix(testTenant, m.Blocks[i].ULID)
		if f, err := listBlocks(w.t.Context(), w.bkt, testTenant, folder); err == nil &&
			f.dirs[m.Blocks[i].ULID] == nil {
			continue // Only the foreign compactor deletes a listed block entirely.
		}
		require.NoError(w.t, block.Verify(w.t.Context(), w.bkt, testTenant, m.Blocks[i].ULID))
	}
}

// checkFinalState checks that every uploaded source is listed or dropped, and that no incomplete
// block remains.
func (w *simulation) checkFinalState() {
	w.t.Helper()
	m := newest(w.t, w.bkt, w.clock)
	covered := newCoverage(nil)
	for i := range m.Blocks {
		covered.Add(&m.Blocks[i])
		require.NoError(w.t, block.Verify(w.t.Context(), w.bkt, testTenant, m.Blocks[i].ULID))
	}
	for n := range w.uploaded {
		require.True(w.t, w.dropped[id(n)] || covered.Holds(id(n), ""), "source %d", n)
	}
	l, err := listBlocks(w.t.Context(), w.bkt, testTenant, testTenant+"/")
	require.NoError(w.t, err)
	for folder := range l.dirs {
		_, isListed := m.Find(folder)
		_, isWhole := l.dirs[folder].files[block.MetaName]
		require.True(w.t, isListed || isWhole, "folder %s is left over", folder)
	}
}

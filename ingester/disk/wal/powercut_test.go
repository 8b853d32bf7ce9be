package wal_test

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// syncRecorder records the file sizes and directory entries that a wal.Syncer has made durable, as
// of the start of each sync. A simulated power failure may destroy everything else.
type syncRecorder struct {
	mu    sync.Mutex
	sizes map[string]int64
	names map[string]map[string]bool
}

func newSyncRecorder(t *testing.T, root string) *syncRecorder {
	p := &syncRecorder{sizes: map[string]int64{}, names: map[string]map[string]bool{}}
	p.snapshot(t, root)() // recovery.Open has synced the initial state.
	return p
}

// snapshot captures the current state of root, and returns a function that records this state as
// durable.
func (p *syncRecorder) snapshot(t *testing.T, root string) func() {
	sizes, names := map[string]int64{}, map[string]map[string]bool{}
	_ = filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if err != nil {
			return nil // The file was removed concurrently.
		}
		if path != root {
			names[filepath.Dir(path)][e.Name()] = true
		}
		if e.IsDir() {
			names[path] = map[string]bool{}
			return nil
		}
		if st, err := e.Info(); err == nil {
			sizes[path] = st.Size()
		}
		return nil
	})
	return func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		maps.Copy(p.sizes, sizes)
		maps.Copy(p.names, names)
	}
}

// syncfs returns a sync function that also records the state at the start of each sync as durable.
func (p *syncRecorder) syncfs(t *testing.T, root string) func(*os.File) error {
	return func(f *os.File) error {
		record := p.snapshot(t, root)
		err := wal.Syncfs(f)
		record()
		return err
	}
}

// cutPower returns a copy of root as a power failure could leave it. If partial is set, some
// unsynced data survives: directory entries, and file tails with zeroed pages. Blocks and
// checkpoints are always complete, because Prometheus syncs them before it renames them.
func (p *syncRecorder) cutPower(t *testing.T, root string, r *rand.Rand, partial bool) string {
	t.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	to := t.TempDir()
	require.NoError(t, filepath.WalkDir(root, func(path string, e fs.DirEntry, err error) error {
		if err != nil || path == root {
			return err
		}
		rel, err := filepath.Rel(root, path)
		if err != nil {
			return err
		}
		whole := syncedByPrometheus(rel)
		if !whole && !p.names[filepath.Dir(path)][e.Name()] && (!partial || r.IntN(2) == 0) {
			if e.IsDir() {
				return fs.SkipDir
			}
			return nil
		}
		if e.IsDir() {
			return os.MkdirAll(filepath.Join(to, rel), 0o777)
		}
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		if !whole {
			data = survivingBytes(data, min(p.sizes[path], int64(len(data))), r, partial)
		}
		return os.WriteFile(filepath.Join(to, rel), data, 0o666)
	}))
	return to
}

// syncedByPrometheus reports whether the relative path belongs to a block or a checkpoint.
func syncedByPrometheus(rel string) bool {
	for part := range strings.SplitSeq(rel, string(filepath.Separator)) {
		if _, err := ulid.ParseStrict(part); err == nil || strings.HasPrefix(part, "checkpoint.") {
			return true
		}
	}
	return false
}

// survivingBytes returns the synced prefix of a file. If partial is set, it adds a random part of
// the rest, with some pages zeroed.
func survivingBytes(data []byte, synced int64, r *rand.Rand, partial bool) []byte {
	if !partial {
		return data[:synced]
	}
	data = data[:synced+r.Int64N(int64(len(data))-synced+1)]
	const page = 4096
	for off := synced; off < int64(len(data)); off = (off/page + 1) * page {
		if r.IntN(4) == 0 {
			clear(data[off:min((off/page+1)*page, int64(len(data)))])
		}
	}
	return data
}

// workload generates commits that contain in-order samples, out-of-order samples and new series.
type workload struct {
	r      *rand.Rand
	db     *tsdb.DB
	round  int
	series int
}

func (l *workload) next(t *testing.T, into tsdbtest.Ledger) {
	t.Helper()
	l.round++
	if l.round%7 == 0 {
		l.series += 2
	}
	now := tsdbtest.Start + int64(l.round)*15_000
	var batch []tsdbtest.Sample
	for s := range l.series {
		name := fmt.Sprintf("series_%d", s)
		batch = append(batch, tsdbtest.Sample{Series: name, T: now, V: l.r.Float64()})
		if l.round > 20 && s%3 == 0 {
			batch = append(batch, tsdbtest.Sample{Series: name, T: now - 60_000 + 1 + int64(s), V: l.r.Float64()})
		}
	}
	tsdbtest.Commit(t, l.db, into, batch...)
}

// checkRecovery opens the TSDB in dir after a power failure. It requires that all samples in acked
// are present, and that every present sample is in sent. It then creates new series and reopens the
// TSDB, to check that no old samples are attributed to the new series.
func checkRecovery(t *testing.T, dir string, acked, sent tsdbtest.Ledger) {
	t.Helper()
	o := tsdbtest.Open(t, dir)
	got := tsdbtest.ReadAll(t, o.DB)
	sent.Missing(t, got)
	require.Zero(t, acked.Missing(t, tsdbtest.Intersect(got, acked)), "acknowledged samples lost; report %+v", o.Report)
	more := tsdbtest.Ledger{}
	for i := range 40 {
		tsdbtest.Commit(t, o.DB, more,
			tsdbtest.Sample{Series: fmt.Sprintf("after_%d", i), T: tsdbtest.Start + 10_000_000, V: 1})
	}
	require.NoError(t, o.DB.Close())
	o = tsdbtest.Open(t, dir)
	again := tsdbtest.ReadAll(t, o.DB)
	for series, samples := range more {
		require.Equal(t, samples, again[series], "a new series must not inherit samples of another series")
		delete(again, series)
	}
	require.Equal(t, got, again, "a restart must not change the stored samples")
	require.NoError(t, o.DB.Close())
}

func merge(ledgers ...tsdbtest.Ledger) tsdbtest.Ledger {
	out := tsdbtest.Ledger{}
	for _, l := range ledgers {
		for series, samples := range l {
			for ts, v := range samples {
				out.Add(series, ts, v)
			}
		}
	}
	return out
}

func TestPowerCutWithSyncCommitLosesNothing(t *testing.T) {
	for _, partial := range []bool{false, true} {
		t.Run(fmt.Sprintf("partial=%v", partial), func(t *testing.T) {
			root := t.TempDir()
			dir := filepath.Join(root, "tenant")
			o := tsdbtest.Open(t, dir)
			r := rand.New(rand.NewPCG(17, 18))
			p := newSyncRecorder(t, root)
			w := wal.OpenTestSyncer(t, wal.SyncerOptions{Dir: root, OnCommit: true}, nil, p.syncfs(t, root))
			acked := tsdbtest.Ledger{}
			load := workload{r: r, db: o.DB, series: 30}
			commits := tsdbtest.Rounds(400, 200)
			for i := range commits {
				inFlight := tsdbtest.Ledger{}
				load.next(t, inFlight)
				if i%67 == 13 { // The commit is not acknowledged yet.
					checkRecovery(t, filepath.Join(p.cutPower(t, root, r, partial), "tenant"), acked,
						merge(acked, inFlight))
				}
				require.NoError(t, w.Committed(context.Background(), dir))
				acked = mergeInto(acked, inFlight)
				if i%67 == 31 || i == commits-1 {
					checkRecovery(t, filepath.Join(p.cutPower(t, root, r, partial), "tenant"), acked, acked)
				}
				if i == commits*3/4 { // Create a block, head chunks and new segments.
					o.DB.ForceHeadMMap()
					head := o.DB.Head()
					require.NoError(t,
						o.DB.CompactHead(tsdb.NewRangeHead(head, head.MinTime(), tsdbtest.Start+3_600_000-1)))
				}
			}
			require.Greater(t, len(tsdbtest.Segments(t, dir, wal.DirName)), tsdbtest.Rounds(3, 1))
		})
	}
}

func mergeInto(to, from tsdbtest.Ledger) tsdbtest.Ledger {
	for series, samples := range from {
		for ts, v := range samples {
			to.Add(series, ts, v)
		}
	}
	return to
}

func TestPowerCutWithSyncIntervalLosesAtMostTheLastInterval(t *testing.T) {
	for _, partial := range []bool{false, true} {
		t.Run(fmt.Sprintf("partial=%v", partial), func(t *testing.T) {
			root := t.TempDir()
			dir := filepath.Join(root, "tenant")
			o := tsdbtest.Open(t, dir)
			r := rand.New(rand.NewPCG(27, 28))
			p := newSyncRecorder(t, root)
			ticks := make(chan time.Time)
			w := wal.OpenTestSyncer(t, wal.SyncerOptions{Dir: root}, ticks, p.syncfs(t, root))
			ctx, cancel := context.WithCancel(context.Background())
			done := make(chan error)
			go func() { done <- w.Run(ctx) }()
			defer func() { cancel(); require.NoError(t, <-done) }()

			synced, since := tsdbtest.Ledger{}, tsdbtest.Ledger{}
			load := workload{r: r, db: o.DB, series: 30}
			lost := 0
			commits := tsdbtest.Rounds(300, 180)
			for i := range commits {
				load.next(t, since)
				require.NoError(t, w.Committed(ctx, dir))
				if i%67 == 31 || i == commits-1 {
					cut := filepath.Join(p.cutPower(t, root, r, partial), "tenant")
					checkRecovery(t, cut, synced, merge(synced, since))
					lost += len(since)
				}
				if i%10 == 5 { // Simulate the passing of one second.
					ticks <- time.Time{}
					ticks <- time.Time{} // The second tick is received after the sync has finished.
					synced, since = mergeInto(synced, since), tsdbtest.Ledger{}
				}
			}
			require.Positive(t, lost, "the power must fail between two syncs")
		})
	}
}

// TestPowerCutWithoutSyncLosesSamples checks the test harness: without syncs, a simulated power
// failure must lose samples.
func TestPowerCutWithoutSyncLosesSamples(t *testing.T) {
	root := t.TempDir()
	dir := filepath.Join(root, "tenant")
	o := tsdbtest.Open(t, dir)
	r := rand.New(rand.NewPCG(37, 38))
	p := newSyncRecorder(t, root)
	sent := tsdbtest.Ledger{}
	load := workload{r: r, db: o.DB, series: 30}
	for range 50 {
		load.next(t, sent)
	}
	cut := tsdbtest.Open(t, filepath.Join(p.cutPower(t, root, r, false), "tenant"))
	require.Equal(t, sent.Size(), sent.Missing(t, tsdbtest.ReadAll(t, cut.DB)))
}

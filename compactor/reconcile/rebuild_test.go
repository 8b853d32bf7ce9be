package reconcile

import (
	"fmt"
	"strings"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faultbucket"
)

const compactor = manifest.CompactorWriter + "0"

// corruptVersion overwrites a manifest version with invalid data.
func corruptVersion(t *testing.T, bkt bucket.Bucket, version uint64) {
	t.Helper()
	put(t, bkt, manifest.Key(testTenant, version), "ruined")
}

func accepted() RebuildOptions { return RebuildOptions{AcceptLostTombstones: true} }

func reasons(r *RebuildResult) map[ulid.ULID]string {
	out := map[ulid.ULID]string{}
	for _, l := range r.Excluded {
		out[l.ULID] = l.Reason
	}
	return out
}

// TestRebuildRecoversSourcesFromMeta deletes the manifest version that stores the block sources.
// Rebuild must read them from meta.json and keep the removed blocks.
func TestRebuildRecoversSourcesFromMeta(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester},
		spec{n: 1, writer: ingester}, spec{n: 2, writer: ingester, change: func(m *block.Meta) {
			for n := range 2000 {
				m.Compaction.Sources = append(m.Compaction.Sources, id(10_000+n))
			}
		}})
	for n := range int64(80) {
		require.NoError(t, f.o.RecordLostRange(t.Context(), testTenant,
			manifest.LostRange{MinTime: 3 * n, MaxTime: 3*n + 1}))
	}
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(0)})
	require.NoError(t, err)
	before := newest(t, f.bkt, f.clock)
	require.NotZero(t, before.SourcesIn)
	require.NoError(t, f.bkt.Delete(t.Context(), manifest.Key(testTenant, before.SourcesIn)))

	r, err := Rebuild(t.Context(), f.bkt, newOwner(f.bkt, f.clock), testTenant, accepted())
	require.NoError(t, err)
	after := newest(t, f.bkt, f.clock)
	require.Equal(t, before.Version+1, after.Version)
	require.Equal(t, before.Blocks, after.Blocks)
	require.Equal(t, before.Removed, after.Removed)
	require.Equal(t, before.Lost, after.Lost)
	require.Len(t, r.Excluded, 1)
}

func TestRebuildWithoutManifest(t *testing.T) {
	c := &clock{start}
	bkt := bucket.NewInMemoryWithClock(c.now)
	for _, s := range []spec{
		{n: 0},
		{n: 1},
		{n: 2, writer: "ingester/x"},
		{n: 3},
		{n: 4},
		{n: 5},
		{n: 6},
		{n: 10, sources: []int{0, 1}, writer: compactor},
		{n: 11, sources: []int{0, 1}, writer: compactor}, // A duplicate output. The newer block wins.
		{n: 12, sources: []int{0, 1, 2}, change: func(m *block.Meta) { m.Thanos.Downsample.Resolution = 300_000 }},
		{n: 13, sources: []int{4}, labels: map[string]string{"__compactor_shard_id__": "1_of_2"}},
		{n: 14, sources: []int{4}, labels: map[string]string{"__compactor_shard_id__": "2_of_2"}},
		{n: 15, sources: []int{5, 6}, change: func(m *block.Meta) { m.Thanos.Files[0].SizeBytes++ }},
		{n: 16, writer: "ingester/x", change: func(m *block.Meta) { m.MaxTime *= 1000 }},
	} {
		putBlock(t, bkt, s)
	}
	mark(t, bkt, 3)
	markGlobally(t, bkt, 4)
	require.NoError(t, bkt.Delete(t.Context(), block.Key(testTenant, id(6), block.MetaName)))
	put(t, bkt, testTenant+"/something/else", "x")

	r, err := Rebuild(t.Context(), bkt, newOwner(bkt, c), testTenant, accepted())
	require.NoError(t, err)
	require.ElementsMatch(t, ids(2, 11, 13, 14, 5), listed(r.Manifest))
	require.EqualValues(t, c.now().UnixMilli(), r.Manifest.Version)
	require.Equal(t, r.Manifest, newest(t, bkt, c))
	left := reasons(r)
	for n, want := range map[int]string{
		0:  "in other blocks",
		1:  "in other blocks",
		10: "in other blocks",
		3:  "marked for deletion",
		4:  "marked for deletion",
		12: "downsampled",
		15: "incomplete: chunks/000001 has 11 bytes instead of 12",
		6:  "meta.json is missing",
		16: "invalid_meta: max time",
	} {
		require.Contains(t, left[id(n)], want, "block %d", n)
	}
	require.Len(t, left, 9)
}

func TestRebuildKeepsStateOfLastReadableVersion(t *testing.T) {
	c := &clock{start}
	bkt := bucket.NewInMemoryWithClock(c.now)
	o := newOwner(bkt, c)
	for n := range 5 {
		_, err := o.Add(t.Context(), testTenant, putBlock(t, bkt, spec{n: n, writer: "ingester/x"}))
		require.NoError(t, err)
	}
	require.NoError(t, o.Annotate(t.Context(), testTenant,
		manifest.Annotation{ULID: id(0), SeriesIndexBytes: 5, DirectoryBytes: 1}))
	require.NoError(t, o.RecordLostRange(t.Context(), testTenant,
		manifest.LostRange{MinTime: 1, MaxTime: 2, Reason: "x"}))
	_, err := o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(1)})
	require.NoError(t, err)
	before := newest(t, bkt, c)
	require.NoError(t, block.Delete(t.Context(), bkt, testTenant, id(4)))
	// Versions 9 and 10 added block 5 and are now corrupt.
	putBlock(t, bkt, spec{n: 5, writer: "ingester/x"})
	corruptVersion(t, bkt, 9)
	corruptVersion(t, bkt, 10)

	dry, err := Rebuild(t.Context(), bkt, newOwner(bkt, c), testTenant, RebuildOptions{})
	require.NoError(t, err)
	require.Zero(t, dry.Manifest.Version)
	_, err = newOwner(bkt, c).Current(t.Context(), testTenant)
	require.Equal(t, errkind.Corrupt, errkind.Of(err), "a dry run must not write a version")

	r, err := Rebuild(t.Context(), bkt, newOwner(bkt, c), testTenant, accepted())
	require.NoError(t, err)
	require.ElementsMatch(t, listed(r.Manifest), listed(dry.Manifest))
	require.Equal(t, dry.Excluded, r.Excluded)
	require.EqualValues(t, 8, r.Readable.Version)
	require.EqualValues(t, 10, r.Newest)
	require.EqualValues(t, 11, r.Manifest.Version)
	require.Equal(t, ids(0, 2, 3, 4, 5), listed(r.Manifest))
	require.Equal(t, before.Removed, r.Manifest.Removed)
	require.Equal(t, before.Lost, r.Manifest.Lost)
	for _, b := range r.Manifest.Blocks[:4] {
		was, ok := before.Find(b.ULID)
		require.True(t, ok)
		require.Equal(t, *was, b)
	}
	require.EqualValues(t, 11, r.Manifest.Blocks[4].AddedVersion)
	require.Len(t, r.Excluded, 1)
	require.Contains(t, reasons(r)[id(1)], "recorded as removed")
	require.Equal(t, []DamagedBlock{{id(4), "not in the bucket"}}, r.Damaged)

	_, err = Rebuild(t.Context(), bkt, newOwner(bkt, c), testTenant, accepted())
	require.ErrorIs(t, err, manifest.ErrReadable, "a second rebuild must be rejected")
	again, err := Rebuild(t.Context(), bkt, newOwner(bkt, c), testTenant,
		RebuildOptions{AcceptLostTombstones: true, Force: true})
	require.NoError(t, err)
	require.Equal(t, listed(r.Manifest), listed(again.Manifest))
	require.Equal(t, r.Manifest.Lost, again.Manifest.Lost)
}

func TestRebuildNeverReturnsPartialResult(t *testing.T) {
	c := &clock{start}
	inner := bucket.NewInMemoryWithClock(c.now)
	for n := range 3 {
		putBlock(t, inner, spec{n: n})
	}
	operations := func() int {
		bkt := faultbucket.New(t, inner, nil)
		_, err := Rebuild(t.Context(), bkt, newOwner(bkt, c), testTenant, RebuildOptions{})
		require.NoError(t, err)
		return len(bkt.Ops())
	}()
	for _, fault := range []faultbucket.Fault{faultbucket.Before, faultbucket.After, faultbucket.Truncate} {
		for k := range operations {
			bkt := faultbucket.New(t, inner, func(op faultbucket.Op) faultbucket.Fault {
				if op.N == k {
					return fault
				}
				return faultbucket.None
			}).AllowUnusedPlans()
			r, err := Rebuild(t.Context(), bkt, newOwner(bkt, c), testTenant, RebuildOptions{})
			if err != nil {
				require.Equal(t, errkind.Unavailable, errkind.Of(err), "%v", err)
				continue
			}
			require.Len(t, r.Manifest.Blocks, 3, "%s at %d: expected all blocks or an error", fault, k)
		}
	}
	_, err := Rebuild(t.Context(), inner, newOwner(inner, c), "../x", accepted())
	require.Equal(t, errkind.Invalid, errkind.Of(err))
	require.Empty(t, listKeys(t, inner, manifest.Prefix(testTenant)))
}

// TestRebuildPrefersRepairedBlock checks that Rebuild lists a repaired block, or its later
// compaction, instead of the corrupt original that is kept in the bucket.
func TestRebuildPrefersRepairedBlock(t *testing.T) {
	level := func(n int) func(*block.Meta) { return func(m *block.Meta) { m.Compaction.Level = n } }
	for name, tt := range map[string]struct {
		put    []spec
		listed []int
		left   []int
	}{
		"ingester block": {
			[]spec{{n: 0, writer: ingester}, {n: 20, sources: []int{0}, writer: compactor, change: level(1)}},
			[]int{20},
			[]int{0},
		},
		"compacted block": {
			[]spec{
				{n: 0, writer: ingester},
				{n: 1, writer: ingester},
				{n: 10, sources: []int{0, 1}, writer: compactor},
				{n: 20, sources: []int{0, 1}, writer: compactor},
			},
			[]int{20},
			[]int{0, 1, 10},
		},
		"foreign block": {
			[]spec{{n: 10, sources: []int{0, 1}}, {n: 20, sources: []int{0, 1}, writer: compactor}},
			[]int{20},
			[]int{10},
		},
		"compacted after the repair": {
			[]spec{
				{n: 0, writer: ingester},
				{n: 20, sources: []int{0}, writer: compactor, change: level(1)},
				{n: 1, writer: ingester},
				{n: 30, sources: []int{0, 1}, writer: compactor},
			},
			[]int{30},
			[]int{0, 1, 20},
		},
		"next to an unrelated block": {
			[]spec{
				{n: 0, writer: ingester},
				{n: 1, writer: ingester},
				{n: 20, sources: []int{0}, writer: compactor, change: level(1)},
			},
			[]int{1, 20},
			[]int{0},
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			for _, s := range tt.put {
				f.put(s)
			}
			r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, RebuildOptions{AcceptLostTombstones: true})
			require.NoError(t, err)
			require.ElementsMatch(t, ids(tt.listed...), listed(r.Manifest))
			var left []ulid.ULID
			for _, l := range r.Excluded {
				left = append(left, l.ULID)
			}
			require.ElementsMatch(t, ids(tt.left...), left)
		})
	}
}

func TestRebuildPrefersInputsUntilOneIsRetired(t *testing.T) {
	for name, tt := range map[string]struct {
		change func(f *fixture) error
		listed []int
	}{
		"no swap":      {func(*fixture) error { return nil }, []int{0, 1}},
		"input marked": {func(f *fixture) error { mark(t, f.bkt, 1); return nil }, []int{10}},
		"input deleted": {func(f *fixture) error {
			return block.Delete(t.Context(), f.bkt, testTenant, id(1))
		}, []int{10}},
		"input excluded from compaction": {func(f *fixture) error {
			return f.bkt.PutIfAbsent(t.Context(), block.Key(testTenant, id(1), block.NoCompactMarkName), []byte("{}"))
		}, []int{0, 1}},
		"input repaired": {func(f *fixture) error {
			put(t, f.bkt, repair.ReportKey(testTenant, id(1)), "{}")
			return f.bkt.PutIfAbsent(t.Context(), block.Key(testTenant, id(1), block.NoCompactMarkName), []byte("{}"))
		}, []int{10}},
	} {
		f := newFixture(t)
		f.put(spec{n: 0, writer: ingester})
		f.put(spec{n: 1, writer: ingester})
		f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor, change: func(m *block.Meta) {
			m.Compaction.Parents = []tsdb.BlockDesc{{ULID: id(0)}, {ULID: id(1)}}
		}})
		require.NoError(t, tt.change(f), name)
		r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, accepted())
		require.NoError(t, err, name)
		require.ElementsMatch(t, ids(tt.listed...), listed(r.Manifest), name)
	}
}

// Shards are merged independently, so a lost shard may have had only some sources of the other shards.
func TestRebuildReportsALostShardOfLateBlocks(t *testing.T) {
	l, candidates := &listing{dirs: map[ulid.ULID]*blockDir{}}, map[ulid.ULID]*candidate{}
	for _, b := range []manifest.Block{
		{ULID: ulid.ULID{8}, Shard: "hash_1_of_2", Sources: []ulid.ULID{{1}}},
		{ULID: ulid.ULID{9}, Shard: "hash_2_of_2", Sources: []ulid.ULID{{1}, {2}, {3}}},
	} {
		l.dirs[b.ULID], candidates[b.ULID] = &blockDir{}, &candidate{verdict: verdictComplete, block: b}
	}
	r := &RebuildResult{Readable: &manifest.Manifest{}, Manifest: &manifest.Manifest{}}
	r.Manifest.Blocks = r.selectBlocks(l, candidates)
	r.recordLosses(l, candidates)
	require.Len(t, r.Manifest.Blocks, 2)
	require.Len(t, r.Excluded, 1)
	require.Equal(t, ulid.ULID{2}, r.Excluded[0].ULID)
	require.True(t, r.Excluded[0].Missing)
}

func TestRebuildPrefersReplacementWithLowerULID(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 20, sources: []int{0, 1}, writer: compactor})
	f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	put(t, f.bkt, block.Key(testTenant, id(20), block.NoCompactMarkName), "{}")
	keepUntil := start.Add(repair.DefaultKeep).UnixMilli()
	put(t, f.bkt, repair.ReportKey(testTenant, id(20)), fmt.Sprintf(`{"keep_until": %d}`, keepUntil))
	r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, accepted())
	require.NoError(t, err)
	require.Equal(t, ids(10), listed(r.Manifest))

	f.clock.advance(2 * orphanAge)
	f.scan()
	require.NoError(t, block.Verify(t.Context(), f.bkt, testTenant, id(20)), "the block is still quarantined")
}

// Block 0 was restored from a backup. Its former successor lacks the samples of a deletion.
func TestRebuildKeepsRestoredBlockBesideItsSuccessor(t *testing.T) {
	f := newFixture(t)
	_, err := f.o.Add(t.Context(), testTenant, putBlock(t, f.bkt, spec{n: 0, writer: ingester}))
	require.NoError(t, err)
	f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor, change: func(m *block.Meta) {
		m.Compaction.Parents = []tsdb.BlockDesc{{ULID: id(0)}, {ULID: id(1)}}
	}})
	r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, RebuildOptions{AcceptLostTombstones: true, Force: true})
	require.NoError(t, err)
	require.ElementsMatch(t, ids(0, 10), listed(r.Manifest))

	corruptVersion(t, f.bkt, r.Manifest.Version+1)
	r, err = Rebuild(t.Context(), f.bkt, f.o, testTenant, accepted())
	require.NoError(t, err)
	require.ElementsMatch(t, ids(0, 10), listed(r.Manifest))
}

func TestRebuildKeepsSourceWithOtherExternalLabels(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0, labels: map[string]string{"cluster": "eu"}})
	f.put(spec{n: 1, labels: map[string]string{"cluster": "us"}})
	f.put(spec{n: 10, sources: []int{0, 1}, labels: map[string]string{"cluster": "us"}})
	r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, accepted())
	require.NoError(t, err)
	require.ElementsMatch(t, ids(0, 10), listed(r.Manifest))
}

// Two jobs have rewritten block 0. The manifest rejected the newer output, which may lack series.
func TestRebuildIgnoresRejectedRewriteOfReplacedBlock(t *testing.T) {
	f := newFixture(t)
	_, err := f.o.Add(t.Context(), testTenant, putBlock(t, f.bkt, spec{n: 0, writer: ingester}))
	require.NoError(t, err)
	rewrite := func(n int) manifest.Block {
		return putBlock(t, f.bkt, spec{n: n, sources: []int{0}, writer: compactor, change: func(m *block.Meta) {
			m.Compaction.Parents = []tsdb.BlockDesc{{ULID: id(0)}}
		}})
	}
	version, err := f.o.Swap(t.Context(), testTenant,
		manifest.Change{Add: []manifest.Block{rewrite(10)}, Replace: ids(0)})
	require.NoError(t, err)
	rewrite(20)
	put(t, f.bkt, manifest.Key(testTenant, version+1), "corrupt")

	r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, accepted())
	require.NoError(t, err)
	require.Equal(t, ids(10), listed(r.Manifest))
}

func TestRebuildRejectsPlausibleFaultyMeta(t *testing.T) {
	for _, noChecksums := range []bool{false, true} {
		f := newFixture(t)
		f.put(spec{n: 1, writer: ingester})
		meta := buckettest.Get(t, f.bkt, block.Key(testTenant, id(1), block.MetaName))
		flip := faultbucket.FlipInObject
		if noChecksums {
			flip = faultbucket.FlipInResponse
		}
		faulty := &faultbucket.Distorted{
			Bucket: f.bkt, Keys: block.MetaName, NoChecksums: noChecksums,
			Change: flip(int64(strings.Index(meta, "7200000") + 1)),
		}
		r, err := Rebuild(t.Context(), faulty, f.o, testTenant, accepted())
		if noChecksums {
			require.ErrorIs(t, err, bucket.ErrUnconfirmed)
			continue
		}
		require.NoError(t, err)
		require.Empty(t, r.Manifest.Blocks)
		require.True(t, r.Excluded[0].Missing)
	}
}

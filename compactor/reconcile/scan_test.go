package reconcile

import (
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/faultbucket"
)

// fixture holds a bucket, a manifest Owner and a Reconciler that share a fake clock.
type fixture struct {
	*clock
	t   *testing.T
	bkt *faultbucket.Bucket
	o   *manifest.Owner
	r   *Reconciler
}

func newFixture(t *testing.T) *fixture {
	t.Helper()
	c := &clock{start}
	bkt := faultbucket.New(t, bucket.NewInMemoryWithClock(c.now), nil)
	f := &fixture{clock: c, t: t, bkt: bkt, o: newOwner(bkt, c)}
	f.r = f.reconciler(f.o)
	return f
}

func (f *fixture) reconciler(o *manifest.Owner) *Reconciler {
	f.t.Helper()
	cfg := Config{
		ReconcileInterval:         time.Minute,
		IdleReconcileInterval:     time.Minute,
		TenantDeletionGracePeriod: 24 * time.Hour,
		DeletionDelay:             2 * time.Hour,
		BucketIndex:               true,
	}
	r, err := New(cfg, Options{}, f.bkt, o, f.now, discardLogger(), nil)
	require.NoError(f.t, err)
	return r
}

// scan runs one scan of all tenants and returns the test tenant's newest manifest.
func (f *fixture) scan() *manifest.Manifest {
	f.t.Helper()
	require.NoError(f.t, f.r.Scan(f.t.Context(), 0))
	require.Zero(f.t, testutil.ToFloat64(f.r.metrics.failing))
	return newest(f.t, f.bkt, f.clock)
}

func (f *fixture) excludedCount(reason string) int {
	return int(testutil.ToFloat64(f.r.metrics.excluded.WithLabelValues(reason)))
}

func (f *fixture) put(s spec) manifest.Block { f.t.Helper(); return putBlock(f.t, f.bkt, s) }

// add uploads blocks and adds them to the manifest.
func (f *fixture) add(specs ...spec) {
	f.t.Helper()
	for _, s := range specs {
		_, err := f.o.Add(f.t.Context(), testTenant, f.put(s))
		require.NoError(f.t, err)
	}
}

// addWithoutUpload adds a block to the manifest without uploading it, for tests in which Put fails.
func (f *fixture) addWithoutUpload(n int) {
	f.t.Helper()
	_, err := f.o.Add(f.t.Context(), testTenant, spec{n: n}.meta().ManifestBlock(100))
	require.NoError(f.t, err)
}

func (f *fixture) requireListed(ns ...int) {
	f.t.Helper()
	for range 2 { // A second scan must change nothing.
		m := f.scan()
		require.ElementsMatch(f.t, ids(ns...), listed(m))
	}
}

// objects returns the keys of all objects in the directory of the n-th block.
func (f *fixture) objects(n int) []string {
	f.t.Helper()
	return listKeys(f.t, f.bkt, block.Prefix(testTenant, id(n)))
}

const ingester = "ingester/abc"

func TestScanAdoptsUnlistedIngesterBlock(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester})
	b := f.put(spec{n: 1, writer: ingester})
	m := f.scan()
	require.Equal(t, ids(0, 1), listed(m))
	b.AddedAt, b.AddedVersion = f.now().UnixMilli(), 2
	require.Equal(t, b, m.Blocks[1], "the entry must equal the one that the ingester would add")
	added, err := newOwner(f.bkt, f.clock).Add(t.Context(), testTenant, b)
	require.NoError(t, err)
	require.Equal(t, manifest.AddResult{Version: 2}, added, "a late Add must return the version that adopted the block")
	require.EqualValues(t, 2, f.scan().Version, "a scan without changes must not write a version")
	require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.adopted.WithLabelValues("duramen")))
}

func TestScanDoesNotAdoptRemovedSamples(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester}, spec{n: 2, writer: ingester})
	merged := f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	_, err := f.o.Swap(t.Context(), testTenant,
		manifest.Change{Add: []manifest.Block{merged}, Replace: ids(0, 1), Drop: ids(2)})
	require.NoError(t, err)
	f.requireListed(10)
	require.Equal(t, 3, f.excludedCount(excludedRemoved))

	// Another system compacted a dropped block before its objects were deleted.
	f.put(spec{n: 11, sources: []int{1, 2}})
	f.requireListed(10)
	// The removal records expire, and a Thanos sidecar uploads its local block again.
	for range 60 {
		f.advance(time.Hour)
		f.scan()
	}
	m := f.scan()
	require.Len(t, m.Removed, 1)
	require.Equal(t, id(2), m.Removed[0].ULID,
		"a dropped source must stay recorded while a block compacted from it exists")
	f.put(spec{n: 0})
	f.requireListed(10)
	require.Positive(t, f.excludedCount(excludedCovered))
}

func TestForeignBlocks(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0})
	f.put(spec{n: 1, labels: map[string]string{"__org_id__": testTenant, "cluster": "eu"}})
	f.put(spec{n: 2, labels: map[string]string{"__org_id__": "another"}})
	f.put(spec{n: 3, change: func(m *block.Meta) { m.Thanos.Downsample.Resolution = 300_000 }})
	f.put(spec{n: 4, change: func(m *block.Meta) { m.Thanos.Files[1].SizeBytes = 8 }})
	f.put(spec{n: 5, change: func(m *block.Meta) { m.Version = 2 }})
	f.put(spec{n: 6})
	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(6), block.MetaName)))
	f.put(spec{n: 7, sources: []int{7, 8, 9}})
	f.put(spec{n: 8})
	f.requireListed(0, 1, 7)
	m := f.scan()
	require.EqualValues(t, 1, m.Version, "all in one version")
	require.Equal(t, map[string]string{"cluster": "eu"}, m.Blocks[1].Labels)
	require.Equal(t, 2, f.excludedCount(string(verdictInvalidMeta)))
	require.Equal(t, 1, f.excludedCount(string(verdictDownsampled)))
	require.Equal(t, 2, f.excludedCount(string(verdictIncomplete)))
	require.Equal(t, 1, f.excludedCount(excludedCovered))

	// A block is adopted once it is complete.
	before := f.put(spec{n: 6})
	m = f.scan()
	got, ok := m.Find(before.ULID)
	require.True(t, ok)
	require.Equal(t, before.Samples, got.Samples)
}

func TestMetaIsReadOnce(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 3, change: func(m *block.Meta) { m.Thanos.Downsample.Resolution = 300_000 }})
	f.put(spec{n: 4})
	f.put(spec{n: 5, writer: compactor})
	f.scan()
	from := len(f.bkt.Ops())
	f.scan()
	lists := 0
	for _, op := range f.bkt.Ops()[from:] {
		require.NotContains(t, op.Key, "meta.json")
		if op.Method == "List" && strings.HasPrefix(op.Key, testTenant) && !strings.Contains(op.Key, "manifest") {
			lists++
		}
	}
	require.Equal(t, 1, lists, "a scan must list the directory once")
}

func TestBlockWithoutFileListMustSettle(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0, noList: true})
	f.requireListed()
	require.Equal(t, 1, f.excludedCount(excludedSettling))
	require.False(t, isCompared(t, f), "the tenant must not be marked as compared while a block settles")
	f.advance(settleTime)
	f.requireListed(0)
	require.True(t, isCompared(t, f))
	require.EqualValues(t, 11+7+len(mustGet(t, f.bkt, block.Key(testTenant, id(0), block.MetaName))),
		f.scan().Blocks[0].SizeBytes)

	f.put(spec{n: 1, noList: true})
	put(t, f.bkt, block.Key(testTenant, id(1), "chunks/000003"), "x")
	f.put(spec{n: 2, noList: true})
	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(2), "index")))
	f.advance(settleTime)
	f.requireListed(0)
	put(t, f.bkt, block.Key(testTenant, id(1), "chunks/000002"), "x")
	f.requireListed(0)
	f.advance(settleTime)
	f.requireListed(0, 1)
}

func TestPeerCompacts(t *testing.T) {
	for name, markBlock := range map[string]func(*testing.T, bucket.Bucket, int){
		"local": mark, "global": markGlobally,
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.add(spec{n: 0}, spec{n: 1}, spec{n: 2})
			f.put(spec{n: 10, sources: []int{0, 1}})
			f.requireListed(0, 1, 2) // The other system has uploaded its output, but not marked the inputs yet.
			before := f.scan().Version
			markBlock(t, f.bkt, 0)
			markBlock(t, f.bkt, 1)
			f.requireListed(0, 1, 2)
			f.advance(settleTime)
			m := f.scan()
			require.Equal(t, ids(10, 2), listed(m))
			require.Equal(t, before+1, m.Version, "the replacement must be added in the same version")
			require.Len(t, m.Removed, 2)
			require.False(t, m.Removed[0].Dropped)
			f.advance(20 * time.Hour)
			f.requireListed(10, 2)
			require.NotEmpty(t, f.objects(0), "the other system gets time to delete the blocks that it marked")
			f.advance(peerDeleteWait)
			f.requireListed(10, 2)
			require.Empty(t, f.objects(0), "the objects must be deleted after peerDeleteWait")
		})
	}
}

// TestPeerMarksOneByOne scans while only one of two compaction inputs is marked for deletion.
func TestPeerMarksOneByOne(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0}, spec{n: 1})
	f.put(spec{n: 10, sources: []int{0, 1}})
	mark(t, f.bkt, 0)
	f.advance(settleTime)
	f.requireListed(1, 10)
	mark(t, f.bkt, 1)
	f.advance(settleTime)
	f.requireListed(10)
}

func TestPeerDeletesByAge(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0}, spec{n: 1})
	f.put(spec{n: 2})
	mark(t, f.bkt, 0)
	mark(t, f.bkt, 2)
	f.advance(settleTime)
	f.requireListed(0, 1)
	require.Equal(t, 1, f.excludedCount(excludedMarked))
	f.advance(unreplacedWait)
	f.requireListed(1)
}

func TestPeerSplitsAndMergesShards(t *testing.T) {
	shard := func(n int, sources []int, which string) spec {
		return spec{n: n, sources: sources, labels: map[string]string{"__compactor_shard_id__": which}}
	}
	f := newFixture(t)
	f.add(spec{n: 0}, spec{n: 1})
	f.put(shard(10, []int{0}, "1_of_2"))
	f.put(shard(11, []int{0}, "2_of_2"))
	mark(t, f.bkt, 0)
	f.advance(settleTime)
	f.requireListed(1, 10, 11)
	f.put(shard(12, []int{1}, "1_of_2"))
	f.put(shard(13, []int{1}, "2_of_2"))
	f.put(shard(14, []int{0, 1}, "1_of_2"))
	for _, n := range []int{1, 10, 12} {
		mark(t, f.bkt, n)
	}
	f.advance(settleTime)
	f.requireListed(11, 13, 14)
	require.Equal(t, "1_of_2", f.scan().Blocks[1].Shard)
}

// TestPeerDeletesInputsBetweenScans covers a foreign compaction whose inputs are deleted before the
// Reconciler sees their marks.
func TestPeerDeletesInputsBetweenScans(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0}, spec{n: 1}, spec{n: 2})
	f.put(spec{n: 10, sources: []int{0, 1}})
	for n := range 2 {
		require.NoError(t, block.Delete(t.Context(), f.bkt, testTenant, id(n)))
	}
	m := f.scan()
	require.Equal(t, ids(10, 2), listed(m))
	require.Zero(t, testutil.ToFloat64(f.r.metrics.corrupt))

	// Without a replacement, the block stays listed, so that queries fail instead of returning
	// partial results.
	require.NoError(t, block.Delete(t.Context(), f.bkt, testTenant, id(2)))
	f.requireListed(10, 2)
	require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.corrupt))
	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(10), "index")))
	f.requireListed(10, 2)
	require.EqualValues(t, 2, testutil.ToFloat64(f.r.metrics.corrupt))
}

// TestStaleListingDoesNotRemoveBlocks checks that a block that is missing only from the listing is
// neither removed nor reported as corrupt.
func TestStaleListingDoesNotRemoveBlocks(t *testing.T) {
	f := newFixture(t)
	f.bkt.DelayListings(3)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1})
	f.bkt.DelayListings(0)
	f.put(spec{n: 10, sources: []int{0, 1}})
	require.NoError(t, f.r.Scan(t.Context(), 0))
	require.Zero(t, testutil.ToFloat64(f.r.metrics.corrupt))
	f.requireListed(0, 1)
}

func TestNoCompactMarks(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0}, spec{n: 1}, spec{n: 2})
	put(t, f.bkt, block.Key(testTenant, id(0), block.NoCompactMarkName),
		`{"id":"x","version":1,"reason":"index-size-exceeding","details":"`+strings.Repeat("ä",
			300)+`","no_compact_time":1}`)
	put(t, f.bkt, block.MarkKey(testTenant, id(1), block.NoCompactMarkName), `no json`)
	f.requireListed(0, 1, 2)
	m := f.scan()
	require.True(t, strings.HasPrefix(m.Blocks[0].NoCompact, "marked by a peer: index-size-exceeding: ä"))
	require.LessOrEqual(t, len(m.Blocks[0].NoCompact), maxReasonBytes)
	require.True(t, strings.HasSuffix(m.Blocks[0].NoCompact, "ä"))
	require.Equal(t, "marked by a peer", m.Blocks[1].NoCompact)
	require.Empty(t, m.Blocks[2].NoCompact)
}

func TestBlockAtBucketRootIsIgnored(t *testing.T) {
	f := newFixture(t)
	root := id(5).String()
	for _, name := range []string{"chunks/000001", "index", "meta.json"} {
		put(t, f.bkt, root+"/"+name, "x")
	}
	f.scan()
	from := len(f.bkt.Ops())
	f.scan()
	for _, op := range f.bkt.Ops()[from:] {
		require.NotContains(t, op.Key, root, "the block must not be scanned again")
	}
	require.Len(t, listKeys(t, f.bkt, root), 3)
}

func TestRemovedBlocksAreSwept(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester})
	f.scan()
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(0)})
	require.NoError(t, err)
	f.scan()
	for _, key := range []string{
		block.Key(testTenant, id(0), block.DeletionMarkName), block.MarkKey(testTenant, id(0), block.DeletionMarkName),
	} {
		require.JSONEq(t,
			`{"id":"`+id(0).String()+`","version":1,"details":"no longer in Duramen's manifest","deletion_time":`+
				"8640000}", mustGet(t, f.bkt, key))
	}
	f.advance(2*time.Hour - time.Second)
	f.scan()
	require.Len(t, f.objects(0), 4, "three objects and the mark")
	f.advance(time.Second)
	m := f.scan()
	require.Empty(t, f.objects(0))
	require.Len(t, m.Removed, 1)
	require.Len(t, listKeys(t, f.bkt, testTenant+"/markers/"), 1)
	f.advance(46*time.Hour - time.Second)
	require.Len(t, f.scan().Removed, 1)
	f.advance(time.Second)
	require.Empty(t, f.scan().Removed)
	require.Empty(t, listKeys(t, f.bkt, testTenant+"/markers/"))
	f.requireListed(1)
	require.Len(t, f.objects(1), 3)
	require.EqualValues(t, 1, testutil.ToFloat64(f.r.metrics.deleted.WithLabelValues(deletedRemoved)))
}

// TestDroppingOutputDoesNotDelayInputDeletion checks that Duramen's own marks on compaction inputs
// are not mistaken for foreign marks after the output is dropped.
func TestDroppingOutputDoesNotDelayInputDeletion(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester})
	merged := f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Add: []manifest.Block{merged}, Replace: ids(0, 1)})
	require.NoError(t, err)
	f.scan()
	f.advance(time.Hour)
	_, err = f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(10)})
	require.NoError(t, err)
	f.scan()
	f.advance(time.Hour)
	f.scan()
	require.Empty(t, f.objects(0))
	require.Empty(t, f.objects(1))
	require.NotEmpty(t, f.objects(10))
	f.advance(time.Hour)
	f.scan()
	require.Empty(t, f.objects(10))
}

// TestBucketIndexOmitsExpiredBlocks also checks that the objects of an expired block are kept.
func TestBucketIndexOmitsExpiredBlocks(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester})
	require.NoError(t, f.o.Annotate(t.Context(), testTenant, manifest.Annotation{ULID: id(0), ExpiredFor: 1}))
	for range 5 {
		f.advance(24 * time.Hour)
		m := f.scan()
		x := makeIndex(m, f.now())
		require.Len(t, x.Blocks, 1)
		require.Equal(t, id(1), x.Blocks[0].ID)
		require.Empty(t, x.DeletionMarks)
	}
	require.Len(t, f.objects(0), 3)
}

// TestDeletionWaitsForMarkLead covers a block that is marked long after its removal from the
// manifest.
func TestDeletionWaitsForMarkLead(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0}, spec{n: 1})
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Drop: ids(0)})
	require.NoError(t, err)
	f.advance(10 * time.Hour)
	f.scan()
	require.NotEmpty(t, f.objects(0))
	f.advance(markLead - time.Second)
	f.scan()
	require.NotEmpty(t, f.objects(0))
	f.advance(time.Second)
	f.scan()
	require.Empty(t, f.objects(0))
}

func TestOrphans(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester}, spec{n: 1, writer: ingester}, spec{n: 2, writer: ingester})
	winner := f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	_, err := f.o.Swap(t.Context(), testTenant, manifest.Change{Add: []manifest.Block{winner}, Replace: ids(0, 1)})
	require.NoError(t, err)
	// A duplicate output whose swap failed.
	f.put(spec{n: 11, sources: []int{0, 1}, writer: compactor})
	// Has a source that no listed block has.
	f.put(spec{n: 12, sources: []int{2, 3}, writer: compactor})
	put(t, f.bkt, block.Key(testTenant, id(13), "index"), "x") // An interrupted upload.
	// Unreadable, so it is never deleted.
	f.put(spec{n: 14, change: func(m *block.Meta) { m.Version = 2 }})
	// Incomplete, but has a meta.json.
	f.put(spec{n: 15, change: func(m *block.Meta) { m.Thanos.Files[1].SizeBytes = 8 }})
	f.put(spec{n: 16, writer: ingester})
	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(16), block.MetaName)))

	f.requireListed(2, 10)
	require.Equal(t, 1, f.excludedCount(excludedLostOutput))
	require.Equal(t, 1, f.excludedCount(excludedUncovered))
	f.advance(orphanAge - time.Second)
	put(t, f.bkt, block.Key(testTenant, id(16), "chunks/000002"), "x") // This upload resumes.
	f.requireListed(2, 10)
	require.NotEmpty(t, f.objects(11))
	require.NotEmpty(t, f.objects(13))
	f.advance(time.Second)
	f.requireListed(2, 10)
	require.Empty(t, f.objects(11))
	require.Empty(t, f.objects(13))
	for _, n := range []int{2, 10, 12, 14, 15, 16} {
		require.NotEmpty(t, f.objects(n), "block %d", n)
	}
	require.EqualValues(t, 2, testutil.ToFloat64(f.r.metrics.deleted.WithLabelValues(deletedOrphan)))
}

// TestObjectsOfOtherProgramsAreKept covers a shared bucket in which another program also names
// directories by ULID.
func TestObjectsOfOtherProgramsAreKept(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester})
	for n := range 9 {
		put(t, f.bkt, block.Key(testTenant, id(10+n), "photo.jpg"), "x")
		put(t, f.bkt, block.Key(testTenant, id(10+n), "chunks/1"), "x")
	}
	f.requireListed(0)
	require.Empty(t, f.r.state(testTenant).candidates, "directories that are not blocks must not be cached")
	f.advance(2 * orphanAge)
	f.requireListed(0)
	for n := range 9 {
		require.Len(t, f.objects(10+n), 2)
	}
}

// TestCompactedBlocksSurviveManifestLoss checks that compactor outputs are not deleted as orphans
// after all manifest versions were lost and an ingester started a new manifest.
func TestCompactedBlocksSurviveManifestLoss(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	f.advance(100 * 24 * time.Hour)
	f.add(spec{n: 5, writer: ingester})
	f.requireListed(5)
	require.Equal(t, 1, f.excludedCount(excludedUncovered))
	require.NotEmpty(t, f.objects(10))
}

// TestOrphanIsKeptIfUploadCompletes uploads meta.json between the tenant listing and the deletion.
func TestOrphanIsKeptIfUploadCompletes(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester})
	f.put(spec{n: 1, writer: ingester})
	meta := mustGet(t, f.bkt, block.Key(testTenant, id(1), block.MetaName))
	require.NoError(t, f.bkt.Delete(t.Context(), block.Key(testTenant, id(1), block.MetaName)))
	f.advance(orphanAge)
	done := false
	f.bkt.SetPlan(func(op faultbucket.Op) faultbucket.Fault {
		if !done && op.Method == "List" && op.Key == block.Prefix(testTenant, id(1)) {
			done = true
			put(t, f.bkt, block.Key(testTenant, id(1), block.MetaName), meta)
			return faultbucket.Custom
		}
		return faultbucket.None
	})
	f.scan()
	require.True(t, done)
	f.bkt.SetPlan(nil)
	require.Len(t, f.objects(1), 3)
	f.requireListed(0, 1)
}

// TestScanRacesWithAddAndOtherScan lets an Add and a second Reconciler list blocks that the scan is
// about to adopt.
func TestScanRacesWithAddAndOtherScan(t *testing.T) {
	for name, both := range map[string]bool{
		"both blocks added concurrently": true, "one block added concurrently": false,
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			a, b := f.put(spec{n: 0, writer: ingester}), f.put(spec{n: 1})
			other := f.reconciler(newOwner(f.bkt, f.clock))
			raced := false
			f.bkt.SetPlan(func(op faultbucket.Op) faultbucket.Fault {
				if !raced && op.Method == "PutIfAbsent" {
					raced = true
					_, err := newOwner(f.bkt, f.clock).Add(t.Context(), testTenant, a)
					require.NoError(t, err)
					if both {
						require.NoError(t, other.Scan(t.Context(), 0))
					}
					return faultbucket.Custom
				}
				return faultbucket.None
			})
			m := f.scan()
			f.bkt.SetPlan(nil)
			require.Equal(t, []ulid.ULID{a.ULID, b.ULID}, listed(m))
			require.EqualValues(t, 2, m.Version)
		})
	}
}

// TestAdoptionWaitsForAllListedFiles covers a meta.json that lists a file other than the index and
// the chunks.
func TestAdoptionWaitsForAllListedFiles(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0, change: func(m *block.Meta) {
		m.Thanos.Files = append(m.Thanos.Files, block.File{Name: "extra", SizeBytes: 1})
	}})
	f.requireListed()
	put(t, f.bkt, block.Key(testTenant, id(0), "extra"), "x")
	f.requireListed(0)
}

func mustGet(t *testing.T, bkt bucket.Bucket, key string) string {
	t.Helper()
	return buckettest.Get(t, bkt, key)
}

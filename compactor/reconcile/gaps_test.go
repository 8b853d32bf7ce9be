package reconcile

import (
	"context"
	"math"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/extent"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/repair"
)

func (f *fixture) removeFile(n int, name string) {
	f.t.Helper()
	require.NoError(f.t, f.bkt.Delete(f.t.Context(), block.Key(testTenant, id(n), name)))
}

func (f *fixture) putIncomplete(s spec) {
	f.t.Helper()
	f.put(s)
	f.removeFile(s.n, block.SegmentName(1))
}

// lostHours returns the start and end of each lost range, in hours.
func lostHours(m *manifest.Manifest) (hours []int64) {
	for _, l := range m.Lost {
		hours = append(hours, l.MinTime/hour, l.MaxTime/hour)
	}
	return hours
}

func TestScanRecordsGapWhileBlockIsIncomplete(t *testing.T) {
	for name, resolve := range map[string]func(*fixture){
		"copied":    func(f *fixture) { f.put(spec{n: 1}) },
		"deleted":   func(f *fixture) { f.removeFile(1, block.MetaName) },
		"marked":    func(f *fixture) { mark(f.t, f.bkt, 1) },
		"compacted": func(f *fixture) { f.put(spec{n: 10, sources: []int{1, 2}}) },
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.put(spec{n: 0})
			f.putIncomplete(spec{n: 1})
			for range 2 {
				m := f.scan()
				require.Equal(t, []int64{2, 4}, lostHours(m))
				require.EqualValues(t, 1, m.Version, "no version may lack the gap")
			}

			permanent := manifest.LostRange{MinTime: hour, MaxTime: 3 * hour, Reason: "corrupt WAL"}
			require.NoError(t, f.o.RecordLostRange(t.Context(), testTenant, permanent))
			resolve(f)
			require.Equal(t, []manifest.LostRange{permanent}, f.scan().Lost)
		})
	}
}

func TestScanRecordsGapForHistoryInDownsampledBlocks(t *testing.T) {
	eu, us := map[string]string{"cluster": "eu"}, map[string]string{"cluster": "us"}
	downsample := func(m *block.Meta) { m.Thanos.Downsample.Resolution = 300_000 }
	f := newFixture(t)
	f.put(spec{n: 2, labels: eu})
	f.put(spec{n: 1, labels: us})
	f.put(spec{n: 10, sources: []int{0, 1, 2}, labels: eu, change: downsample})
	require.Equal(t, []int64{0, 4}, lostHours(f.scan()))

	// The record of a conversion also covers samples that were deleted afterwards.
	require.NoError(t, extent.WriteRecord(t.Context(), f.bkt, testTenant, extent.Extent{MaxTime: 2 * hour, Labels: eu}))
	require.Equal(t, []int64{2, 4}, lostHours(f.scan()))
	mark(t, f.bkt, 10)
	require.Empty(t, f.scan().Lost)
}

func TestScanRecordsGapForBlockWithTombstones(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0})
	f.put(spec{n: 1, change: func(m *block.Meta) { m.Stats.NumTombstones = 1 }})
	require.Equal(t, []int64{2, 4}, lostHours(f.scan()))
	f.put(spec{n: 10, sources: []int{1}})
	require.Empty(t, f.scan().Lost)
}

func TestScanRecordsNoGapForUploadsOrRedundantBlocks(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0}, spec{n: 1})
	f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	f.putIncomplete(spec{n: 11, sources: []int{0, 1}})
	f.put(spec{n: 2})
	f.removeFile(2, block.MetaName)
	f.putIncomplete(spec{n: 4})
	require.Empty(t, f.scan().Lost)

	f.advance(settleTime)
	require.Equal(t, []int64{8, 10}, lostHours(f.scan()))
}

func TestScanRecordsGapForUnlistedOutputUntilRebuild(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	require.Zero(t, f.scan().Version, "a manifest would make a bucket copy diverge")
	require.False(t, isCompared(t, f), "queries must fail")

	f.put(spec{n: 2})
	require.Equal(t, []int64{0, 4}, lostHours(f.scan()))

	r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, RebuildOptions{AcceptLostTombstones: true, Force: true})
	require.NoError(t, err)
	require.Empty(t, r.Manifest.Lost)
	require.Empty(t, f.scan().Lost)
}

func TestScanRecoversLossFromRepairReports(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0})
	for n, r := range map[int]repair.Report{
		0: {}, // The repair has not replaced the block.
		1: {Lossless: true},
		2: {Ranges: []repair.Range{{MinTime: 4 * hour, MaxTime: 5 * hour}}},
		4: {},
	} {
		r.Block = spec{n: n}.meta().ManifestBlock(0)
		data, err := r.Marshal()
		require.NoError(t, err)
		put(t, f.bkt, repair.ReportKey(testTenant, id(n)), string(data))
	}
	put(t, f.bkt, repair.ReportKey(testTenant, id(5)), "{")
	require.Equal(t, []int64{4, 5, 8, 10}, lostHours(f.scan()))

	r, err := Rebuild(t.Context(), f.bkt, f.o, testTenant, RebuildOptions{Force: true})
	require.NoError(t, err)
	require.Equal(t, []int64{4, 5, 8, 10}, lostHours(r.Manifest))
	require.Equal(t, ids(2, 4), repair.Unreviewed(r.Manifest))

	recorded := manifest.LostRange{MinTime: 4 * hour, MaxTime: 5 * hour, Reason: "repaired"}
	require.NoError(t, f.o.RecordLostRange(t.Context(), testTenant, recorded))
	require.NoError(t, f.bkt.Delete(t.Context(), repair.ReportKey(testTenant, id(4))))
	from := len(f.bkt.Ops())
	require.Equal(t, []manifest.LostRange{recorded}, f.scan().Lost)
	for _, op := range f.bkt.Ops()[from:] {
		require.NotEqual(t, repair.ReportKey(testTenant, id(2)), op.Key, "a report must be read once")
	}
}

// wrongChecksums reports a checksum that no object has.
type wrongChecksums struct{ bucket.Bucket }

func (b wrongChecksums) Stat(ctx context.Context, key string) (bucket.Object, error) {
	o, err := b.Bucket.Stat(ctx, key)
	o.MD5 = "00"
	return o, err
}

func TestUnreadableRepairReportKeepsItsBlockAndItsGap(t *testing.T) {
	f, key := newFixture(t), repair.ReportKey(testTenant, id(1))
	put(t, f.bkt, key, `{"lossless": true}`)
	l := &listing{reports: map[ulid.ULID]bucket.Object{id(1): {Key: key}}}
	reports, err := readReports(t.Context(), wrongChecksums{f.bkt}, l, nil)
	require.NoError(t, err)
	require.Equal(t, int64(math.MaxInt64), reports[id(1)].keepUntil)
	gaps := []manifest.LostRange{{MaxTime: hour, Reason: repairReportReason}}
	require.Len(t, withoutGaps(gaps, reports), 1)
}

func TestImplausibleMetaCausesNoGap(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0})
	f.putIncomplete(spec{n: 1, change: func(m *block.Meta) { m.MaxTime = 1e6 * hour }})
	f.advance(settleTime)
	require.Empty(t, f.scan().Lost, "all future queries would report a loss")
}

func TestMarkedBlockThatStaysListedCausesNoGap(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: "ingester/a"}, spec{n: 1, writer: "ingester/a"})
	f.put(spec{n: 10, sources: []int{0, 1}, writer: compactor})
	mark(t, f.bkt, 0)
	f.advance(2 * settleTime)
	require.Empty(t, f.scan().Lost)
}

func TestOutdatedReportOfARestoredBlockCausesNoGap(t *testing.T) {
	reports := map[ulid.ULID]reportedLoss{id(1): {ranges: []repair.Range{{MaxTime: hour}}}}
	restored := manifest.Block{ULID: id(2), Sources: []ulid.ULID{repair.RestoredSource(id(1))}}
	require.Len(t, withReportedLosses(nil, reports), 1)
	require.Empty(t, withReportedLosses(nil, reports, []manifest.Block{restored}))
}

func TestLostAfterReplacing(t *testing.T) {
	newBlock := func(start int64, sources ...ulid.ULID) manifest.Block {
		return manifest.Block{ULID: ulid.Make(), MinTime: start, MaxTime: start + 1, Sources: sources}
	}
	shared, own := ulid.Make(), ulid.Make()
	m := &manifest.Manifest{Blocks: []manifest.Block{newBlock(10, shared)}}
	redundant, kept, keptEarlier := newBlock(10, shared), newBlock(20, shared, own), newBlock(30)
	diverged := &manifest.Manifest{
		Blocks: []manifest.Block{redundant, kept}, Lost: []manifest.LostRange{unlistedGap(&keptEarlier)},
	}
	require.Equal(t,
		[]manifest.LostRange{unlistedGap(&kept), unlistedGap(&keptEarlier)}, LostAfterReplacing(m, diverged))
}

// After all versions are lost, the next writer creates a manifest without the old blocks.
func TestFirstVersionHasGapUntilScan(t *testing.T) {
	for name, write := range map[string]func(*fixture){
		"upload": func(f *fixture) { f.add(spec{n: 2, writer: manifest.IngesterWriter + "a"}) },
		"lost range": func(f *fixture) {
			lost := manifest.LostRange{MinTime: 10 * hour, MaxTime: 11 * hour, Reason: "corrupt WAL"}
			require.NoError(f.t, f.o.RecordLostRange(f.t.Context(), testTenant, lost))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			f.put(spec{n: 0, writer: manifest.IngesterWriter + "a"})
			f.advance(settleTime)
			write(f)
			require.NotEmpty(t, newest(t, f.bkt, f.clock).LostIn(0, hour))

			m := f.scan()
			require.Contains(t, listed(m), id(0))
			require.Empty(t, m.LostIn(0, hour))
		})
	}
}

func TestScanCreatesFirstVersionWithoutGapForExcludedBlocks(t *testing.T) {
	f := newFixture(t)
	f.put(spec{n: 0})
	f.put(spec{n: 10, sources: []int{0, 1}})
	f.advance(settleTime)
	m := f.scan()
	require.Equal(t, ids(10), listed(m))
	require.Empty(t, m.Lost)
}

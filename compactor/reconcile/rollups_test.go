package reconcile

import (
	"errors"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

// addRollup uploads a rollup of block 0 for the n-th week, lists it and returns its key prefix.
func (f *fixture) addRollup(n int) string {
	const week = 7 * 24 * hour
	prefix := block.RollupPrefix(testTenant, id(n))
	put(f.t, f.bkt, prefix+block.SeriesIndexName, "index")
	put(f.t, f.bkt, prefix+block.SegmentName(1), "chunks")
	require.NoError(f.t, f.o.AddRollup(f.t.Context(), testTenant, manifest.Rollup{
		ULID: id(n), MinTime: int64(n) * week, MaxTime: int64(n+1) * week, Interval: hour, Blocks: ids(0),
		SizeBytes: 6, SeriesIndexBytes: 5, DirectoryBytes: 1,
	}))
	return prefix
}

func TestScanDeletesUnlistedRollups(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester})
	kept, dropped, uploading := f.addRollup(1), f.addRollup(2), block.RollupPrefix(testTenant, id(3))
	objectsAfter := func(d time.Duration) (counts []int) {
		f.advance(d)
		f.scan()
		for _, prefix := range []string{kept, dropped, uploading} {
			counts = append(counts, len(listKeys(t, f.bkt, prefix)))
		}
		return counts
	}
	require.Equal(t, []int{2, 2, 0}, objectsAfter(72*time.Hour))

	require.NoError(t, f.o.DropRollup(t.Context(), testTenant, id(2)))
	put(t, f.bkt, uploading+block.SegmentName(1), "chunks")
	require.Equal(t, []int{2, 3, 1}, objectsAfter(time.Minute), "the dropped rollup is marked")
	clear(f.r.tenants) // as after a restart
	require.Equal(t, []int{2, 3, 1}, objectsAfter(time.Hour))
	put(t, f.bkt, uploading+block.SegmentName(2), "chunks")
	require.Equal(t, []int{2, 0, 2}, objectsAfter(time.Hour))

	f.r.opts.ClockCheck = func(time.Time) error { return errors.New("clock skew") }
	require.Equal(t, []int{2, 0, 2}, objectsAfter(72*time.Hour))
	f.r.opts.ClockCheck = nil
	objectsAfter(time.Minute)
	require.Equal(t, []int{2, 0, 0}, objectsAfter(2*time.Hour))

	_, err := f.o.MarkTenantDeleted(t.Context(), testTenant, 0)
	require.NoError(t, err)
	require.Equal(t, []int{0, 0, 0}, objectsAfter(time.Minute))
}

func TestScanDropsIncompleteRollups(t *testing.T) {
	f := newFixture(t)
	f.add(spec{n: 0, writer: ingester})
	f.addRollup(1)
	put(t, f.bkt, f.addRollup(2)+block.SegmentName(1), "short")
	require.NoError(t, f.bkt.Delete(t.Context(), f.addRollup(3)+block.SeriesIndexName))

	m := f.scan()
	require.Len(t, m.Rollups, 1)
	require.True(t, m.HasRollup(id(1)))
	require.EqualValues(t, 2, testutil.ToFloat64(f.r.metrics.incompleteRollups))
}

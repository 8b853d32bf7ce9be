package ingester

import (
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// storedAt returns the TSDB epoch and the commit count that Plan reports for the timestamp t.
func (f *fixture) storedAt(t int64) [2]uint64 {
	f.t.Helper()
	held, err := f.Plan(f.t.Context(), "a", noManifest, t, t)
	require.NoError(f.t, err)
	require.Len(f.t, held.Stored, 1)
	require.Equal(f.t, ingesterapi.StoredInterval(t), held.Stored[0].From)
	require.Len(f.t, held.Stored[0].Counts, 1)
	return [2]uint64{held.Stored[0].Life, uint64(held.Stored[0].Counts[0])}
}

// TestStoredCounts checks that each in-order or out-of-order sample changes the count of its
// interval, and of no other nearby interval.
func TestStoredCounts(t *testing.T) {
	f, rnd := newFixture(t), rand.New(rand.NewPCG(1, 2))
	newest := ms(testStart)
	f.push((&batch{}).floats(benchLabels(0), 1, newest))
	var times []int64
	for i := range 30 {
		times = append(times, newest-int64(i)*(5*time.Minute).Milliseconds())
	}
	for range 50 {
		before := map[int64][2]uint64{}
		for _, at := range times {
			before[ingesterapi.StoredInterval(at)] = f.storedAt(at)
		}
		b, changed := &batch{}, []int64{}
		for i := range 1 + rnd.IntN(3) {
			at := newest - rnd.Int64N((2 * time.Hour).Milliseconds())
			b.floats(benchLabels(i), 1, at)
			changed = append(changed, ingesterapi.StoredInterval(at))
		}
		require.Empty(t, f.push(b).Rejected)
		for _, at := range times {
			n := ingesterapi.StoredInterval(at)
			require.Equal(t, slices.Contains(changed, n), before[n] != f.storedAt(at),
				"interval %d, changed %v", n, changed)
		}
	}
}

// TestStoredCountsBefore1970 covers negative interval numbers.
func TestStoredCountsBefore1970(t *testing.T) {
	f := newFixture(t)
	f.push((&batch{}).floats(benchLabels(0), 1, -2))
	before := f.storedAt(-1)
	f.push((&batch{}).floats(benchLabels(0), 1, -1, 0))
	require.NotEqual(t, before, f.storedAt(-1))
}

// TestStoredCountsChangeAfterRestart checks that the counts from before a restart never equal the
// counts after it.
func TestStoredCountsChangeAfterRestart(t *testing.T) {
	f := newFixture(t)
	f.push((&batch{}).floats(benchLabels(0), 1, ms(testStart)))
	before := f.storedAt(ms(testStart))
	f.restart()
	require.NotEqual(t, before, f.storedAt(ms(testStart)))

	held, err := f.Plan(t.Context(), "a", noManifest, math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	require.Len(t, held.Stored[0].Counts, len(storedCounts{}))
}

// Queriers send no Select calls if Stored is empty.
func TestStoredIsEmptyOnlyIfPinnedBlocksHaveAllSamples(t *testing.T) {
	f, t0 := newFixture(t), ms(testStart)
	old := t0 - time.Hour.Milliseconds()
	stored := func(version uint64) []ingesterapi.CommitCounts {
		held, err := f.Plan(t.Context(), "a", ingesterapi.PinnedManifest{Version: version, Cut: t0}, old, old)
		require.NoError(t, err)
		require.NotNil(t, held.Stored)
		return held.Stored
	}
	f.push(new(batch).floats(named("x"), 1, t0))
	f.flush(true)
	require.Empty(t, stored(1))

	require.Empty(t, f.push(new(batch).floats(named("x"), 1, t0+1, old)).Rejected)
	require.NotEmpty(t, stored(1), "the head has an out-of-order sample")
	f.restart()
	require.NotEmpty(t, stored(1), "the out-of-order sample was replayed")

	f.flush(true)
	f.restart() // Reset the head's oldest out-of-order timestamp, so that only the block matters.
	f.shipAll(t.Context())
	m, err := f.catalog.Current(t.Context(), "a")
	require.NoError(t, err)
	require.NotEmpty(t, stored(1), "the pinned manifest does not list the new block")
	require.Empty(t, stored(m.Version))
}

package ingester

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// oldSamples returns a batch with one sample in each of n consecutive block ranges. Range 0 starts
// ten years before testStart.
func oldSamples(first, n int) *batch {
	var ts []int64
	for i := range n {
		ts = append(ts, ms(testStart.AddDate(-10, 0, 0).Add(time.Duration(first+i)*blockRange)))
	}
	return new(batch).floats(named("x"), 1, ts...)
}

func (f *fixture) requireBlockLimit(b *batch, kind errkind.Kind) {
	f.t.Helper()
	err := f.send(b, &ingesterapi.PushResult{})
	require.ErrorIs(f.t, err, errBlockLimit)
	require.Equal(f.t, kind, errkind.Of(err))
}

func TestBatchOverBlockLimitIsRejected(t *testing.T) {
	f := newFixture(t)
	f.requireBlockLimit(oldSamples(0, 20_000), errkind.Invalid)
	require.Empty(t, f.read())

	// Samples that are too old for the TSDB create no blocks, and keep their rejection reason.
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	require.Equal(t, ingesterapi.ReasonTooOld, f.push(oldSamples(0, 20_000)).Rejected[0].Reason)
}

func TestBackfillWaitsAtBlockLimit(t *testing.T) {
	f := newFixture(t)
	f.blockLimit = 4
	f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = 20 * 365 * 24 * time.Hour })
	f.push(oldSamples(0, 3))
	f.requireBlockLimit(oldSamples(3, 2), errkind.Unavailable)

	// A compacted range counts once, as a block.
	f.flush(true)
	f.push(oldSamples(3, 1))
	f.flush(true)
	f.requireBlockLimit(oldSamples(4, 1), errkind.Unavailable)
	require.Len(t, f.read()[named("x").String()], 4)

	// The backfill continues once the uploaded blocks are deleted, which any head compaction does.
	f.clock.advance(time.Hour)
	f.push(new(batch).floats(named("x"), 1, ms(testStart))) // Current samples are exempt.
	f.flush(true)
	require.Equal(t, 3, f.push(oldSamples(4, 3)).Floats)
}

func TestBlockLimitCoversOutOfOrderSamples(t *testing.T) {
	f := newFixture(t)
	f.blockLimit = 4
	f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = 20 * 365 * 24 * time.Hour })
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	for i := range 4 {
		require.Equal(t, 1, f.push(oldSamples(i, 1)).Floats)
	}
	f.requireBlockLimit(oldSamples(4, 1), errkind.Unavailable)

	require.Len(t, f.flush(true).Blocks, 5)
	f.requireBlockLimit(oldSamples(4, 1), errkind.Unavailable)
	require.Equal(t, 1, f.push(new(batch).floats(named("x"), 1, ms(testStart)+1)).Floats)
}

func TestTenantsShareBlockLimit(t *testing.T) {
	f := newFixture(t)
	f.blockLimit = 4
	backfill := func(id string) (ranges int) {
		for ; ; ranges++ {
			if err := f.Push(t.Context(), id, &oldSamples(ranges, 1).Batch, &ingesterapi.PushResult{}); err != nil {
				require.ErrorIs(t, err, errBlockLimit)
				require.Equal(t, errkind.Unavailable, errkind.Of(err))
				return ranges
			}
			_, err := f.Flush(t.Context(), id, true)
			require.NoError(t, err)
		}
	}
	require.Equal(t, []int{4, 2, 1, 0}, []int{backfill("a"), backfill("b"), backfill("c"), backfill("d")})
	f.restart()
	f.blockLimit = 4
	require.Zero(t, backfill("d"))

	require.NoError(t, f.tenants.remove(f.tenants.get("a")))
	require.Equal(t, 2, backfill("d"))
}

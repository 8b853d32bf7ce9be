package ingester

import (
	"fmt"
	"testing"

	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// A compaction selects the series with out-of-order samples one after another. Afterwards it drops all chunks that
// were completed before the end of that selection, including the chunks of series that it has not selected.
func TestBackfillDuringOutOfOrderCompactionKeepsSamples(t *testing.T) {
	f, start := newFixture(t), ms(testStart)
	many := new(batch)
	for i := range 5000 { // These series make the selection slow.
		many.floats(named(fmt.Sprint("idle", i)), 1, start)
	}
	f.push(many.floats(named("last"), 1, start))
	old := make([]int64, 40) // More than one out-of-order chunk.
	for i := range old {
		old[i] = start - 90*minuteMs + int64(i)
	}

	backfilled := 0
	for round := range int64(5) {
		f.push(new(batch).floats(named("last"), 1, start-1-round))
		inst, done := f.openInstance(), make(chan error, 1)
		go func() {
			_, err := inst.compactor.compact(t.Context(), start-1)
			done <- err
		}()
		for n := 0; len(done) == 0 && n < 50; n++ {
			require.Empty(t, f.push(new(batch).floats(named(fmt.Sprint("backfill", backfilled)), 1, old...)).Rejected)
			backfilled++
		}
		require.NoError(t, <-done)
	}

	stored := f.read()
	for i := range backfilled {
		require.Len(t, stored[named(fmt.Sprint("backfill", i)).String()], len(old), "series %d of %d", i, backfilled)
	}
}

func TestOnlyOutOfOrderSamplesWaitForSelection(t *testing.T) {
	f, start := newFixture(t), ms(testStart)
	f.push(new(batch).floats(named("x"), 1, start))
	inst, late := f.openInstance(), new(batch).floats(named("x"), 1, start-1)

	inst.compactor.oooPause.begin()
	f.push(new(batch).floats(named("x"), 1, start+1))
	err := f.Push(t.Context(), "a", &late.Batch, &ingesterapi.PushResult{})
	require.ErrorIs(t, err, errOOOPaused)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))

	require.NoError(t, inst.db.CompactHead(tsdb.NewRangeHead(inst.db.Head(), start, start)))
	require.False(t, inst.compactor.oooPause.running(), "the write of a block must end the selection")
	require.Equal(t, 1, f.push(late).Floats)
}

package ingester

import (
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/ingesterapi"
)

func TestCompactionKeepsAcknowledgedSamplesBeforeEpoch(t *testing.T) {
	f := newFixture(t)
	acknowledged := f.push(new(batch).floats(named("x"), 1, -5, 10)).Floats
	acknowledged += f.push(new(batch).floats(named("x"), 1, -1, 0)).Floats
	require.GreaterOrEqual(t, acknowledged, 3)

	_, err := f.openInstance().compactor.compact(t.Context(), 10)
	require.NoError(t, err)
	require.Len(t, f.read()[named("x").String()], acknowledged)
}

// TestRepeatedSamplesAreFoundDuringCompaction resends each sample while it moves from the head to a block.
func TestRepeatedSamplesAreFoundDuringCompaction(t *testing.T) {
	f, t0 := newFixture(t), ms(testStart)
	for round := range int64(6) {
		// The odd timestamps are out of order, and fill several chunks.
		var even, odd []int64
		for n := range int64(200) {
			even, odd = append(even, t0+1000*round+2*n+2), append(odd, t0+1000*round+2*n+1)
		}
		write := func(v float64) *ingesterapi.PushResult {
			b := new(batch)
			for n := range 10 {
				b.floats(named("x"+strconv.Itoa(n)), v, slices.Concat(even, odd)...)
			}
			return f.push(b)
		}
		require.Equal(t, 4000, write(1).Floats)

		done := make(chan error, 1)
		go func() {
			_, err := f.openInstance().compactor.compact(t.Context(), t0+1000*round+999)
			done <- err
		}()
		for len(done) == 0 {
			require.Zero(t, write(2).Floats, "each sample conflicts with a stored one")
		}
		require.NoError(t, <-done)
	}
}

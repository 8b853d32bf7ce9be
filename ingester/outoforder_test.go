package ingester

import (
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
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

// TestSeriesAreFoundInBlocks repeats each lookup, because the first one leaves a hint.
func TestSeriesAreFoundInBlocks(t *testing.T) {
	f, t0, random := newFixture(t), ms(testStart), rand.New(rand.NewPCG(1, 2))
	var all []labels.Labels
	for n := range 300 { // Some label sets are prefixes of others, and one label sorts before the metric name.
		b := labels.NewBuilder(named("m" + strconv.Itoa(n%3)))
		for i, name := range []string{"Z", "a", "ab", "b"} {
			b.Set(name, strings.Repeat("x", n/3>>(2*i)&3))
		}
		all = append(all, b.Labels())
	}
	random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	write := func(series []labels.Labels, v float64, t int64) int {
		b := new(batch)
		for _, lset := range series {
			b.floats(lset, v, t)
		}
		return f.push(b).Floats
	}
	for n := range int64(3) {
		write(all[:200], 1, t0-3+n)
	}
	f.flush(true)
	for n := range int64(3) {
		require.Equal(t, 100, write(all, 2, t0-3+n), "only the series in the block conflict")
	}
}

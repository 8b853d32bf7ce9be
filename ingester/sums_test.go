package ingester

import (
	"math"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/test/testseed"
)

// wholeShare is the cluster of an ingester that holds all series of its zone.
type wholeShare struct{}

func (wholeShare) Share(_ string, limit int) int  { return limit }
func (wholeShare) Owner(string) locallimits.Owner { return locallimits.Owner{} }

func newReplica(t *testing.T) *fixture {
	f := newStoppedFixture(t)
	f.cluster = wholeShare{}
	f.start()
	return f
}

func (f *fixture) planAll() ingesterapi.Coverage {
	f.t.Helper()
	held, err := f.Plan(f.t.Context(), "a", noManifest, math.MinInt64, math.MaxInt64)
	require.NoError(f.t, err)
	return held
}

// One replica receives each sample once and in order. The other receives random batches with repetitions.
func TestSumsDependOnlyOnTheStoredSamples(t *testing.T) {
	const series, scrapes = 4, 20
	add := func(b *batch, i, scrape int) *batch {
		at := ms(testStart) - int64(scrapes-scrape)*time.Minute.Milliseconds()
		if i > 0 {
			return b.floats(benchLabels(i), float64(scrape), at)
		}
		b.Histograms = append(b.Histograms, ingesterapi.Histogram{T: at, H: &histogram.Histogram{
			CounterResetHint: histogram.GaugeType, Count: 1, PositiveBuckets: []int64{1},
			PositiveSpans: []histogram.Span{{Offset: int32(scrape % 3), Length: 1}},
		}})
		return b.end(ingesterapi.Series{Labels: benchLabels(i)})
	}

	ordered, shuffled, rnd := newReplica(t), newReplica(t), rand.New(rand.NewPCG(testseed.Value(), 0))
	for n := range series * scrapes {
		ordered.push(add(&batch{}, n%series, n/series))
	}
	previous := 0
	for _, n := range rnd.Perm(series * scrapes) {
		b := add(add(&batch{}, previous%series, previous/series), n%series, n/series)
		require.Empty(t, shuffled.push(b).Rejected)
		previous = n
	}
	require.NotEmpty(t, shuffled.push(new(batch).floats(benchLabels(1), -1, ms(testStart)-60_000)).Rejected)
	require.NotEmpty(t, ordered.planAll().Sums.Intervals)
	require.Equal(t, ordered.planAll().Sums, shuffled.planAll().Sums)

	// The commit stores one sample, and drops the repetition of the other.
	ordered.push(add(&batch{}, 2, scrapes))
	require.NotEqual(t, ordered.planAll().Sums, shuffled.planAll().Sums)
	shuffled.push(add(add(&batch{}, 1, scrapes-1), 2, scrapes))
	require.Equal(t, ordered.planAll().Sums, shuffled.planAll().Sums)
}

func TestSumsOfReplayedSamplesAreUnknown(t *testing.T) {
	for _, flush := range []bool{false, true} {
		f, t0 := newReplica(t), ms(testStart)
		f.push(new(batch).floats(named("x"), 1, t0))
		before := f.planAll()
		require.EqualValues(t, math.MinInt64, before.Sums.From)
		if flush {
			f.flush(true)
		}
		f.restart()

		after := f.planAll()
		require.Equal(t, ingesterapi.StoredInterval(t0)+1, after.Sums.From)
		q, selected, err := f.ChunkQuerier(t.Context(), "a", noManifest, t0, t0)
		require.NoError(t, err)
		require.NoError(t, q.Close())
		require.Equal(t, after.Life, selected.Life)
		require.NotEqual(t, before.Life, selected.Life)
	}
}

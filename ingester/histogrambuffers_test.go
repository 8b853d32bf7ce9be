package ingester

import (
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

// noisyHistogram returns a gauge histogram that does not compress.
func noisyHistogram(buckets, seed int) *histogram.FloatHistogram {
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	h := withBuckets(buckets).histogram.ToFloat(nil)
	h.CounterResetHint = histogram.GaugeType
	for i := range h.PositiveBuckets {
		h.PositiveBuckets[i] = random.Float64()
	}
	return h
}

// pushHistograms writes one sample to each of n series, and returns the number of deferred samples.
func pushHistograms(f *fixture, n int, t int64, h func() ingesterapi.Histogram) (deferred int) {
	var b batch
	for i := range n {
		s := h()
		s.T = t
		b.Add(0, named(strconv.Itoa(i)), nil, []ingesterapi.Histogram{s}, nil)
	}
	r := f.push(&b)
	for _, rejection := range r.Rejected {
		require.Equal(f.t, ingesterapi.ReasonDeferred, rejection.Reason)
	}
	return n - r.Histograms
}

// TestHistogramSamplesAreBounded fills each buffer of existing series in turn, and measures the real heap.
func TestHistogramSamplesAreBounded(t *testing.T) {
	const series = sizeTestLimit - 1
	for name, c := range map[string]struct {
		rounds, step int
		sample       func(round int) *histogram.FloatHistogram
	}{
		"in order":     {80, 1, func(round int) *histogram.FloatHistogram { return noisyHistogram(180, round) }},
		"out of order": {32, -1, func(round int) *histogram.FloatHistogram { return noisyHistogram(180, round) }},
		"shifted out of order": {32, -1, func(round int) *histogram.FloatHistogram {
			h := noisyHistogram(30, round)
			h.PositiveSpans[0].Offset = int32(30 * round)
			return h
		}},
		"one chunk each": {400, 1, func(round int) *histogram.FloatHistogram {
			return &histogram.FloatHistogram{Schema: int32(round % 2)}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			f, t0 := newSizeFixture(t), ms(testStart)-1000
			f.baseSampleBytes = 0
			push := func(round int) int {
				return pushHistograms(f, series, t0+int64(c.step*round), func() ingesterapi.Histogram {
					return ingesterapi.Histogram{FH: c.sample(round)}
				})
			}
			push(0)
			inst := f.tenants.get("a").tryAcquire()
			inst.release()
			inst.compactor.retryAt.Store(ms(testStart) + 1)

			before, round := heapAfterGC(), 1
			for round < c.rounds && push(round) == 0 {
				round++
			}
			f.read() // A query extends out-of-order samples to their merged layout.
			perSeries := (heapAfterGC() - before) / series
			t.Logf("%d bytes per series after %d rounds", perSeries, round)
			require.Less(t, perSeries, 8<<10)
			require.Equal(t, 1, f.push(new(batch).floats(named("float"), 1, t0)).Floats)

			// An early head compaction lets the retry succeed.
			f.clock.advance(time.Minute)
			poll.Until(t, func() bool {
				var compactions sync.WaitGroup
				f.maintenance.startHousekeeping(t.Context(), &compactions)
				compactions.Wait()
				return push(round) == 0
			}, time.Minute, 10*time.Millisecond)
			stored := f.read()
			for i := range series {
				require.Len(t, stored[named(strconv.Itoa(i)).String()], round+1)
			}
		})
	}
}

func TestOrdinaryHistogramsAreNotDeferred(t *testing.T) {
	f := newSizeFixture(t)
	f.baseSampleBytes = 0
	h, random := withBuckets(100).histogram, rand.New(rand.NewPCG(1, 0))
	for round := range int64(40) {
		previous := int64(0)
		for i := range h.PositiveBuckets {
			added := random.Int64N(30)
			h.PositiveBuckets[i] += added - previous
			h.Count += uint64(added)
			previous = added
		}
		require.Zero(t, pushHistograms(f, sizeTestLimit, ms(testStart.Add(-time.Hour))+15_000*round,
			func() ingesterapi.Histogram { return ingesterapi.Histogram{H: h.Copy()} }))
	}
}

func TestCommitDoesNotInflateTheBatch(t *testing.T) {
	samples := []ingesterapi.Histogram{{T: 1, FH: noisyHistogram(1000, 0)}, {T: 2, FH: noisyHistogram(1, 0)}}
	var b batch
	b.Add(0, named("m"), nil, samples, nil)
	f := newFixture(t)
	for range 2 {
		require.Equal(t, 2, f.push(&b).Histograms)
		require.Less(t, cap(b.Histograms[1].FH.PositiveBuckets), 10)
	}
}

func TestSlowGrowthCompactsEarlyWithoutDeferring(t *testing.T) {
	f := newFixture(t)
	f.baseSampleBytes = 0
	f.limits.change(func(l *tenant.Limits) { l.MaxGlobalSeriesPerUser, l.OutOfOrderTimeWindow = 20, 0 })
	for round := range int32(100) {
		f.clock.advance(90 * time.Second)
		require.Zero(t, pushHistograms(f, 20, ms(f.clock.now()), func() ingesterapi.Histogram {
			return ingesterapi.Histogram{H: &histogram.Histogram{Schema: round % 2}}
		}))
		f.maintenance.compactOneRange(t.Context(), f.tenants.get("a"))
	}
	require.Positive(t, testutil.ToFloat64(f.metrics.headCompactions.WithLabelValues("ok")))
	require.Len(t, f.read()[named("0").String()], 100)
}

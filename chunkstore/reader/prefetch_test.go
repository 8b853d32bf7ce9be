package reader

import (
	"context"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/faketime"
)

func TestOnlySmallReadsFromFilesystemBucketAreSequential(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const days, seriesPerMetric = 3, 50
		grid := blockgen.Grid{Metrics: 2, Series: seriesPerMetric, Interval: 3_600_000, Start: 19_675 * 86_400_000}
		g, small := newGrid(t, grid, days), equal(labels.MetricName, grid.Metric(0))
		g.bkt.SetLatency(time.Second)
		local := g.newReader(t, func(o *readerOptions) { o.localBucket = true })
		concurrency := func(r *testReader, m *labels.Matcher) int {
			g.read(t, r, nil, m) // Cache the series index.
			g.bkt.Reset()
			g.read(t, r, nil, m)
			return g.bkt.PeakInFlight()
		}
		require.Equal(t, 1, concurrency(local, small))
		require.Equal(t, days, concurrency(local, everything))
		require.Equal(t, days, concurrency(g.newReader(t), small))

		// Sequential reads resume after Yield, and stop at the deadline.
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		s := local.local.Session(tenantID, g.blocks, 0, 1<<60)
		series := expand(t, must(s.Select(ctx, nil, small)))
		for range 2 {
			require.Equal(t, days*seriesPerMetric, drain(t, series))
			s.(interface{ Yield() }).Yield()
		}
		g.bkt.SetLatency(time.Hour)
		it := series[len(series)-1].Iterator(nil)
		require.False(t, it.Next())
		require.ErrorIs(t, it.Err(), errTimeout)
		require.NoError(t, s.Close())
	})
}

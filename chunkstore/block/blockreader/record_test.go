package blockreader

import (
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"
)

func TestHistogramWithHugeCountsIsNotCorrupt(t *testing.T) {
	decode := func(deltas ...int64) error {
		c := chunkenc.NewHistogramChunk()
		app, err := c.Appender()
		require.NoError(t, err)
		for ts := range int64(2) { // The iterator rounds only when it reuses a histogram.
			_, _, _, err = app.AppendHistogram(nil, 0, ts, &histogram.Histogram{
				Count: 1<<61 + 6, PositiveSpans: []histogram.Span{{Length: 3}}, PositiveBuckets: deltas,
			}, true)
			require.NoError(t, err)
		}
		_, err = decodeChunk(c.Encoding(), c.Bytes())
		return err
	}
	require.NoError(t, decode(1<<61, 6-1<<61, -6))
	require.ErrorContains(t, decode(1<<61, 6-1<<61, -7), "negative")
}

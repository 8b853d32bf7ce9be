package distributor

import (
	"context"
	"math"
	"net/http"
	"testing"

	"github.com/prometheus/prometheus/prompb"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// A timestamp near math.MinInt64 must not reach the TSDB, where subtracting a window from maxt
// overflows. If that were a tenant's first sample, the TSDB would reject all later samples.
func TestTimestampsBeforeQueryableRangeAreRejected(t *testing.T) {
	require.Equal(t, v1.MinTime.UnixMilli(), int64(oldestTimestamp))
	var got []int64
	keep := func(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
		for _, f := range b.Floats {
			got = append(got, f.T)
		}
		for _, h := range b.Histograms {
			got = append(got, h.T)
		}
		return acceptAll(ctx, id, b, r)
	}
	d, _ := newTestDistributor(t, pusherFunc(keep), permissiveLimits())
	for _, ts := range []int64{math.MinInt64, math.MinInt64 + 1, oldestTimestamp - 1, oldestTimestamp, -1} {
		w := &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
			{Labels: lset("__name__", "a"), Samples: []prompb.Sample{{Timestamp: ts}, {Timestamp: 5}}},
			{Labels: lset("__name__", "b"), Histograms: []prompb.Histogram{{
				Timestamp: ts, Count: &prompb.Histogram_CountInt{}, ZeroCount: &prompb.Histogram_ZeroCountInt{},
			}}},
		}}
		for _, message := range []any{w, toFormat2(w)} {
			got = got[:0]
			response := post(t, d, message)
			if ts >= oldestTimestamp {
				require.Equal(t, 2, response.Code/100, response.Body)
				require.Equal(t, []int64{ts, 5, ts}, got)
				continue
			}
			require.Equal(t, http.StatusBadRequest, response.Code)
			require.Contains(t, response.Body.String(), "2 of 3 samples were discarded, the rest were stored")
			require.Contains(t, response.Body.String(),
				`too_old: 2 samples, for example {__name__="a"}: timestamp -9223`)
			require.Equal(t, []int64{5}, got)
		}
	}
}

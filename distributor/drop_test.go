package distributor

import (
	"net/http"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// dropSeries changes the limit drop_series as a reload does.
func (f *haFixture) dropSeries(selectors ...string) {
	list, err := tenant.NewDropList(selectors...)
	require.NoError(f.t, err)
	f.limits.DropSeries = list
	f.limits.Epoch++
}

func currentSeries(pairs ...string) prompb.TimeSeries {
	return prompb.TimeSeries{
		Labels: lset(pairs...), Samples: []prompb.Sample{{Value: 1, Timestamp: time.Now().UnixMilli()}},
	}
}

func TestDropSeriesFollowsReloadAndCachesVerdict(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		a, b := currentSeries("__name__", "a"), currentSeries("__name__", "b")
		both := []string{`{__name__="a"} 1`, `{__name__="b"} 1`}
		f.requireStored(both, a, b)

		f.dropSeries("a")
		for range 3 {
			f.requireStored(both[1:], a, b)
		}
		require.Equal(t, 4.0, testutil.ToFloat64(f.metrics.misses), "each series is parsed once per version")
		require.Equal(t, 3.0, testutil.ToFloat64(f.metrics.listed))

		f.dropSeries()
		f.requireStored(both, a, b)
	})
}

func TestDroppedSeriesAreNeitherRejectedNorRateLimited(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.limits.IngestionRate, f.limits.IngestionBurstSize, f.limits.MaxLabelNamesPerSeries = 1, 2, 3
		f.dropSeries("m")
		tooManyLabels := currentSeries("__name__", "m", "a", "1", "b", "1", "c", "1")
		for range 10 {
			w := f.send(tooManyLabels, haSeries("prod", "a", 1), haSeries("prod", "b", 1))
			require.Less(t, w.Code, 300, w.Body.String())
			if f.format == format2 {
				require.Equal(t, "3", w.Header().Get(headerSamples))
			}
		}
		require.Empty(t, f.take())
		require.Empty(t, f.Rejections())
		require.NoError(t, f.CheckEvents("tenant limits"))

		kept := currentSeries("__name__", "kept")
		require.Less(t, f.send(kept, kept).Code, 300)
		require.Equal(t, http.StatusServiceUnavailable, f.send(kept).Code, "dropped samples must not add tokens")
	})
}

func TestRuleResultsAreNotDropped(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.dropSeries("a")
		fill := func(r *remotewrite.Request) error {
			span, err := remotewrite.CopyToBuf(r, remotewrite.AppendLabel(nil, "__name__", "a"))
			require.NoError(t, err)
			require.NoError(t, r.AddFloat(ingesterapi.Float{T: time.Now().UnixMilli(), V: 1}))
			return r.EndSeries(span)
		}
		written, err := f.Write(t.Context(), "t", "test", fill)
		require.NoError(t, err)
		require.Equal(t, Counts{Floats: 1}, written.Dropped)

		written, err = f.WriteRuleResults(t.Context(), "t", fill)
		require.NoError(t, err)
		require.Equal(t, Counts{Floats: 1}, written.Stored)
	})
}

func TestFloodOfDroppedSamplesIsRateLimited(t *testing.T) {
	for _, standby := range []bool{false, true} {
		runHA(t, func(t *testing.T, f *haFixture) {
			f.limits.IngestionRate, f.limits.IngestionBurstSize = 0.01, 2
			f.send(haSeries("prod", "a", 1))
			if !standby {
				f.dropSeries("m")
			}
			const left = 200
			f.tenants.All()[0].droppedRate.take(time.Now(), 1, minDroppedBurst, minDroppedBurst-left)
			accepted := 0
			for accepted < 1000 && f.send(haSeries("prod", "b", 1)).Code != http.StatusServiceUnavailable {
				accepted++
			}
			require.InDelta(t, left, accepted, 2*parsedSeriesCost)
		})
	}
}

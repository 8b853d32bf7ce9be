package distributor

import (
	"context"
	"fmt"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/prompb"
	writev2 "github.com/prometheus/prometheus/prompb/io/prometheus/write/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/haaudit"
	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/leasecheck"
)

// enableHA connects d to the voter of a single node.
func enableHA(t testing.TB, d *Distributor, l *tenant.Limits, isDeleting func(string) bool) {
	members := memberrpc.NewStandalone()
	voter := hapair.NewVoterService(t.TempDir(), members, nil, isDeleting, l, nil, time.Now,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, voter.Start(t.Context()))
	tracker := hapair.NewTracker(members, l, nil, nil)
	d.opts.HATracker = tracker
	d.opts.HAAuditor = haaudit.New(nil, l, nil, slog.New(slog.DiscardHandler), nil)
	t.Cleanup(func() {
		require.NoError(t, tracker.Close())
		require.NoError(t, voter.Stop())
	})
}

// haFixture is a distributor with deduplication. It records what it pushes.
type haFixture struct {
	*Distributor

	t        *testing.T
	format   format
	limits   *tenant.Limits
	deleting atomic.Bool

	mu     sync.Mutex
	series []string // by reference, starting at 1
	pushed []string
}

// runHA runs a test on a virtual clock, for both versions of remote write.
func runHA(t *testing.T, test func(t *testing.T, f *haFixture)) {
	for _, format := range []format{format1, format2} {
		t.Run(format.String(), func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				f := &haFixture{t: t, format: format, limits: permissiveLimits()}
				f.Distributor, _ = newTestDistributor(t, pusherFunc(f.record), f.limits)
				enableHA(t, f.Distributor, f.limits, func(string) bool { return f.deleting.Load() })
				test(t, f)
			})
		})
	}
}

func (f *haFixture) record(_ context.Context, _ string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	r.TSDBEpoch = 7
	for i, s := range b.Series {
		if s.Ref == 0 {
			f.series = append(f.series, s.Labels.String())
			s.Ref = uint64(len(f.series))
		}
		r.Refs = append(r.Refs, s.Ref)
		name := f.series[s.Ref-1]
		floats, histograms, exemplars := b.Start(i)
		for _, x := range b.Floats[floats:s.FloatsEnd] {
			f.pushed = append(f.pushed, fmt.Sprint(name, " ", x.V))
		}
		for _, x := range b.Histograms[histograms:s.HistogramsEnd] {
			f.pushed = append(f.pushed, fmt.Sprint(name, " histogram ", x.H.Sum))
		}
		for _, x := range b.Exemplars[exemplars:s.ExemplarsEnd] {
			f.pushed = append(f.pushed, fmt.Sprint(name, " exemplar ", x.V))
		}
	}
	for _, m := range b.Metadata {
		f.pushed = append(f.pushed, "metadata "+m.Family)
	}
	r.Floats, r.Histograms, r.Exemplars = len(b.Floats), len(b.Histograms), len(b.Exemplars)
	return nil
}

// take returns and clears the pushed data.
func (f *haFixture) take() (pushed []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	pushed, f.pushed = f.pushed, nil
	return pushed
}

func (f *haFixture) send(series ...prompb.TimeSeries) *httptest.ResponseRecorder {
	w := &prompb.WriteRequest{Timeseries: series}
	if f.format == format2 {
		return post(f.t, f.Distributor, toFormat2(w))
	}
	return post(f.t, f.Distributor, w)
}

// requireStored sends the series and checks that the request succeeds and pushes exactly want.
func (f *haFixture) requireStored(want []string, series ...prompb.TimeSeries) {
	f.t.Helper()
	w := f.send(series...)
	status := map[format]int{format1: http.StatusOK, format2: http.StatusNoContent}[f.format]
	if len(want) == 0 {
		status = http.StatusAccepted
	}
	require.Equal(f.t, status, w.Code, w.Body.String())
	require.Equal(f.t, want, f.take())
}

// haSeries returns a series with one sample at the current time.
func haSeries(cluster, replica string, value float64) prompb.TimeSeries {
	return prompb.TimeSeries{
		Labels:  lset("__name__", "m", "__replica__", replica, "cluster", cluster),
		Samples: []prompb.Sample{{Value: value, Timestamp: time.Now().UnixMilli()}},
	}
}

const prodSeries = `{__name__="m", cluster="prod"}`

func TestHAStoresOnlyTheLeader(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		for range 20 { // The rounds cover uncached series, cached series and a new minute.
			f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
			f.requireStored(nil, haSeries("prod", "b", 2))
			time.Sleep(7 * time.Second)
		}
		require.Equal(t, 2.0, testutil.ToFloat64(f.metrics.misses))
		require.Equal(t, 20.0, testutil.ToFloat64(f.metrics.deduplicated))

		// The standby's request waits for the timeout instead of failing.
		time.Sleep(9 * time.Second)
		for range 2 {
			f.requireStored([]string{prodSeries + " 2"}, haSeries("prod", "b", 2))
			f.requireStored(nil, haSeries("prod", "a", 1))
		}
	})
}

func TestHAJudgesEachSeries(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.send(haSeries("prod", "a", 0), haSeries("test", "b", 0))
		f.take()
		for range 2 {
			f.requireStored([]string{
				`{__name__="m", __replica__="b"} 2`, `{__name__="m", cluster="test"} 3`,
				prodSeries + " 4", prodSeries + " 6",
			},
				haSeries("prod", "b", 1), haSeries("", "b", 2), haSeries("test", "b", 3),
				haSeries("prod", "a", 4), haSeries("test", "a", 5), haSeries("prod", "", 6))
		}
	})
}

func TestHAJudgesEachSampleAtFailover(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		start := time.Now().UnixMilli()
		backlog := func(replica string) prompb.TimeSeries {
			s := prompb.TimeSeries{Labels: haSeries("prod", replica, 0).Labels}
			for _, second := range []float64{10, 12, 15} { // in the first term, the gap and the second term
				at := start + int64(second)*1000
				s.Samples = append(s.Samples, prompb.Sample{Value: second, Timestamp: at})
				s.Histograms = append(s.Histograms, prompb.FromIntHistogram(at, &histogram.Histogram{Sum: second}))
				s.Exemplars = append(s.Exemplars, prompb.Exemplar{Value: second, Timestamp: at})
			}
			return s
		}
		f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
		time.Sleep(time.Minute)

		f.requireStored([]string{prodSeries + " 15", prodSeries + " histogram 15", prodSeries + " exemplar 15"},
			backlog("b"))
		f.requireStored([]string{prodSeries + " 10", prodSeries + " histogram 10", prodSeries + " exemplar 10"},
			backlog("a"))
	})
}

func TestHAKeepsNewLeaderInRequestWithStandbyOfOtherPair(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		backlog := haSeries("prod", "b", 2)
		f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
		time.Sleep(time.Minute)
		f.requireStored([]string{`{__name__="m", cluster="test"} 3`}, haSeries("test", "a", 3))

		backlog.Samples = append(backlog.Samples, prompb.Sample{Value: 4, Timestamp: time.Now().UnixMilli()})
		f.requireStored([]string{prodSeries + " 4"}, backlog, haSeries("test", "b", 5))
	})
}

func TestHACountsDuplicatesAsWritten(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
		s, now := haSeries("prod", "b", 2), time.Now().UnixMilli()
		s.Histograms = append(s.Histograms, prompb.FromIntHistogram(now, &histogram.Histogram{}))
		exemplar := prompb.TimeSeries{Labels: s.Labels, Exemplars: []prompb.Exemplar{{Timestamp: now}}}

		w := post(t, f.Distributor, toFormat2(&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{s, exemplar}}))
		require.Equal(t, http.StatusAccepted, w.Code)
		for _, header := range []string{headerSamples, headerHistograms, headerExemplars} {
			require.Equal(t, "1", w.Header().Get(header), header)
		}
		require.Empty(t, f.take())
	})
}

func TestHAPushesMetadataOfNewLeader(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		send := func(replica string) []string {
			w := toFormat2(&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{haSeries("prod", replica, 1)}})
			w.Timeseries[0].Metadata.Type = writev2.Metadata_METRIC_TYPE_COUNTER
			post(t, f.Distributor, w)
			return f.take()
		}
		require.Contains(t, send("a"), "metadata m")
		require.Empty(t, send("b"))
		time.Sleep(time.Minute)
		require.Contains(t, send("b"), "metadata m")
	})
}

func TestHAStandbyAheadOfLaggingLeaderMustRetry(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		for range 3 {
			lagging := haSeries("prod", "a", 1)
			lagging.Samples[0].Timestamp -= time.Hour.Milliseconds()
			f.requireStored([]string{prodSeries + " 1"}, lagging)
			synctest.Wait()

			w := f.send(haSeries("prod", "b", 2))
			require.Equal(t, http.StatusServiceUnavailable, w.Code)
			require.NotEmpty(t, w.Header().Get(headerRetryAfter))
			require.Empty(t, f.take())
		}
		require.NoError(t, f.CheckWrites())
		require.False(t, f.WriteStatus(true).HasOutage)
		require.Equal(t, 3.0, testutil.ToFloat64(f.metrics.requests.WithLabelValues(f.format.String(), "ha_standby")))
	})
}

func TestHAWaitingStandbyLeavesMemoryForLeader(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.inflight = leasecheck.Limiter(t, 2<<20)
		lagging := haSeries("prod", "a", 1)
		lagging.Samples[0].Timestamp -= time.Hour.Milliseconds()
		f.requireStored([]string{prodSeries + " 1"}, lagging)

		var shards sync.WaitGroup
		defer shards.Wait()
		for range 100 {
			shards.Go(func() { f.send(haSeries("prod", "b", 2)) })
			synctest.Wait()
		}
		time.Sleep(time.Second)
		synctest.Wait()

		// The leader also gets the time for a new lease.
		lagging.Samples[0].Timestamp += time.Minute.Milliseconds()
		f.requireStored([]string{prodSeries + " 1"}, lagging)
	})
}

// A small request can get the pooled buffers of a large request.
func TestHAWaitingStandbyIsChargedForPooledBuffers(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		lagging := haSeries("prod", "a", 1)
		lagging.Samples[0].Timestamp -= time.Hour.Milliseconds()
		f.requireStored([]string{prodSeries + " 1"}, lagging)

		large := f.newRequest(f.format)
		require.NoError(t, large.reserve(1<<20))
		large.release()
		f.requests = sync.Pool{New: func() any { return large }} // A pool may drop its items.

		var standby sync.WaitGroup
		defer standby.Wait()
		standby.Go(func() { f.send(haSeries("prod", "b", 2)) })
		synctest.Wait()
		require.GreaterOrEqual(t, f.inflight.HeldBytes(), int64(1<<20))
	})
}

func TestHAReplicaWithWrongClockLosesTheLead(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
		for range 10 {
			time.Sleep(4 * time.Second)
			future := haSeries("prod", "a", 1)
			future.Samples[0].Timestamp += time.Hour.Milliseconds()
			w := f.send(future)
			require.Equal(t, http.StatusBadRequest, w.Code)
			require.Contains(t, w.Body.String(), "too far in the future")
		}
		f.requireStored([]string{prodSeries + " 2"}, haSeries("prod", "b", 2))
	})
}

func TestHADuplicatesDoNotCountAgainstRateLimit(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.limits.IngestionRate, f.limits.IngestionBurstSize = 0.001, 2
		f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
		for range 10 {
			f.requireStored(nil, haSeries("prod", "b", 2))
		}
		f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
		require.Equal(t, http.StatusServiceUnavailable, f.send(haSeries("prod", "a", 1)).Code)
	})
}

func TestHADoesNotDeduplicateRuleResults(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		for range 2 { // The second round finds the same label bytes in the cache.
			f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
			f.requireStored(nil, haSeries("prod", "b", 1))
			for _, replica := range []string{"a", "b"} {
				_, err := f.WriteRuleResults(t.Context(), "t", func(r *remotewrite.Request) error {
					var encoded []byte
					for _, l := range haSeries("prod", replica, 0).Labels {
						encoded = remotewrite.AppendLabel(encoded, l.Name, l.Value)
					}
					span, err := remotewrite.CopyToBuf(r, encoded)
					require.NoError(t, err)
					require.NoError(t, r.AddFloat(ingesterapi.Float{T: time.Now().UnixMilli(), V: 3}))
					return r.EndSeries(span)
				})
				require.NoError(t, err)
				require.Equal(t, []string{`{__name__="m", __replica__="` + replica + `", cluster="prod"} 3`}, f.take())
			}
		}
	})
}

func TestHACanBeDisabled(t *testing.T) {
	runHA(t, func(_ *testing.T, f *haFixture) {
		f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
		f.requireStored(nil, haSeries("prod", "b", 2))
		f.limits.HAReplicaLabel = ""
		f.limits.Epoch++
		f.requireStored([]string{`{__name__="m", __replica__="b", cluster="prod"} 2`}, haSeries("prod", "b", 2))
	})
}

func TestHARejections(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		f.limits.MaxHAClusters = 1
		f.requireStored([]string{prodSeries + " 1"}, haSeries("prod", "a", 1))
		for range 2 {
			long := strings.Repeat("r", 600)
			w := f.send(haSeries("test", "a", 1), haSeries("prod", long, 2), haSeries("prod", "a", 3))
			require.Equal(t, http.StatusBadRequest, w.Code)
			require.Contains(t, w.Body.String(), "max_ha_clusters of 1")
			require.Contains(t, w.Body.String(), "the limit for the labels of an HA pair is 512")
			require.Equal(t, []string{prodSeries + " 3"}, f.take())
		}

		f.deleting.Store(true)
		time.Sleep(time.Minute)
		require.Equal(t, http.StatusGone, f.send(haSeries("prod", "b", 1)).Code)
	})
}

func TestHAHandlesExtremeTimestampsAndEmptySeries(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		require.Less(t, f.send(prompb.TimeSeries{Labels: haSeries("prod", "b", 0).Labels}).Code, 300)
		s := haSeries("prod", "a", 1)
		s.Samples = append(s.Samples, prompb.Sample{Timestamp: math.MinInt64}, prompb.Sample{Timestamp: math.MaxInt64})
		require.Equal(t, http.StatusBadRequest, f.send(s).Code)
		require.Equal(t, []string{prodSeries + " 1"}, f.take())
	})
}

func TestCacheIsReplacedWhenSourceNumbersRunOut(t *testing.T) {
	account := largeAccount()
	tenant := newTenantCache(account)
	c := tenant.cache(1)
	for i := range math.MaxUint16 {
		require.Equal(t, uint16(i+1), c.sources.add(hapair.Source{Replica: fmt.Sprint(i)}, account))
	}
	require.Zero(t, c.sources.add(hapair.Source{Replica: "one more"}, account))
	require.NotSame(t, c, tenant.cache(1))
	require.Zero(t, account.Used())
}

func TestHAStandbyFillsGapWithinRequestOfLeader(t *testing.T) {
	runHA(t, func(t *testing.T, f *haFixture) {
		start := time.Now().Add(-time.Hour).UnixMilli()
		backlog := func(replica string, seconds ...int64) prompb.TimeSeries {
			s := prompb.TimeSeries{Labels: haSeries("prod", replica, 0).Labels}
			for _, second := range seconds {
				s.Samples = append(s.Samples, prompb.Sample{Value: float64(second), Timestamp: start + second*1000})
			}
			return s
		}
		f.requireStored([]string{prodSeries + " 0", prodSeries + " 15", prodSeries + " 75"}, backlog("a", 0, 15, 75))
		f.requireStored([]string{prodSeries + " 42", prodSeries + " 57"}, backlog("b", 12, 27, 42, 57, 72))
		f.requireStored(nil, backlog("a", 50))
	})
}

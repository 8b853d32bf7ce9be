package replication

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"runtime"
	"testing"
	"time"

	"github.com/golang/snappy"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/tenanttest"
)

// writePath is a real distributor and replicator in front of three ingesters that decode their
// subrequests, assign references and store nothing.
type writePath struct {
	tb         testing.TB
	cluster    *cluster
	replicator *Replicator
	handler    http.Handler

	samples, byRef, wireBytes int // received by all ingesters together
}

func newWritePath(tb testing.TB, budget int64) *writePath {
	w := &writePath{tb: tb, cluster: newCluster(tb, 3, 1, "a", "b", "c")}
	for _, p := range w.cluster.peers {
		w.start(p)
	}
	cfg := testConfig()
	cfg.SeriesCacheBytes = budget
	w.replicator = New(cfg, w.cluster, w.cluster, shards(0), time.Now, nil)

	var dcfg distributor.Config
	dcfg.RegisterFlags(flag.NewFlagSet("", flag.PanicOnError))
	limits := tenant.DefaultValues()
	limits.IngestionRate = 0
	memory := inflight.New(inflight.Config{MaxBytes: 1 << 30, MaxRequests: 2}, tenant.ClientKey,
		slog.New(slog.DiscardHandler), nil)
	d, err := distributor.New(dcfg, distributor.Options{}, w.replicator, tenant.StaticLimits(limits), memory,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(tb, err)
	w.handler = tenanttest.Middleware("t", d.Handler())
	return w
}

func (w *writePath) start(p *peer) {
	var (
		encoder ingesterapi.SectionEncoder
		decoder ingesterapi.SectionDecoder
		section []byte
		in      ingesterapi.Batch
		res     ingesterapi.PushResult
		lastRef uint64
	)
	p.serve = func(_ context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		section = encoder.Append(section[:0], b)
		in.Series, in.Floats = in.Series[:0], in.Floats[:0]
		err := decoder.Decode(section, &in)
		res.Reset()
		res.TSDBEpoch, res.Floats = p.incarnation, len(in.Floats)
		for i := range in.Series {
			ref := in.Series[i].Ref
			if ref == 0 {
				lastRef++
				ref = lastRef
			} else {
				w.byRef++
			}
			res.Refs = append(res.Refs, ref)
		}
		w.samples += len(in.Floats)
		w.wireBytes += len(section)
		done(&res, err)
	}
}

func (w *writePath) kill(p *peer) {
	p.serve = func(_ context.Context, _ *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		done(nil, unavailable(errors.New("connection refused")))
	}
}

// scrape sends each body once, and resets the counters first.
func (w *writePath) scrape(bodies [][]byte) {
	w.samples, w.byRef, w.wireBytes = 0, 0, 0
	for _, body := range bodies {
		res := httptest.NewRecorder()
		w.handler.ServeHTTP(res, httptest.NewRequest(http.MethodPost, "/", bytes.NewReader(body)))
		require.Less(w.tb, res.Code, 300, res.Body)
	}
}

func (w *writePath) hitRatio() float64 { return float64(w.byRef) / float64(w.samples) }

// scrapeBodies returns remote-write requests for n series with the labels of a Kubernetes container.
func scrapeBodies(tb testing.TB, n int) (bodies [][]byte) {
	now := time.Now().UnixMilli()
	for from := 0; from < n; from += perBatch {
		var req prompb.WriteRequest
		for i := from; i < from+perBatch; i++ {
			pod := i / 40
			req.Timeseries = append(req.Timeseries, prompb.TimeSeries{
				Labels: []prompb.Label{
					{Name: "__name__", Value: fmt.Sprintf("container_metric_%d_total", i%40)},
					{Name: "cluster", Value: "prod-eu-1"},
					{Name: "container", Value: "app"},
					{Name: "id", Value: fmt.Sprintf("/kubepods/burstable/pod%08x/%016x", pod*7919, pod*104729)},
					{Name: "image", Value: "registry.example.com/team/app:v1.2.3"},
					{Name: "job", Value: "kubelet"},
					{Name: "pod", Value: fmt.Sprintf("app-%d", pod)},
				},
				Samples: []prompb.Sample{{Value: float64(i) * 1.37, Timestamp: now}},
			})
		}
		body, err := req.Marshal()
		require.NoError(tb, err)
		bodies = append(bodies, bytes.Clone(snappy.Encode(nil, body)))
	}
	return bodies
}

func liveHeap() float64 {
	runtime.GC()
	runtime.GC() // The second collection empties the pools.
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// BenchmarkSeriesCache measures the write path from the HTTP body to three decoded subrequests. One
// operation is one scrape of all series.
func BenchmarkSeriesCache(b *testing.B) {
	const ample = 1 << 30
	all := scrapeBodies(b, 1_500_000)
	run := func(b *testing.B, w *writePath, series int) {
		bodies := all[:series/perBatch]
		before := liveHeap()
		w.scrape(bodies)
		held := liveHeap() - before
		w.scrape(bodies)
		begin := cputime.Used()
		for b.Loop() {
			w.scrape(bodies)
		}
		b.ReportMetric(float64((cputime.Used()-begin).Nanoseconds())/float64(b.N*series), "cpu-ns/sample")
		b.ReportMetric(held/float64(series), "heap-B/series")
		b.ReportMetric(100*w.hitRatio(), "hit-%")
		b.ReportMetric(float64(w.wireBytes)/float64(w.samples), "wire-B/replica")
	}
	// At 800,000 series the distributor's hash table has just doubled, which is the worst case for memory.
	for _, series := range []int{400_000, 800_000, 1_500_000} {
		b.Run(fmt.Sprint("series=", series), func(b *testing.B) { run(b, newWritePath(b, ample), series) })
	}
	b.Run("series=400000/zone-down", func(b *testing.B) {
		w := newWritePath(b, ample)
		w.kill(w.cluster.peers["ing-c-0"])
		run(b, w, 400_000)
	})
	b.Run("series=800000/room-for-half", func(b *testing.B) {
		half := newWritePath(b, ample)
		half.scrape(all[:400_000/perBatch])
		run(b, newWritePath(b, half.replicator.budget.Used()), 800_000)
	})
}

package selfmonitoring

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"io"
	"log/slog"
	"math"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/textparse"
	"github.com/prometheus/prometheus/model/value"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// store is a fake Pusher that records samples by series labels.
type store struct {
	byRef    []string
	samples  map[string][]ingesterapi.Float
	metadata map[string]ingesterapi.Metadata
	full     atomic.Bool
}

func (s *store) Push(_ context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	if id != Tenant {
		return errors.New("another tenant: " + id)
	}
	if s.full.Load() {
		return errors.New("no room")
	}
	r.TSDBEpoch, r.Floats = 1, len(b.Floats)
	for i, series := range b.Series {
		ref := series.Ref
		if ref == 0 {
			s.byRef = append(s.byRef, series.Labels.String())
			ref = uint64(len(s.byRef))
		}
		r.Refs = append(r.Refs, ref)
		from, _, _ := b.Start(i)
		s.samples[s.byRef[ref-1]] = append(s.samples[s.byRef[ref-1]], b.Floats[from:series.FloatsEnd]...)
	}
	for _, m := range b.Metadata {
		s.metadata[m.Family] = m
	}
	return nil
}

// newTest returns a fake store and an unstarted service that writes the metrics from gatherer to
// it.
func newTest(
	t *testing.T, gatherer prometheus.Gatherer, log io.Writer, reg prometheus.Registerer,
) (*store, *service.Service) {
	t.Helper()
	var cfg tenant.LimitsConfig
	cfg.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
	limits, err := tenant.NewLiveLimits(cfg, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	s := &store{samples: map[string][]ingesterapi.Float{}, metadata: map[string]ingesterapi.Metadata{}}
	memory := inflight.New(inflight.Config{MaxBytes: 1 << 30, MaxRequests: 2}, tenant.ClientKey,
		slog.New(slog.DiscardHandler), nil)
	d, err := distributor.New(distributor.Config{SeriesCacheBytes: 1 << 20}, distributor.Options{}, s, limits, memory,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	return s, New(gatherer, d, func() string { return "node:9009" }, slog.New(slog.NewTextHandler(log, nil)), reg)
}

// The written series must equal the series that Prometheus' text parser produces from the same
// metrics.
func TestSeriesMatchPrometheusScrape(t *testing.T) {
	reg := prometheus.NewRegistry()
	reg.MustRegister(collectors.NewGoCollector())
	requests := prometheus.NewCounterVec(prometheus.CounterOpts{Name: "requests_total", Help: "Requests."},
		[]string{"path", "a"})
	requests.WithLabelValues("/\"\n\\ä", "").Add(1e9)
	requests.WithLabelValues("", "b").Inc()
	latency := prometheus.NewHistogramVec(prometheus.HistogramOpts{
		Name: "latency", Buckets: []float64{-1, 0, .1, 1, 1e7},
	}, []string{"z"})
	latency.WithLabelValues("z").Observe(.5)
	all := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "with_infinity", Buckets: []float64{1, math.Inf(1)}})
	size := prometheus.NewSummary(prometheus.SummaryOpts{Name: "size", Objectives: map[float64]float64{.5: .1, 1: 0}})
	size.Observe(3)
	untyped := prometheus.NewUntypedFunc(prometheus.UntypedOpts{Name: "untyped"},
		func() float64 { return math.Inf(-1) })
	reg.MustRegister(requests, latency, all, size, untyped)
	families, err := reg.Gather()
	require.NoError(t, err)

	var text bytes.Buffer
	for _, f := range families {
		_, err := expfmt.MetricFamilyToText(&text, f)
		require.NoError(t, err)
	}
	want, types := map[string]float64{}, map[string]string{}
	for p := textparse.NewPromParser(text.Bytes(), labels.NewSymbolTable(), false); ; {
		entry, err := p.Next()
		if errors.Is(err, io.EOF) {
			break
		}
		require.NoError(t, err)
		switch entry {
		case textparse.EntrySeries:
			var lset labels.Labels
			p.Labels(&lset)
			_, _, v := p.Series()
			want[labels.NewBuilder(lset).Set("job", "duramen").Set("instance", "node:9009").Labels().String()] = v
		case textparse.EntryType:
			name, typ := p.Type()
			types[string(name)] = string(typ)
		}
	}
	require.Contains(t, want, `{__name__="latency_bucket", instance="node:9009", job="duramen", le="1.0", z="z"}`)

	var s *store
	faketime.Test(t, func(t *testing.T) {
		var own *service.Service
		s, own = newTest(t, prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return families, nil }),
			t.Output(), nil)
		require.NoError(t, own.Start(t.Context()))
		synctest.Wait()
		require.NoError(t, own.Stop())
	})
	got := map[string]float64{}
	for series, samples := range s.samples {
		require.Len(t, samples, 2, series)
		require.True(t, value.IsStaleNaN(samples[1].V), "the series must end with a staleness marker")
		got[series] = samples[0].V
	}
	report := func(name string) string { return `{__name__="` + name + `", instance="node:9009", job="duramen"}` }
	require.InDelta(t, 1, got[report("up")], 0)
	require.InDelta(t, len(want), got[report("scrape_samples_scraped")], 0)
	require.Contains(t, got, report("scrape_duration_seconds"))
	for _, name := range []string{"up", "scrape_samples_scraped", "scrape_duration_seconds"} {
		delete(got, report(name))
		require.Equal(t, "gauge", s.metadata[name].Type)
		delete(s.metadata, name)
	}
	require.Equal(t, want, got)
	require.Equal(t, ingesterapi.Metadata{Family: "requests_total", Type: "counter", Help: "Requests."},
		s.metadata["requests_total"])
	for name, typ := range types {
		require.Equal(t, typ, s.metadata[name].Type, name)
	}
	require.Len(t, s.metadata, len(types))
}

// The service scrapes at startup and then every 15 seconds. A series that disappears becomes stale
// at the next scrape, and all other series become stale at shutdown. Every failure is counted, only
// the first is logged, and later scrapes are not affected.
func TestScrapeTimestampsAndStaleness(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		reg, own := prometheus.NewRegistry(), prometheus.NewRegistry()
		vec := prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "g"}, []string{"l"})
		reg.MustRegister(vec)
		vec.WithLabelValues("stays").Set(1)
		vec.WithLabelValues("goes").Set(2)
		var log strings.Builder
		s, service := newTest(t, reg, &log, own)
		begin := time.Now() // The fake clock of synctest starts at midnight.
		time.Sleep(4 * time.Second)
		require.NoError(t, service.Start(t.Context()))
		time.Sleep(12 * time.Second) // at 16
		vec.DeleteLabelValues("goes")
		time.Sleep(15 * time.Second) // at 31
		s.full.Store(true)
		time.Sleep(30 * time.Second) // at 61
		s.full.Store(false)
		time.Sleep(15 * time.Second) // at 76
		require.NoError(t, service.Stop())

		seconds := func(l string) (at []float64) {
			for _, x := range s.samples[`{__name__="g", instance="node:9009", job="duramen", l="`+l+`"}`] {
				second := time.UnixMilli(x.T).Sub(begin).Seconds()
				if value.IsStaleNaN(x.V) {
					second = -second
				}
				at = append(at, second)
			}
			return at
		}
		require.Equal(t, []float64{4, 15, 30, 75, -76}, seconds("stays"))
		require.Equal(t, []float64{4, 15, -30}, seconds("goes"))
		require.Equal(t, 1, strings.Count(log.String(), "no room"), log.String())
		require.Contains(t, log.String(), "writes recovered")
		families, err := own.Gather()
		require.NoError(t, err)
		require.InDelta(t, 2, families[0].GetMetric()[0].GetCounter().GetValue(), 0)
	})
}

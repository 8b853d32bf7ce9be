package loadverify

import (
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"testing"
	"time"

	"github.com/grafana/regexp"
	"github.com/prometheus/common/route"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const scrapes = 30

func newPlan(t testing.TB, change func(*loadplan.Config)) *loadplan.Plan {
	t.Helper()
	cfg := loadplan.Config{
		Seed: 7, Tenants: []string{"a", "b"}, Series: 100, Start: 1_790_000_000_000, Interval: 15 * time.Second,
		Scrapes: scrapes, Histograms: true, PerRequest: 50, Protocols: []writeclient.Version{writeclient.V1},
	}
	if change != nil {
		change(&cfg)
	}
	p, err := loadplan.New(cfg)
	require.NoError(t, err)
	return p
}

// storedSeries holds the samples of one series on the test server.
type storedSeries struct {
	lset    labels.Labels
	samples map[int64]seriesgen.Sample
}

// content holds the data of the test server, by tenant and label set.
type content map[string]map[string]*storedSeries

func (c content) put(tenant string, lset labels.Labels, s seriesgen.Sample) {
	if c[tenant] == nil {
		c[tenant] = map[string]*storedSeries{}
	}
	of := c[tenant][lset.String()]
	if of == nil {
		of = &storedSeries{lset, map[int64]seriesgen.Sample{}}
		c[tenant][lset.String()] = of
	}
	of.samples[s.T] = s
}

// series returns the stored series with the given tenant and series index.
func (c content) series(p *loadplan.Plan, tenant, series int) *storedSeries {
	return c[p.Tenants()[tenant]][p.Generator(tenant).Labels(series).String()]
}

// fullContent returns the data of a server that has stored every sample of p.
func fullContent(p *loadplan.Plan) content {
	c := content{}
	for tenant, name := range p.Tenants() {
		for series := range p.Pods() * seriesgen.SeriesPerPod {
			from, to := p.Alive(series / seriesgen.SeriesPerPod)
			for scrape := from; scrape < to; scrape++ {
				c.put(name, p.Generator(tenant).Labels(series), p.Generator(tenant).Expected(series, scrape))
			}
		}
	}
	return c
}

// serve loads c into one TSDB per tenant and serves it with the Prometheus API. The optional
// middleware can modify responses.
func serve(t testing.TB, c content, middleware func(http.Handler) http.Handler) *Server {
	t.Helper()
	apis := map[string]http.Handler{}
	for tenant, series := range c {
		apis[tenant] = api(t, tenant, series)
	}
	return serveAPIs(t, apis, middleware)
}

func serveAPIs(t testing.TB, apis map[string]http.Handler, middleware func(http.Handler) http.Handler) *Server {
	t.Helper()
	var handler http.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		api, ok := apis[r.Header.Get("X-Scope-OrgID")]
		if !ok {
			http.Error(w, "no such tenant", http.StatusNotFound)
			return
		}
		api.ServeHTTP(w, r)
	})
	if middleware != nil {
		handler = middleware(handler)
	}
	server := httptest.NewServer(handler)
	t.Cleanup(server.Close)
	s := NewServer(server.URL + "/prometheus")
	t.Cleanup(s.Close)
	return s
}

// dbs holds the storage behind each tenant's API. Consecutive tests reuse the entries.
var dbs = map[string]*swappableDB{}

// swappableDB lets tests replace the TSDB behind a Prometheus API, because building the API takes
// longer than a test.
type swappableDB struct {
	storage.SampleAndChunkQueryable
	api http.Handler
}

// api returns the tenant's API handler, backed by a new TSDB with the given series. The next call
// for the same tenant replaces that TSDB.
func api(t testing.TB, tenant string, series map[string]*storedSeries) http.Handler {
	t.Helper()
	s := dbs[tenant]
	if s == nil {
		s = &swappableDB{}
		s.api = newAPI(s)
		dbs[tenant] = s
	}
	s.SampleAndChunkQueryable = newDB(t, series)
	return s.api
}

func newDB(t testing.TB, series map[string]*storedSeries) *tsdb.DB {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	options := tsdb.DefaultOptions()
	options.OutOfOrderTimeWindow, options.OutOfOrderCapMax = (24 * time.Hour).Milliseconds(), 30
	db, err := tsdb.Open(t.TempDir(), log, nil, options, nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	for _, key := range slices.Sorted(maps.Keys(series)) {
		of := series[key]
		app := db.Appender(t.Context())
		for _, at := range slices.Sorted(maps.Keys(of.samples)) {
			s := of.samples[at]
			if s.H != nil || s.FH != nil {
				_, err = app.AppendHistogram(0, of.lset, s.T, copyOf(s.H), copyOfFloat(s.FH))
			} else {
				_, err = app.Append(0, of.lset, s.T, s.V)
			}
			require.NoError(t, err)
		}
		require.NoError(t, app.Commit())
	}
	return db
}

func newAPI(db storage.SampleAndChunkQueryable) http.Handler {
	log := slog.New(slog.DiscardHandler)
	p := parser.NewParser(parser.Options{})
	engine := promql.NewEngine(promql.EngineOpts{Logger: log, MaxSamples: 1_000_000, Timeout: time.Minute, Parser: p})
	router := route.New().WithPrefix("/prometheus/api/v1")
	v1.NewAPI(
		engine, db, nil, nil, nil, nil, nil, nil, func() config.Config { return config.Config{} }, nil,
		v1.GlobalURLOptions{}, func(f http.HandlerFunc) http.HandlerFunc { return f }, nil, "", false,
		false, 0, log, nil,
		0, 10, 4096, false, regexp.MustCompile("^(?:.*)$"), nil, &v1.PrometheusVersion{},
		nil, nil, nil, nil, nil, false, nil, false, false, false, false, 5*time.Minute, false, false, nil, nil,
		v1.OpenAPIOptions{IncludePaths: []string{"/query"}}, p,
	).Register(router)
	return router
}

func copyOf(h *histogram.Histogram) *histogram.Histogram {
	if h == nil {
		return nil
	}
	return h.Copy()
}

func copyOfFloat(h *histogram.FloatHistogram) *histogram.FloatHistogram {
	if h == nil {
		return nil
	}
	return h.Copy()
}

// verify verifies a run with both read methods.
func verify(t *testing.T, p *loadplan.Plan, outcomes Outcomes, s *Server) (*Report, error) {
	t.Helper()
	v, err := New(Config{Methods: []string{Query, RemoteRead}, Connections: 2, PerQuery: 1500, Margin: time.Hour}, p,
		outcomes, s)
	require.NoError(t, err)
	return v.Run(t.Context())
}

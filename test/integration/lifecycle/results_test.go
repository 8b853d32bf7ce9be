package lifecycle

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
	"github.com/duramendb/duramen/test/testseed"
)

// cacheEnv simulates a separate querier process with a results cache, which survives restarts of
// the node. It also runs a compactor.
type cacheEnv struct {
	tenant.LimitsSource

	w            *testEnv
	owner        *manifest.Owner
	api          http.Handler
	referenceAPI http.Handler // API of a second querier over the same data that uses only the Prometheus engine.
	reg          *prometheus.Registry
	compactor    *compactor.Compactor
	retention    time.Duration
	rules        *tenant.RetentionRules
	rollups      time.Duration // The rollup interval, or 0.
	packAfter    time.Duration
	unpack       bool
	deletions    []uint64
	pushes       bool // If true, samples are pushed just before and after the ingester's querier is opened.
}

// ChunkQuerier implements tiered.Recent by delegating to the ingester of the current node.
func (d *cacheEnv) ChunkQuerier(ctx context.Context, id string, v ingesterapi.PinnedManifest, mint, maxt int64) (
	storage.ChunkQuerier, ingesterapi.Coverage, error,
) {
	if d.pushes {
		d.w.pushNew() // Push only new samples, because out-of-order samples may block on an open querier.
		defer d.w.pushNew()
	}
	return d.w.node.ingester.ChunkQuerier(ctx, id, v, mint, maxt)
}

// nodeStore reads blocks through the block reader of the current node.
type nodeStore struct{ w *testEnv }

func (s nodeStore) ChunkQuerier(
	id string, blocks []manifest.Block, hidden *tombstone.Set, mint, maxt int64,
) (storage.ChunkQuerier, error) {
	return s.w.node.store.Reader.ChunkQuerier(id, blocks, hidden, mint, maxt)
}

func (d *cacheEnv) For(id string) *tenant.Limits {
	l := *d.LimitsSource.For(id)
	l.RetentionPeriod, l.RetentionRules, l.RetentionGracePeriod = d.retention, d.rules, time.Hour
	l.PackBlocksAfter, l.UnpackBlocks, l.RollupInterval = d.packAfter, d.unpack, d.rollups
	return &l
}

func (d *cacheEnv) Owner(string) (string, bool) { return "", true }
func (d *cacheEnv) ShippedUpTo() int64          { return d.w.nowMs() }
func (d *cacheEnv) Replicas() int               { return 1 }

// newCacheEnv returns a new cacheEnv. shardSeries and rewriteDelay are the compactor's settings of these names.
func newCacheEnv(t *testing.T, w *testEnv, shardSeries int, rewriteDelay time.Duration) *cacheEnv {
	log := slog.New(slog.DiscardHandler)
	d := &cacheEnv{
		LimitsSource: tenant.StaticLimits(tenant.DefaultValues()),
		w:            w,
		owner:        manifest.NewOwner(w.store.bucket, w.clock.now, log, nil),
		reg:          prometheus.NewRegistry(),
	}
	var cfg querier.Config
	setDefaults(&cfg)
	var opts querier.Options
	opts.ResultCacheBytes = 64 << 20
	api := func(reg prometheus.Registerer) http.Handler {
		q, err := querier.New(cfg, opts, d, w.node.ingester, nodeStore{w}, d.owner, d, w.clock.now, log, reg)
		require.NoError(t, err)
		return q.Handler("")
	}
	d.api = api(d.reg)
	cfg.EnableArrayEvaluation = false
	d.referenceAPI = api(nil)
	var err error
	d.compactor, err = compactor.New(compactor.Config{
		Concurrency:   2,
		MaxIndexBytes: plan.DefaultMaxIndexBytes,
		ShardSeries:   shardSeries,
	}, compactor.Options{
		Dir:          t.TempDir(),
		Writer:       manifest.CompactorWriter + "life",
		RewriteDelay: rewriteDelay,
	}, w.store.bucket, d.owner, d, d, w.clock.now, log, nil)
	require.NoError(t, err)
	s := d.compactor.Service()
	require.NoError(t, s.Start(context.Background()))
	t.Cleanup(func() { require.NoError(t, s.Stop()) })
	return d
}

var rangeQueries = []string{
	`life`, `sum(life)`, `life offset 1h`, `life offset -10m`, `count(life) by (series)`, `life > 5e6`,
	`absent(life{series="1"})`,
	`sum(rate(life[10m]))`, `avg by (series) (rate(life[5m]))`, `max_over_time(life[1h])`, `stddev(deriv(life[20m]))`,
	`topk(2, life)`, `quantile(0.4, life)`, `max_over_time(sum(life)[30m:5m])`, `sum(sum by (series) (rate(life[7m])))`,
	`sum(rate(life[1h]) / 7) / count(life)`, `timestamp(life)`, `label_replace(life, "n", "$1", "series", "(.)")`,
	`histogram_quantile(0.4, sum by (le) (label_replace(label_replace(life, "le", "$1", "series", "(.)"), "le", ` +
		`"+Inf", "series", "2")))`,
	`life @ end()`, `rate({series=~"1|2"}[10m])`, `buckets`, `sum(rate(buckets[10m]))`,
	`histogram_quantile(0.7, rate(buckets[20m]))`,
	quantileOf("life"), quantileOf("round(life, 1.6e7)"),
}

// quantileOf returns a histogram_quantile query that treats the given series as classic histogram
// buckets. With the series "life", the buckets need a monotonicity fix at most steps. With the
// rounded series, they need it at only a few steps.
func quantileOf(series string) string {
	return `histogram_quantile(0.4, max by (le) (label_replace(label_replace(` + series +
		`, "le", "$1", "series", "(.)"), "le", "+Inf", "series", "2")))`
}

// check runs random range queries. The result with the cache enabled must equal both the uncached
// result and the result of the plain Prometheus engine.
func (d *cacheEnv) check() {
	// Refresh first, so that all compared queries see the same manifest version.
	_, err := d.owner.Refresh(context.Background(), tenantID)
	require.NoError(d.w.t, err)
	for range 4 {
		step := []time.Duration{time.Minute, 5 * time.Minute, 13 * time.Minute}[d.w.rnd.IntN(3)]
		end, count := d.w.clock.now().Truncate(step), time.Duration(300+600*d.w.rnd.IntN(2))
		form := url.Values{
			"query": {rangeQueries[d.w.rnd.IntN(len(rangeQueries))]}, "step": {step.String()},
			"start": {end.Add(-count * step).Format(time.RFC3339)}, "end": {end.Format(time.RFC3339)},
		}
		if d.w.rnd.IntN(4) == 0 {
			d.pushes = true
			get(d.api, form, "")
			d.pushes = false
		}
		cached, computed := get(d.api, form, ""), get(d.api, form, "no-store")
		require.Equal(d.w.t, computed, cached, "%v", form)
		require.Equal(d.w.t, querytest.WithoutSampleCount(get(d.referenceAPI, form, "no-store")),
			querytest.WithoutSampleCount(computed), "without leaf evaluation: %v", form)
	}
}

// get runs a query and returns the status code and the body. It runs an instant query if form has no step.
func get(api http.Handler, form url.Values, control string) string {
	path := "/api/v1/query?"
	if form.Has("step") {
		path = "/api/v1/query_range?"
	}
	r := httptest.NewRequestWithContext(tenant.WithID(context.Background(), tenantID), http.MethodGet,
		path+form.Encode(), nil)
	r.Header.Set("Cache-Control", control)
	w := httptest.NewRecorder()
	api.ServeHTTP(w, r)
	return fmt.Sprint(w.Code, " ", w.Body)
}

// pushHistograms writes native histogram samples, some of them out of order.
func (d *cacheEnv) pushHistograms() {
	var (
		b ingesterapi.Batch
		r ingesterapi.PushResult
	)
	at := d.w.nowMs() - d.w.rnd.Int64N(3)*d.w.rnd.Int64N(time.Hour.Milliseconds())
	for i := range int64(1 + d.w.rnd.IntN(20)) {
		t := at - (20-i)*15_000
		b.Histograms = append(b.Histograms,
			ingesterapi.Histogram{T: t, H: tsdbutil.GenerateTestHistogram(t / 10_000 % 1000)})
	}
	b.Series = []ingesterapi.Series{
		{Labels: labels.FromStrings("__name__", "buckets"), HistogramsEnd: len(b.Histograms)},
	}
	require.NoError(d.w.t, d.w.send(&b, &r))
	d.w.logStep("push %d histograms", r.Histograms)
}

// deleteSeries either creates a random deletion request or cancels the most recent request.
func (d *cacheEnv) deleteSeries() {
	ctx, now := context.Background(), d.w.nowMs()
	if n := len(d.deletions); n > 0 && d.w.rnd.IntN(2) == 0 {
		err := d.owner.CancelDeletion(ctx, tenantID, d.deletions[n-1])
		// Canceling fails if the deletion has already been applied.
		d.w.logStep("cancel deletion %d: %v", d.deletions[n-1], err)
		d.deletions = d.deletions[:n-1]
		return
	}
	from := now - d.w.rnd.Int64N(24*time.Hour.Milliseconds())
	deleted, err := d.owner.Delete(ctx, tenantID, manifest.Deletion{
		Selectors: []string{fmt.Sprintf("{series=%q}", fmt.Sprint(d.w.rnd.IntN(seriesCount)))}, CreatedAt: now,
		MinTime: from, MaxTime: min(now, from+d.w.rnd.Int64N(6*time.Hour.Milliseconds())), Urgent: d.w.rnd.IntN(2) == 0,
	})
	require.NoError(d.w.t, err)
	d.w.logStep("delete %v", deleted)
	d.deletions = append(d.deletions, deleted.ID)
}

// compact uploads all samples and runs the compactor once.
func (d *cacheEnv) compact() {
	d.w.flush(true)
	status, err := d.compactor.Run(context.Background(), tenantID, true)
	d.w.logStep("compact: %v %v", status, err)
}

func (d *cacheEnv) changeRetention() {
	d.retention = []time.Duration{0, 20 * time.Hour, 36 * time.Hour}[d.w.rnd.IntN(3)]
	list := fmt.Sprintf(`[{match: '{series="%d"}', keep: %dh}]`, d.w.rnd.IntN(seriesCount), 1+d.w.rnd.IntN(18))
	var err error
	d.rules, err = tenant.RetentionList(list).Parse(d.retention)
	require.NoError(d.w.t, err)
	d.w.logStep("retention %s, %s", d.retention, list)
}

// counters returns the values of a counter of the querier, by the value of its first label.
func (d *cacheEnv) counters(name string) map[string]float64 {
	found, err := d.reg.Gather()
	require.NoError(d.w.t, err)
	values := map[string]float64{}
	for _, f := range found {
		if f.GetName() == name {
			for _, m := range f.GetMetric() {
				values[m.GetLabel()[0].GetValue()] = m.GetCounter().GetValue()
			}
		}
	}
	return values
}

// TestResultsCacheConsistency performs random steps. After each step, range queries must return the
// same results with the results cache, without it, and with the plain Prometheus engine.
func TestResultsCacheConsistency(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	for seed := range testseed.Range(t, 3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			w := newTestEnv(t, 2000+seed, newMemoryStore(t, seed))
			d := newCacheEnv(t, w, 0, 0)
			if seed%2 == 1 {
				d.rollups, d.packAfter = time.Hour, time.Hour
			}
			steps := []step{
				{30, (*testEnv).pushNew},
				{10, (*testEnv).pushLate},
				{10, func(*testEnv) { d.pushHistograms() }},
				{4, func(w *testEnv) { w.flush(w.rnd.IntN(2) == 0) }},
				{30, func(w *testEnv) { w.advance(time.Duration(1+w.rnd.IntN(20)) * time.Minute) }},
				{3, func(w *testEnv) { w.advance(time.Duration(1+w.rnd.IntN(4)) * time.Hour) }},
				{1, func(w *testEnv) { w.advance(-time.Duration(1+w.rnd.IntN(90)) * time.Minute) }},
				{2, (*testEnv).deleteLocally},
				{2, (*testEnv).restart},
				{1, (*testEnv).crash},
				{5, func(*testEnv) { d.deleteSeries() }},
				{3, func(*testEnv) { d.compact() }},
				{3, func(*testEnv) { d.changeRetention() }},
			}
			for range testseed.Rounds(60) {
				w.randomStepFrom(steps)
				d.check()
			}
			from := d.counters("duramen_querier_range_steps_total")
			t.Log(from)
			require.Greater(t, from["cache"], from["engine"]/4,
				"the cache must serve enough steps for the test to be meaningful")
		})
	}
}

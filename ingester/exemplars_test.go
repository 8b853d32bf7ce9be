package ingester

import (
	"context"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	dto "github.com/prometheus/client_model/go"
	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/head/tsdbmetrics"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// exemplars adds an entry with exemplars at the given timestamps and no samples, as remote-write
// clients send it. Each exemplar has a distinct label.
func (b *batch) exemplars(s ingesterapi.Series, ts ...int64) *batch {
	for _, t := range ts {
		b.Exemplars = append(b.Exemplars, exemplarAt(t))
	}
	return b.end(s)
}

func exemplarAt(t int64) ingesterapi.Exemplar {
	return ingesterapi.Exemplar{
		T: t, V: float64(t), Labels: labels.FromStrings("trace_id", time.UnixMilli(t).UTC().String()),
	}
}

func byLabels(lset labels.Labels) ingesterapi.Series { return ingesterapi.Series{Labels: lset} }

// readExemplars returns the timestamps of all exemplars of tenant "a", by series.
func (f *fixture) readExemplars() map[string][]int64 {
	f.t.Helper()
	found, err := f.Exemplars(context.Background(), "a", math.MinInt64, math.MaxInt64, nil)
	require.NoError(f.t, err)
	out := map[string][]int64{}
	for _, s := range found {
		for _, e := range s.Exemplars {
			out[s.SeriesLabels.String()] = append(out[s.SeriesLabels.String()], e.Ts)
		}
	}
	return out
}

func (f *fixture) dropped(reason string) float64 {
	return testutil.ToFloat64(f.metrics.exemplarsDropped.WithLabelValues(reason))
}

func TestExemplarsWithoutSamples(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	r := f.push(new(batch).floats(named("x"), 1, t0).exemplars(byLabels(named("x")), t0).
		exemplars(byLabels(named("unknown")), t0, t0+1))
	require.Equal(t, 1, r.Exemplars, "an exemplar may refer to a series that the same batch creates")
	require.Equal(t, 2.0, f.dropped(dropUnknownSeries))
	require.Zero(t, r.Refs[2], "an exemplar must not create a series")
	require.Len(t, f.read(), 1)

	b := new(batch).exemplars(ingesterapi.Series{Ref: r.Refs[0]}, t0+1)
	b.TSDBEpoch = r.TSDBEpoch
	r = f.push(b)
	require.Equal(t, 1, r.Exemplars, "an exemplar may use a reference in a batch without samples")
	require.Equal(t, 1, f.push(new(batch).exemplars(byLabels(named("x")), t0+2)).Exemplars)
	require.Equal(t, map[string][]int64{`{__name__="x"}`: {t0, t0 + 1, t0 + 2}}, f.readExemplars())
	require.Equal(t, 3.0, testutil.ToFloat64(f.metrics.exemplars))
}

// TestExemplarsBeforeAnySample checks that a dropped exemplar does not initialize the time range of
// an empty head.
func TestExemplarsBeforeAnySample(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	require.Zero(t, f.push(new(batch).exemplars(byLabels(named("x")), 1000)).Exemplars)
	require.Equal(t, 1.0, f.dropped(dropUnknownSeries))
	f.push(new(batch).floats(named("x"), 1, t0))
	require.Equal(t, t0, f.openInstance().db.Head().MinTime())
	require.False(t, f.openInstance().compactor.headFull())
}

// TestDuplicateExemplars checks that resent exemplars count as written, and are stored only once.
func TestDuplicateExemplars(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	b := new(batch).floats(named("x"), 1, t0).exemplars(byLabels(named("x")), t0, t0+1, t0+2)
	for range 3 {
		require.Equal(t, 3, f.push(b).Exemplars)
	}
	require.Equal(t, map[string][]int64{`{__name__="x"}`: {t0, t0 + 1, t0 + 2}}, f.readExemplars())
	f.restart()
	require.Equal(t, 3, f.push(b).Exemplars)
	require.Len(t, f.readExemplars()[`{__name__="x"}`], 3)
}

// TestExemplarsOutOfOrder checks that an older exemplar is accepted only within the tenant's
// out-of-order window.
func TestExemplarsOutOfOrder(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	window := (3 * time.Hour).Milliseconds()
	f.push(new(batch).floats(named("x"), 1, t0).exemplars(byLabels(named("x")), t0))
	require.Equal(t, 1, f.push(new(batch).exemplars(byLabels(named("x")), t0-window+1)).Exemplars)
	require.Zero(t, f.push(new(batch).exemplars(byLabels(named("x")), t0-window)).Exemplars)
	require.Equal(t, 1.0, f.dropped(dropOutOfOrder))

	// The first exemplar of this batch makes the second one too old, which only Commit detects.
	require.Equal(t, 1, f.push(new(batch).exemplars(byLabels(named("x")), t0+window, t0-1)).Exemplars)
	require.Equal(t, 2.0, f.dropped(dropOutOfOrder))
	require.Equal(t, map[string][]int64{`{__name__="x"}`: {t0 - window + 1, t0, t0 + window}}, f.readExemplars())
}

// TestExemplarsAreIndependentOfSamples checks that rejecting a sample does not drop the exemplar in
// the same entry, and vice versa.
func TestExemplarsAreIndependentOfSamples(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0))
	f.limits.change(func(l *tenant.Limits) { l.MaxGlobalSeriesPerUser = 1 })
	b := &batch{}
	b.Exemplars = append(b.Exemplars, exemplarAt(t0))
	b.floats(named("x"), 2, t0) // This conflicts with the stored value.
	b.Exemplars = append(b.Exemplars, exemplarAt(t0))
	b.floats(named("over the limit"), 1, t0)
	r := f.push(b)
	require.Len(t, r.Rejected, 2)
	require.Equal(t, 1, r.Exemplars)
	require.Equal(t, 1.0, f.dropped(dropUnknownSeries))

	b = &batch{}
	b.Exemplars = append(b.Exemplars,
		ingesterapi.Exemplar{T: t0, Labels: labels.FromStrings("trace_id", strings.Repeat("x", 300))})
	r = f.push(b.floats(named("x"), 1, t0+1))
	require.Equal(t, 1, r.Floats, "an invalid exemplar must not cause a sample to be rejected")
	require.Zero(t, r.Exemplars)
	require.Equal(t, 1.0, f.dropped(dropInvalid))
}

// TestExemplarsWithUnknownReferenceAreStale checks that an entry with only exemplars and an unknown
// reference is reported as stale, like an entry with samples.
func TestExemplarsWithUnknownReferenceAreStale(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	r := f.push(new(batch).floats(named("x"), 1, t0).exemplars(byLabels(named("x")), t0))
	for name, b := range map[string]*batch{
		"earlier epoch":  new(batch).floats(named("x"), 1, t0+1).exemplars(ingesterapi.Series{Ref: r.Refs[0]}, t0+1),
		"unknown series": new(batch).floats(named("x"), 1, t0+1).exemplars(ingesterapi.Series{Ref: 12345}, t0+1),
	} {
		b.TSDBEpoch = r.TSDBEpoch + 1
		if name == "unknown series" {
			b.TSDBEpoch = r.TSDBEpoch
		}
		r := f.push(b)
		require.Equal(t, []int{1}, r.Stale, name)
		require.Zero(t, r.Refs[1], name)
		require.Zero(t, r.Exemplars, name)
	}
	require.Zero(t, f.dropped(dropUnknownSeries))
}

// TestExemplarsSurviveRestart checks that the WAL replay restores exemplars up to the tenant's
// limit, and that a tenant without exemplars allocates no exemplar storage.
func TestExemplarsSurviveRestart(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0))
	f.restart()
	inst := f.openInstance()
	capacity, err := tsdbmetrics.Find(inst.appender.counters.Registry, prometheus.NewGauge(prometheus.GaugeOpts{
		Name: "prometheus_tsdb_exemplar_max_exemplars",
		Help: "Total number of exemplars the exemplar storage can store, resizeable.",
	}))
	require.NoError(t, err)
	var m dto.Metric
	require.NoError(t, capacity.Write(&m))
	require.Zero(t, m.GetGauge().GetValue(), "a tenant without exemplars must have no exemplar storage")
	f.push(new(batch).exemplars(byLabels(named("x")), t0, t0+1, t0+2))
	require.Equal(t, 3, inst.appender.exemplars.capacity)
	f.restart()
	require.Equal(t, map[string][]int64{`{__name__="x"}`: {t0, t0 + 1, t0 + 2}}, f.readExemplars())
	require.Equal(t, 3, f.openInstance().appender.exemplars.capacity)

	f.limits.change(func(l *tenant.Limits) { l.MaxExemplarsPerUser = 2 })
	f.restart()
	require.Equal(t, map[string][]int64{`{__name__="x"}`: {t0 + 1, t0 + 2}}, f.readExemplars())
	require.Equal(t, 1, f.push(new(batch).exemplars(byLabels(named("x")), t0+3)).Exemplars)
	require.Equal(t, map[string][]int64{`{__name__="x"}`: {t0 + 2, t0 + 3}}, f.readExemplars())

	f.limits.change(func(l *tenant.Limits) { l.MaxExemplarsPerUser = 0 })
	require.Zero(t, f.push(new(batch).exemplars(byLabels(named("x")), t0+4)).Exemplars)
	require.Equal(t, 1.0, f.dropped(dropDisabled))
	require.Empty(t, f.readExemplars())
}

func TestExemplarsSelect(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0).floats(named("y"), 1, t0).floats(named("z"), 1, t0).
		exemplars(byLabels(named("z")), t0, t0+1).exemplars(byLabels(named("x")), t0,
		t0+1).exemplars(byLabels(named("y")), t0))
	matchName := func(name string) []*labels.Matcher {
		return []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, "__name__", name)}
	}
	got, err := f.Exemplars(t.Context(), "a", t0+1, t0+1, matchName("x"), matchName("y"), matchName("z"))
	require.NoError(t, err)
	want := exemplar.Exemplar{Labels: exemplarAt(t0 + 1).Labels, Value: float64(t0 + 1), Ts: t0 + 1, HasTs: true}
	require.Equal(t, []exemplar.QueryResult{
		{SeriesLabels: named("x"), Exemplars: []exemplar.Exemplar{want}},
		{SeriesLabels: named("z"), Exemplars: []exemplar.Exemplar{want}},
	}, got)

	got, err = f.Exemplars(t.Context(), "unknown", math.MinInt64, math.MaxInt64, nil)
	require.NoError(t, err)
	require.NotNil(t, got, "the result must encode as an empty JSON array")
	require.Empty(t, got)
	f.stop()
	_, err = f.Exemplars(t.Context(), "a", math.MinInt64, math.MaxInt64, nil)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

// openInstance returns the open TSDB of tenant "a".
func (f *fixture) openInstance() *tsdbInstance {
	t := f.tenants.byID["a"]
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.instance
}

func TestExemplarBufferGrowsOnDemand(t *testing.T) {
	f := newFixture(t)
	f.limits.change(func(l *tenant.Limits) { l.MaxExemplarsPerUser = 5000 })
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0))

	var sent []int64
	for round := range 110 {
		for range round {
			sent = append(sent, t0+int64(len(sent)))
		}
		f.push(new(batch).exemplars(byLabels(named("x")), sent[len(sent)-round:]...))
		if round%40 == 0 {
			f.restart()
		}
		require.LessOrEqual(t, f.openInstance().appender.exemplars.capacity, 2*len(sent))
		require.Equal(t, sent[max(0, len(sent)-5000):], f.readExemplars()[`{__name__="x"}`])
	}
}

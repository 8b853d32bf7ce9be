package ruleresults

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/leasecheck"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// store is a fake Pusher that records samples by series labels. It rejects series whose labels
// contain rejectMatch.
type store struct {
	t           *testing.T
	pushes      int
	floats      map[string][]ingesterapi.Float
	histograms  map[string][]ingesterapi.Histogram
	rejectMatch string
	reason      ingesterapi.Reason
	err         error
}

func (s *store) Push(_ context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	require.Equal(s.t, "team", id)
	require.True(s.t, b.InOrderOnly)
	s.pushes++
	r.TSDBEpoch = 1
	for i, series := range b.Series {
		name := series.Labels.String()
		f, h, _ := b.Start(i)
		if s.rejectMatch != "" && strings.Contains(name, s.rejectMatch) {
			r.Rejected = append(r.Rejected, ingesterapi.Rejection{
				Series: i, Reason: s.reason, Floats: 1, Samples: []int32{int32(f)}, Detail: "series limit is 2",
			})
			continue
		}
		s.floats[name] = append(s.floats[name], b.Floats[f:series.FloatsEnd]...)
		s.histograms[name] = append(s.histograms[name], b.Histograms[h:series.HistogramsEnd]...)
		r.Floats += series.FloatsEnd - f
		r.Histograms += series.HistogramsEnd - h
	}
	return s.err
}

func newTest(t *testing.T, values tenant.Values) (*store, *Writer, *prometheus.Registry) {
	t.Helper()
	s := &store{t: t, floats: map[string][]ingesterapi.Float{}, histograms: map[string][]ingesterapi.Histogram{}}
	reg := prometheus.NewRegistry()
	memory := leasecheck.Limiter(t, 1<<30)
	d, err := distributor.New(distributor.Config{}, distributor.Options{}, s, tenant.StaticLimits(values), memory,
		slog.New(slog.DiscardHandler), reg)
	require.NoError(t, err)
	return s, New(d), reg
}

// newGroup returns a group with one recording rule, whose result is the return value of query.
func newGroup(t *testing.T, r *Writer, query func() promql.Vector) (*rules.Group, rules.Rule) {
	t.Helper()
	expr, err := parser.NewParser(parser.Options{}).ParseExpr("x")
	require.NoError(t, err)
	rule := rules.NewRecordingRule("r", expr, labels.EmptyLabels())
	return rules.NewGroup(rules.GroupOptions{
		Name: "g", File: "f", Interval: time.Minute, Rules: []rules.Rule{rule},
		Opts: &rules.ManagerOptions{
			Appendable: r.Appendable("team"),
			QueryFunc: func(_ context.Context, _ string, at time.Time) (promql.Vector, error) {
				v := slices.Clone(query())
				for i := range v {
					v[i].T = at.UnixMilli()
				}
				return v, nil
			},
		},
	}), rule
}

func sample(name string, v float64) promql.Sample {
	return promql.Sample{Metric: labels.FromStrings("__name__", "x", "of", name), F: v}
}

// Each rule evaluation causes one push, which includes histograms and staleness markers.
func TestRuleWrites(t *testing.T) {
	s, r, reg := newTest(t, tenant.DefaultValues())
	h := &histogram.FloatHistogram{Count: 3, ZeroCount: 3}
	results := promql.Vector{sample("a", 1), {Metric: labels.FromStrings("of", "h"), H: h}}
	g, rule := newGroup(t, r, func() promql.Vector { return results })
	now := time.Now()
	g.Eval(t.Context(), now)
	results = promql.Vector{sample("b", 2)}
	g.Eval(t.Context(), now.Add(time.Minute))
	require.Equal(t, rules.HealthGood, rule.Health())
	require.Equal(t, 2, s.pushes)
	require.Equal(t, []ingesterapi.Float{{T: now.Add(time.Minute).UnixMilli(), V: 2}},
		s.floats[`{__name__="r", of="b"}`])
	a := s.floats[`{__name__="r", of="a"}`]
	require.Len(t, a, 2)
	require.InDelta(t, 1, a[0].V, 0)
	require.True(t, value.IsStaleNaN(a[1].V))
	require.Equal(t, []ingesterapi.Histogram{{T: now.UnixMilli(), FH: h}}, s.histograms[`{__name__="r", of="h"}`])
	require.NoError(t, testutil.GatherAndCompare(reg, strings.NewReader(`
# HELP duramen_distributor_requests_total Total number of write requests by format and result. A result other than ok means that some or all samples of the request were not stored.
# TYPE duramen_distributor_requests_total counter
duramen_distributor_requests_total{format="rules",result="ok"} 2
`), "duramen_distributor_requests_total"))
}

func TestCommitReportsDiscardedResults(t *testing.T) {
	for reason, superseded := range map[ingesterapi.Reason]bool{
		ingesterapi.ReasonSeriesLimit: false, ingesterapi.ReasonTooOld: false, ingesterapi.ReasonDuplicate: true,
		ingesterapi.ReasonOutOfOrder: true,
	} {
		s, r, _ := newTest(t, tenant.DefaultValues())
		s.rejectMatch, s.reason = `of="b"`, reason
		g, rule := newGroup(t, r, func() promql.Vector { return promql.Vector{sample("a", 1), sample("b", 2)} })
		g.Eval(t.Context(), time.Now())

		err := rule.LastError()
		require.ErrorContains(t, err, "1 of 2 rule results were discarded", reason)
		require.ErrorContains(t, err, `{__name__="r", of="b"}`)
		require.False(t, errkind.Of(err).Retry())
		require.Equal(t, superseded, errors.Is(err, storage.ErrOutOfOrderSample), reason)
		require.Equal(t, superseded, len(r.distributor.Rejections()) == 0,
			"repeated evaluations are not the tenant's discarded samples")
		require.Len(t, s.floats[`{__name__="r", of="a"}`], 1)
	}
}

// Label validation errors and oversized results are reported as rule errors, like rejections by the
// ingester.
func TestLimitViolationsAreRuleErrors(t *testing.T) {
	values := tenant.DefaultValues()
	values.MaxLabelValueLength, values.MaxRequestBytes = 10, 1<<20
	for want, length := range map[string]int{"label_value_too_long": 11, "max_request_bytes": 4 << 20} {
		_, r, _ := newTest(t, values)
		results := promql.Vector{sample("a", 1), sample(strings.Repeat("b", length), 1)}
		g, rule := newGroup(t, r, func() promql.Vector { return results })
		g.Eval(t.Context(), time.Now())
		require.ErrorContains(t, rule.LastError(), want)
	}
}

func TestCommitErrorKinds(t *testing.T) {
	for kind, returned := range map[errkind.Kind]errkind.Kind{
		errkind.Unavailable: errkind.Unavailable,
		errkind.Internal:    errkind.Unavailable,
		errkind.Limited:     errkind.Limited,
		errkind.Gone:        errkind.Unprocessable,
		errkind.TooLarge:    errkind.Unprocessable,
		errkind.Invalid:     errkind.Unprocessable,
	} {
		s, r, _ := newTest(t, tenant.DefaultValues())
		s.err = errkind.Wrap(kind, errors.New("injected failure"))
		app := r.Appendable("team").Appender(t.Context())
		_, err := app.Append(0, labels.FromStrings("__name__", "x"), time.Now().UnixMilli(), 1)
		require.NoError(t, err)
		err = app.Commit()
		require.Equal(t, returned, errkind.Of(err), kind)
	}
}

// Rule results are rate-limited, but their rejections are not reported as rate-limited client
// requests.
func TestRuleResultsAreRateLimited(t *testing.T) {
	values := tenant.DefaultValues()
	values.IngestionRate, values.IngestionBurstSize = 1, 1
	_, r, _ := newTest(t, values)
	commit := func() error {
		app := r.Appendable("team").Appender(t.Context())
		for i := range int64(100) {
			_, err := app.Append(0, labels.FromStrings("__name__", "x"), time.Now().UnixMilli()+i, 1)
			require.NoError(t, err)
		}
		return app.Commit()
	}
	require.NoError(t, commit())
	err := commit()
	require.Equal(t, errkind.Limited, errkind.Of(err))
	require.Positive(t, errkind.RetryAfter(err))
	require.Empty(t, r.distributor.Rejections(), "no client request was rate-limited")
}

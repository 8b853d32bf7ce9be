package api

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/metricusage"
)

// queryKey is the context key of a request's *engine.Query.
//
// The Prometheus HTTP handlers share one query engine and one Queryable across all requests, so
// per-request state can reach these only through the context. API.admit stores the query under this
// key, and the adapter type reads it.
type queryKey struct{}

// adapter connects Prometheus' HTTP handlers to Duramen's query engine. It implements
// promql.QueryEngine and storage.SampleAndChunkQueryable by forwarding each call to the
// engine.Query of the current request.
type adapter struct {
	engine  *engine.Engine
	buffers *sync.Pool // of *[]byte; see bufferedQuery
}

// query returns the engine.Query of the current HTTP request, which is stored in ctx. If the
// request has no tenant, ctx holds no Query. In that case, the method returns a new Query whose
// first read fails with a missing-tenant error.
func (a adapter) query(ctx context.Context) *engine.Query {
	if query, ok := ctx.Value(queryKey{}).(*engine.Query); ok {
		return query
	}
	return a.engine.NewQuery(engine.Options{})
}

func (a adapter) NewInstantQuery(
	ctx context.Context, _ storage.Queryable, opts promql.QueryOpts, qs string, ts time.Time,
) (promql.Query, error) {
	query, err := a.query(ctx).NewInstantQuery(ctx, opts, qs, ts)
	if err != nil {
		return nil, err
	}
	return guardedQuery{query}, nil
}

func (a adapter) NewRangeQuery(
	ctx context.Context, _ storage.Queryable, opts promql.QueryOpts, qs string, start, end time.Time,
	step time.Duration,
) (promql.Query, error) {
	state := a.query(ctx)
	query, err := state.NewRangeQuery(ctx, opts, qs, start, end, step)
	if err != nil {
		return nil, err
	}
	return &bufferedQuery{Query: guardedQuery{query}, seriesLimit: state.SeriesLimit(), pool: a.buffers}, nil
}

// guardedQuery applies a delta.Guard to the selectors that Prometheus' engine reads.
type guardedQuery struct{ promql.Query }

func (q guardedQuery) Exec(ctx context.Context) *promql.Result {
	if s, ok := q.Statement().(*parser.EvalStmt); ok {
		ctx = delta.ForQuery(s.Expr).Context(ctx)
	}
	return q.Query.Exec(ctx)
}

func (a adapter) Querier(mint, maxt int64) (storage.Querier, error) {
	return &lazyQuerier{adapter: a, mint: mint, maxt: maxt}, nil
}

// ChunkQuerier always returns errors.ErrUnsupported. Only Prometheus' remote read handler would
// call it, and Duramen uses its own handler, API.remoteRead.
func (adapter) ChunkQuerier(int64, int64) (storage.ChunkQuerier, error) {
	return nil, errors.ErrUnsupported
}

// lazyQuerier opens its querier on the first read, because Queryable.Querier has no context.
type lazyQuerier struct {
	adapter    adapter
	mint, maxt int64
	querier    *engine.Querier // nil until the first read
}

func (q *lazyQuerier) open(ctx context.Context) *engine.Querier {
	if q.querier == nil {
		q.querier = q.adapter.query(ctx).NewQuerier(q.mint, q.maxt)
	}
	return q.querier
}

// recordListing counts a list of the series or label values of one metric as a use of that metric.
// Grafana sends these requests for a variable such as label_values(metric, label), which is empty if
// the metric is dropped. Other lists do not count, because metric browsers request them for all metrics.
func (q *lazyQuerier) recordListing(ctx context.Context, matchers []*labels.Matcher) {
	if metricusage.NamesOneMetric(matchers) {
		q.adapter.query(ctx).RecordSelector(ctx, matchers)
	}
}

func (q *lazyQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	q.recordListing(ctx, matchers)
	return q.open(ctx).Select(ctx, sorted, hints, matchers...)
}

func (q *lazyQuerier) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	if name != model.MetricNameLabel {
		q.recordListing(ctx, matchers)
	}
	return q.open(ctx).LabelValues(ctx, name, hints, matchers...)
}

func (q *lazyQuerier) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return q.open(ctx).LabelNames(ctx, hints, matchers...)
}

func (q *lazyQuerier) Close() error {
	if q.querier == nil {
		return nil
	}
	return q.querier.Close()
}

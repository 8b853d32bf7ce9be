package engine

import (
	"cmp"
	"context"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/querier/storage/scoped"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// tierReader reads samples from ingesters and blocks. It is a *tiered.Querier for one whole tenant,
// and a *scoped.Querier for any other tenant.Scope.
type tierReader interface {
	storage.Querier
	Plan(ctx context.Context, attempt *tiered.Attempt) (isNew bool, err error)
	CheckLength(ctx context.Context, hints *storage.SelectHints) error
	SelectChunks(context.Context, bool, *storage.SelectHints, ...*labels.Matcher) storage.ChunkSeriesSet
	SelectWindows(ctx context.Context, w *rollup.Windows, matchers []*labels.Matcher) storage.ChunkSeriesSet
	Estimate(ctx context.Context, w *rollup.Windows, matchers ...*labels.Matcher) (reader.Estimate, error)
	Layouts(ctx context.Context, matchers []*labels.Matcher) ([]tiered.Layout, error)
	Suspend() error
	RetentionStart() int64
	HasDeletions() bool
	HasWarnings() bool
	Cacheable() bool
	Content() resultcache.Content
}

// Querier is the storage.Querier for one query. It reads from ingesters and blocks through a
// tiered.Querier. It adds retries and limits on series and memory. It also serves the placeholder
// selectors of package eval.
type Querier struct {
	query      *Query
	scope      tenant.Scope // set by the first read
	tiers      tierReader
	mint, maxt int64
	use        memoryUse    // usage of all selections
	watch      *engineWatch // nil until the Prometheus engine selects series
	closed     bool
}

// NewQuerier returns a querier for samples in [mint, maxt], in milliseconds since the Unix epoch.
func (q *Query) NewQuerier(mint, maxt int64) *Querier {
	if e := q.evaluation; e != nil && e.querier != nil {
		return e.querier // It also covers the selectors that have been replaced with placeholders.
	}
	querier := &Querier{query: q, mint: mint, maxt: maxt}
	querier.tiers = q.engine.storage.NewQuerier(mint, maxt, &querier.use, q.cache != nil)
	return querier
}

// Querier implements storage.Queryable.
func (q *Query) Querier(mint, maxt int64) (storage.Querier, error) {
	return q.NewQuerier(mint, maxt), nil
}

// ChunkQuerier implements storage.ChunkQueryable.
func (q *Query) ChunkQuerier(mint, maxt int64) (storage.ChunkQuerier, error) {
	return chunkQuerier{q.NewQuerier(mint, maxt)}, nil
}

// bindScope takes the querier's scope from the context of its first read. A tiered.Querier rejects
// a context with several tenants or a restriction, so a read without this call cannot bypass them.
func (q *Querier) bindScope(ctx context.Context) {
	if q.scope.Tenants != nil || q.closed {
		return
	}
	q.scope, _ = tenant.ScopeFromContext(ctx) // Planning reports a missing tenant.
	if !q.scope.Whole() {
		q.tiers = scoped.NewQuerier(q.query.engine.storage, q.scope, q.mint, q.maxt, &q.use, q.query.cache != nil,
			q.maxChunkBytes())
	}
}

// maxChunkBytes returns the smallest limit of the querier's tenants on chunks from blocks.
func (q *Querier) maxChunkBytes() int64 {
	limit, _ := q.scope.SmallestLimit(func(id string) int {
		return int(q.query.engine.limits.For(id).MaxFetchedChunkBytesPerQuery)
	})
	return int64(limit)
}

// plan selects the blocks and ingesters that the query reads. Later calls reuse the selection until
// the query is retried.
func (q *Querier) plan(ctx context.Context) error {
	query := q.query
	if query.attempt == nil {
		// The caller is not running inside Query.Retry, so failures must be retried here.
		return query.Retry(ctx, q.mint, nil, func() error { return q.plan(ctx) })
	}
	q.bindScope(ctx)
	isNew, err := q.tiers.Plan(ctx, &query.attempt.Attempt)
	if err != nil {
		return err
	}

	query.turn.Take(ctx) // A selection begins with a lookup of all its series.
	q.applyLimits(ctx)
	if isNew && query.cache != nil {
		query.cache.addPlan(q.tiers, resultcache.Times{Mint: q.mint, Maxt: q.maxt})
	}
	return nil
}

// applyLimits sets the limits of q.use. The first call also starts its accounting.
func (q *Querier) applyLimits(ctx context.Context) {
	query := q.query
	if q.bindScope(ctx); q.use.tenantID == "" {
		maxSeries, id := q.scope.SmallestLimit(func(id string) int {
			return query.engine.limits.For(id).MaxFetchedSeriesPerQuery
		})
		q.use = memoryUse{tenantID: id, maxSeries: maxSeries, cost: readcost.Of(ctx)}
		if query.turn != nil {
			q.use.pace = func() { query.turn.Pace(ctx) }
		}
		if e := query.evaluation; e != nil {
			q.use.growth, q.use.total = newGrowth(e.cost), &e.held
		}
	}
	q.use.maxBytes = query.slot.memoryLimit()
}

// planSelect rejects a Select whose time range exceeds the tenant's maximum query length. Otherwise
// it selects the blocks and ingesters to read.
func (q *Querier) planSelect(ctx context.Context, hints *storage.SelectHints) error {
	q.bindScope(ctx)
	if err := q.tiers.CheckLength(ctx, hints); err != nil {
		return err
	}
	return q.plan(ctx)
}

// readWithRetry selects the blocks and ingesters to query and then calls read. It repeats both
// steps after a retryable failure. The callback must consume all of its data before it returns.
func (q *Querier) readWithRetry(ctx context.Context, read func() error) error {
	series, bytes := q.use.series, q.use.bytes
	if slot := q.query.slot; slot != nil {
		slot.listedBytes = bytes
	}
	return q.query.Retry(ctx, q.mint, nil, func() error {
		q.use.series, q.use.bytes = series, bytes // Do not count failed attempts.
		// A handler may read thousands of selectors, also after an error.
		if err := ctx.Err(); err != nil {
			return err
		}
		if err := q.plan(ctx); err != nil {
			return err
		}
		return read()
	})
}

// Select implements storage.Querier.
func (q *Querier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	if tiered.ListsSeries(hints) {
		var set storage.SeriesSet
		err := q.readWithRetry(ctx, func() error {
			q.use.encodesLabels = true
			set = q.tiers.Select(ctx, sorted, hints, matchers...)
			return set.Err()
		})
		if err != nil {
			return storage.ErrSeriesSet(err)
		}
		return set
	}

	e := q.query.evaluation
	var set storage.SeriesSet
	if e != nil && e.plan != nil {
		set = e.plan.Select(matchers)
	}
	if set == nil {
		if err := q.planSelect(ctx, hints); err != nil {
			return storage.ErrSeriesSet(err)
		}
		set = q.tiers.Select(ctx, sorted, hints, matchers...)
		if e != nil && e.remainder != nil {
			set = samplemerge.RejectNaNThresholds(set)
		}
	}
	if e == nil || e.remainder == nil || len(matchers) == 0 {
		return set
	}

	if q.watch == nil {
		q.watch = &engineWatch{
			ctx: ctx, done: ctx.Done(), cost: e.remainder, use: &q.use, maxSamples: q.query.engine.cfg.MaxSamples,
			maxReads: float64(cmp.Or(q.query.engine.cfg.MaxSubqueryReads, defaultSubqueryReads)),
		}
		q.use.growth.setVariants(e.remainder)
		if err := q.use.checkGrowth(); err != nil {
			return storage.ErrSeriesSet(err)
		}
	}
	if q.use.pace != nil && q.query.engine.res.Cores.ReceivesWrites() {
		set = &pacedSet{set, q.use.pace}
	}
	return q.watch.wrap(set, hints, matchers[0])
}

// LabelValues implements storage.Querier. The values are sorted and stay valid after Close.
func (q *Querier) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) (values []string, warnings annotations.Annotations, err error) {
	err = q.readWithRetry(ctx, func() (err error) {
		values, warnings, err = q.tiers.LabelValues(ctx, name, hints, matchers...)
		return err
	})
	return values, warnings, err
}

// LabelNames implements storage.Querier. The names are sorted and stay valid after Close.
func (q *Querier) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) (names []string, warnings annotations.Annotations, err error) {
	err = q.readWithRetry(ctx, func() (err error) {
		names, warnings, err = q.tiers.LabelNames(ctx, hints, matchers...)
		return err
	})
	return names, warnings, err
}

// HasDeletions reports whether a series deletion request overlaps the time range from which series
// were last selected.
func (q *Querier) HasDeletions() bool { return q.tiers.HasDeletions() }

// Close implements storage.Querier. Further calls do nothing.
func (q *Querier) Close() error {
	if cache := q.query.cache; cache != nil && !q.closed {
		cache.used.Add(q.use.used())
		cache.incomplete = cache.incomplete || !q.tiers.Cacheable()
	}
	q.closed = true
	return q.tiers.Close()
}

// chunkQuerier is the storage.ChunkQuerier of a Query.
type chunkQuerier struct{ *Querier }

func (q chunkQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	// Ignore hints.Func. A chunk querier always reads samples, so the length limit always applies.
	timeRange := storage.SelectHints{Start: q.mint, End: q.maxt}
	if hints != nil {
		timeRange.Start, timeRange.End = hints.Start, hints.End
	}
	if err := q.planSelect(ctx, &timeRange); err != nil {
		return storage.ErrChunkSeriesSet(err)
	}
	return unpackedSet{q.tiers.SelectChunks(ctx, sorted, hints, matchers...)}
}

package engine

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/querier/eval"
	"github.com/duramendb/duramen/querier/metricusage"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/cores"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// Options are the choices that a client makes for one query.
type Options struct {
	// EngineStats requests the statistics of the Prometheus engine. They are correct only if that
	// engine evaluates the whole query, so this option disables the evaluation over arrays
	// (package eval) and the result cache.
	EngineStats bool
	// NoCache bypasses the result cache.
	NoCache bool
	// SeriesLimit is the number of series to which the caller truncates the result. 0 means no limit.
	SeriesLimit int
	// Warning, if not nil, is added to the annotations of a successful evaluation.
	Warning error
	// Source is recorded as the user of the metrics that the query names. If it is the zero value, the
	// query does not count as a use.
	Source metricusage.Source
	// CarriesWarnings must be true only if the client receives warnings. The query then succeeds with
	// a warning if the read quorum lacks only ingesters that are not known to hold the tenant.
	CarriesWarnings bool
	// Rule marks a rule evaluation. See tiered.Caller.
	Rule bool

	// acceptsGaps is tiered.Caller.AcceptsGaps. It is unexported, so that no HTTP handler can set it.
	acceptsGaps bool
}

// Query holds the state of one PromQL evaluation, remote read, federation request, or listing of
// series or labels. It implements storage.SampleAndChunkQueryable, and the queriers that it creates
// enforce the query's limits. Only one goroutine may use a Query and its queriers.
type Query struct {
	engine *Engine
	opts   Options
	began  time.Time
	// startTimestamps is true if PromQL uses start timestamps from the first attempt on. The limit is read
	// only once, so that all parts of the query agree with each other and with the result cache.
	startTimestamps bool

	slot       *slot        // nil until the query is admitted
	turn       *cores.Turn  // nil until the query is admitted
	attempt    *attempt     // nil outside of Retry
	evaluation *evaluation  // nil unless an expression is being evaluated
	cache      *cacheInputs // nil unless this is a range query that qualifies for the result cache

	// text and parts describe the latest successful evaluation.
	text  string
	parts []eval.Part

	// restarts is the count with which each call of Retry starts. reached is the highest count of all calls.
	restarts, reached tiered.Restarts

	piece     tiered.Piece            // the zero value unless the query is a piece of a split query
	rollups   tiered.RollupUse        // the rollups that earlier calls of Retry had to avoid
	selectors []tiered.SelectorDays   // of all successful evaluations
	gaps      annotations.Annotations // of all successful attempts
}

// NewQuery returns a new Query with the given options. The query does not count against the limit
// on concurrent queries yet.
func (e *Engine) NewQuery(opts Options) *Query {
	return &Query{engine: e, opts: opts, began: time.Now()}
}

func (q *Query) caller() tiered.Caller {
	return tiered.Caller{
		Began: q.began, Rule: q.opts.Rule, CarriesWarnings: q.opts.CarriesWarnings, AcceptsGaps: q.opts.acceptsGaps,
	}
}

// Gaps returns the sorted warnings about samples that may be missing from the query's results so far. They come
// directly from the storage, because Prometheus drops annotations in several places.
func (q *Query) Gaps() []string {
	if len(q.gaps) == 0 {
		return nil
	}
	return slices.Sorted(maps.Keys(q.gaps))
}

// SeriesLimit returns the option of the same name.
func (q *Query) SeriesLimit() int { return q.opts.SeriesLimit }

// Admit waits for a concurrency slot until ctx is done. If Admit returns nil, the caller must call
// Release after it has sent the response, because the slot also accounts for the query's memory.
//
// queue is a tenant ID, or the name of a list of tenants. Such a list has its own memory account, and
// the default limits.
func (q *Query) Admit(ctx context.Context, queue string) error {
	return q.admit(ctx, &q.engine.lane, queue)
}

// AdmitBucketRead is like Admit, for a request that reads object storage without a call of Retry.
func (q *Query) AdmitBucketRead(ctx context.Context, tenantID string) error {
	q.slot = q.engine.newSlot(ctx, &q.engine.lane, tenantID)
	return q.slot.exchange(ctx, true, false)
}

func (q *Query) admit(ctx context.Context, l *lane, tenantID string) error {
	q.slot = q.engine.newSlot(ctx, l, tenantID)
	q.turn = q.engine.res.Cores.NewTurn(q.slot.coreQueue(), readcost.Of(ctx))
	return q.slot.exchange(ctx, false, false)
}

// lane returns the lane that determines the memory limits of the query.
func (q *Query) lane() *lane {
	if q.slot == nil {
		return &q.engine.lane
	}
	return q.slot.lane
}

// Release stops counting the query against the limit on concurrent queries. It undoes Admit.
func (q *Query) Release() {
	q.turn.End()
	q.slot.release()
}

// AdmitRemoteRead waits for one of the slots that limit concurrent remote reads. mint is the oldest
// timestamp of the request. If the error is nil, the caller must call release.
func (e *Engine) AdmitRemoteRead(ctx context.Context, queue string, mint int64) (release func(), err error) {
	scope, _ := tenant.ScopeFromContext(ctx) // Planning reports a missing tenant.
	return e.reads.acquire(ctx, queue, e.needsBucket(scope, mint))
}

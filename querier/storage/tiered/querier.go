package tiered

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// ErrClosed is returned if a querier is used after Close.
var ErrClosed = errors.New("querier is closed")

// errOtherTenant is returned if a caller uses one querier for two tenants, which is a programming
// error.
var errOtherTenant = errors.New("internal error: a query object was reused for another tenant")

// Accountant enforces the series and memory limits of a query. If a method returns an error, the
// read fails with that error.
type Accountant interface {
	// CountSeries counts a series that the caller releases before it reads the next series.
	CountSeries(storage.ChunkSeries) error
	// HoldSeries counts a series that the caller keeps in memory.
	HoldSeries(storage.ChunkSeries) error
	// LimitLabelHints lowers the limit in hints, which may be nil, according to the available memory.
	LimitLabelHints(hints *storage.LabelHints) *storage.LabelHints
	// HoldStrings counts the memory of the label names or values that ingesters (recent) and blocks
	// (store) returned.
	HoldStrings(recent, store []string) error
	// Checkpoint returns a function that resets the counts to their current values.
	Checkpoint() (restore func())
}

// Querier is a storage.Querier that merges samples from ingesters and from blocks in the bucket. It
// takes the tenant from the context of its first call. Only one goroutine may use it, because a
// querier of a TSDB head has the same restriction.
type Querier struct {
	storage    *Storage
	mint, maxt int64
	accountant Accountant
	cacheable  bool

	tenantID   string // set by the first successful plan
	planned    bool   // true if tiers is open
	tiers      tiers
	attempt    *Attempt        // the argument of the latest call of Plan
	restarts   Restarts        // the count of attempt, plus the plans that q has replaced
	fresh      bool            // true if tiers was planned with Attempt.FreshManifest
	olderPlans []tiers         // kept open until Close, because returned series may refer to them
	stable     []StableQuerier // all opened stable queriers, including discarded plans
	spans      []*tierSpan     // spans of the Select calls
	cancels    []context.CancelFunc
	closed     bool

	pin      *Pin // nil unless the query is split
	diverged bool // true if a plan differed from pin

	reportedOutcome string // outcome under which checkWarnings last counted this querier
}

// NewQuerier returns a querier for samples in [mint, maxt], in milliseconds since the Unix epoch.
//
// Pass cacheable as true if the result may be cached. The querier then returns sorted series. It
// also tries to read from the same sources as earlier queries (the same replicas, and the same
// split between blocks and ingesters), so that cached results stay valid for longer.
func (s *Storage) NewQuerier(mint, maxt int64, accountant Accountant, cacheable bool) *Querier {
	return &Querier{storage: s, mint: mint, maxt: maxt, accountant: accountant, cacheable: cacheable}
}

// Plan decides which blocks and ingesters the query reads, and opens them. Calling it before the
// first read is optional, because the Querier's read methods make a plan if there is none.
//
// Plan keeps an existing plan that is still usable for the given attempt of the query, and then
// returns isNew = false. Plan may be called again after an error.
func (q *Querier) Plan(ctx context.Context, attempt *Attempt) (isNew bool, err error) {
	id, err := tenant.FromContext(ctx)
	switch {
	case err != nil:
		return false, err
	case q.closed:
		return false, ErrClosed
	case q.tenantID != "" && q.tenantID != id:
		return false, fmt.Errorf("cannot query tenant %s: %w", id, errOtherTenant)
	}

	// Keep the plan within one attempt. If a block was missing, also keep a plan that already uses
	// a fresh manifest, because a new plan would be the same.
	outdated := attempt != q.attempt && (attempt.Interrupted || attempt.FreshManifest && !q.fresh)
	if attempt != q.attempt {
		q.attempt, q.restarts = attempt, attempt.Restarts
	}
	if q.planned && !outdated {
		return false, nil
	}
	if q.planned {
		q.olderPlans, q.planned = append(q.olderPlans, q.tiers), false
	}

	if pin, ok := attempt.Piece.Pins[id]; ok {
		q.pin = new(pin)
	}
	q.tiers, err = q.open(ctx, id, attempt.FreshManifest)
	// Replace an outdated plan here, before any of its data is read. After an ingester has left, the plans of all
	// tenants are outdated, so a query of many tenants would otherwise restart once for each of them.
	for errors.Is(err, errOutdatedPlan) && ctx.Err() == nil {
		cause := err
		if q.restarts, err = q.restarts.Next(cause); err != nil {
			return false, err
		}
		attempt.Reached.Include(q.restarts)
		q.storage.metrics.replans.Inc()
		q.storage.log.DebugContext(ctx, "planning query again", "tenant", id, "attempt", q.restarts.Total+1,
			"err", cause)
		q.tiers, err = q.open(ctx, id, true)
	}
	if err != nil {
		return false, err
	}
	q.tenantID, q.planned, q.fresh = id, true, attempt.FreshManifest
	return true, nil
}

// currentPlan returns the queriers that read this query's samples from ingesters and from blocks.
// If Plan has not been called yet, currentPlan calls it to open them.
func (q *Querier) currentPlan(ctx context.Context) (tiers, error) {
	attempt := q.attempt
	if attempt == nil {
		attempt = &Attempt{}
	}
	_, err := q.Plan(ctx, attempt)
	return q.tiers, err
}

// RetentionStart returns the oldest timestamp that the tenant's retention period allows this query
// to return, or math.MinInt64 if there is no limit.
func (q *Querier) RetentionStart() int64 { return q.tiers.retentionStart }

// HasDeletions reports whether a series deletion or a retention rule affects the query's time range. It
// considers the deletions and rules that were known at the last call of the Plan method.
func (q *Querier) HasDeletions() bool { return !q.tiers.deletions.Empty() }

// Close closes the ingester and block queriers. Further calls do nothing.
func (q *Querier) Close() error {
	if q.closed {
		return nil
	}
	q.closed = true
	return q.Suspend()
}

// storeContext returns the context for reading blocks from object storage. The context expires
// shortly before ctx does, and is canceled when q is closed.
func (q *Querier) storeContext(ctx context.Context) context.Context {
	ctx, cancel := beforeDeadline(ctx)
	q.cancels = append(q.cancels, cancel)
	return ctx
}

// LabelValues returns the sorted values of a label. Unlike in Prometheus, the strings stay valid
// after Close.
func (q *Querier) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return q.mergeLabels(ctx, hints, func(ctx context.Context, from labelSource, hints *storage.LabelHints) (
		[]string, annotations.Annotations, error,
	) {
		return from.querier.LabelValues(ctx, name, hints, slices.Concat(matchers, from.matchers)...)
	})
}

// LabelNames returns the sorted label names. Unlike in Prometheus, the strings stay valid after
// Close. The HTTP API relies on this, because it closes the querier before it writes the response.
func (q *Querier) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return q.mergeLabels(ctx, hints, func(ctx context.Context, from labelSource, hints *storage.LabelHints) (
		[]string, annotations.Annotations, error,
	) {
		return from.querier.LabelNames(ctx, hints, slices.Concat(matchers, from.matchers)...)
	})
}

// mergeLabels reads label names or values from ingesters and blocks, and returns their sorted union
// up to the limit in hints. It copies the strings of ingesters, because they may point into a
// memory-mapped file that is unmapped after Close.
func (q *Querier) mergeLabels(
	ctx context.Context, hints *storage.LabelHints,
	read func(context.Context, labelSource, *storage.LabelHints) ([]string, annotations.Annotations, error),
) (all []string, warnings annotations.Annotations, err error) {
	type result struct {
		values   []string
		warnings annotations.Annotations
		err      error
	}
	tiers, err := q.currentPlan(ctx)
	if err != nil {
		return nil, nil, err
	}

	tiers = q.withRollups(tiers, q.mint, q.maxt, nil, nil)
	narrowed := q.accountant.LimitLabelHints(hints)
	contexts := [2]context.Context{ctx, q.storeContext(ctx)}
	recent, store := readBoth(ctx, tiers, func(of tier, querier storage.ChunkQuerier) (a result) {
		for _, source := range tiers.labelSources(querier, q.maxt) {
			values, warnings, err := read(contexts[of], source, narrowed)
			if err != nil {
				return result{err: err}
			}
			a.values, a.warnings = union(a.values, values, narrowed), mergeWarnings(a.warnings, warnings)
		}
		return a
	}, func(err error) result { return result{err: err} })
	if err := cmp.Or(recent.err, store.err); err != nil { // Return the same error no matter which tier finished first.
		return nil, nil, err
	}
	if err := q.accountant.HoldStrings(recent.values, store.values); err != nil {
		return nil, nil, err
	}

	warnings = mergeWarnings(mergeWarnings(recent.warnings, store.warnings), tiers.warnings)
	if err := q.checkWarnings(ctx, warnings); err != nil {
		return nil, nil, err
	}
	return union(copyStrings(recent.values), store.values, hints), warnings, nil
}

// union merges two sorted lists, up to the limit in hints, which may be nil. The result may share memory
// with a or b.
func union(a, b []string, hints *storage.LabelHints) []string {
	all := a
	if len(a) == 0 {
		all = b
	} else if len(b) > 0 {
		all = slices.Concat(a, b)
		slices.Sort(all)
		all = slices.Compact(all)
	}
	if hints != nil && hints.Limit > 0 && len(all) > hints.Limit {
		all = all[:hints.Limit]
	}
	return all
}

// copyStrings returns a deep copy of values. It uses a single allocation for the bytes of all
// strings.
func copyStrings(values []string) []string {
	if values == nil {
		return nil
	}
	all, out := strings.Join(values, ""), make([]string, len(values))
	for i, v := range values {
		out[i], all = all[:len(v)], all[len(v):]
	}
	return out
}

// tier identifies one of the two sources of a query: ingesters or blocks.
type tier int

const (
	recentTier tier = iota
	storeTier
)

// readBoth queries the ingesters and the blocks in object storage concurrently, by calling the
// "read" callback for each. It returns the ingesters' result (recent) and the blocks' result
// (store). If reading the blocks panics, the "failed" callback converts the panic's error into the
// store result.
func readBoth[A any](
	ctx context.Context, t tiers, read func(tier, storage.ChunkQuerier) A, failed func(error) A,
) (recent, store A) {
	if !t.both {
		return read(recentTier, t.recent), store
	}

	done := make(chan struct{})
	defer func() { <-done }()
	go func() {
		defer close(done)
		defer func() {
			if p := recover(); p != nil {
				store = failed(errkind.New(errkind.Internal, "panic while querying blocks: %v\n%s", p, debug.Stack()))
			}
		}()
		store = read(storeTier, t.store)
	}()

	// Read the ingesters on the calling goroutine, because no other goroutine may use their
	// querier.
	recent = read(recentTier, t.recent)
	defer readcost.Of(ctx).Wait(readcost.BlocksReady)()
	<-done
	return recent, store
}

// CheckLength returns an error if a selection with these hints would exceed the tenant's maximum
// query length. Every selection performs this check. Call it before Plan to fail without any I/O.
func (q *Querier) CheckLength(ctx context.Context, hints *storage.SelectHints) error {
	id, err := tenant.FromContext(ctx)
	if err != nil {
		return nil //nolint:nilerr // Plan reports the missing tenant.
	}
	return checkLength(q.storage.limits, id, q.storage.opts.LookbackDelta, q.mint, q.maxt, hints)
}

// SelectWindows returns the matching series from ingesters and blocks, merged but not sorted. It
// does not trim chunks, so the caller must skip samples that are outside w.Times or older than
// the tenant's retention period (see RetentionStart). The series may
// contain rollup chunks for the days that w.Fit accepts.
func (q *Querier) SelectWindows(
	ctx context.Context, w *rollup.Windows, matchers []*labels.Matcher,
) storage.ChunkSeriesSet {
	mint, maxt := w.Times()
	hints := &storage.SelectHints{Start: mint, End: maxt}
	if a := q.attempt; a != nil && a.Piece.Shards > 1 {
		hints.ShardIndex, hints.ShardCount = uint64(a.Piece.Shard), uint64(a.Piece.Shards)
	}
	if err := q.CheckLength(ctx, hints); err != nil {
		return storage.ErrChunkSeriesSet(err)
	}
	return q.selectBoth(ctx, false, hints, w, matchers, q.accountant.CountSeries)
}

// selectBoth selects series from both ingesters and blocks, and merges them. The returned set fails
// if either source fails, or if the "count" callback returns an error for a series. w is nil
// unless the caller can read rollup chunks.
//
// The maximum query time range is not enforced here, because the series API also uses selectBoth
// and is exempt from that limit.
func (q *Querier) selectBoth(
	ctx context.Context, sorted bool, hints *storage.SelectHints, w *rollup.Windows, matchers []*labels.Matcher,
	count func(storage.ChunkSeries) error,
) storage.ChunkSeriesSet {
	from, err := q.currentPlan(ctx)
	if err != nil {
		return storage.ErrChunkSeriesSet(err)
	}

	wanted := storage.SelectHints{Start: q.mint, End: q.maxt}
	if hints != nil {
		wanted = *hints
	}
	// The callers limit which samples of a chunk they read.
	wanted.DisableTrimming = true
	// A TSDB takes the time range from the hints, so the hints must enforce retention.
	if wanted.Start = max(wanted.Start, from.retentionStart); wanted.Start > wanted.End {
		return &checkedSet{}
	}

	mint, lists := max(wanted.Start, q.mint), ListsSeries(hints)
	if !lists {
		if err := from.checkUndeclaredReplicas(q.tenantID, mint, min(wanted.End, q.maxt), matchers); err != nil {
			return storage.ErrChunkSeriesSet(err)
		}
	}
	if w != nil || lists {
		from = q.withRollups(from, mint, wanted.End, w, matchers)
	}

	var set storage.ChunkSeriesSet
	if len(from.replicas) > 0 && !lists {
		set = q.selectReplicas(ctx, from, wanted, matchers)
	} else {
		set = q.selectTiers(ctx, from, sorted, wanted, matchers)
	}
	return &checkedSet{ChunkSeriesSet: set, ctx: ctx, check: count, warnings: from.warnings, querier: q}
}

// selectTiers returns the union of the series of the ingesters and of from.store.
func (q *Querier) selectTiers(
	ctx context.Context, from tiers, sorted bool, wanted storage.SelectHints, matchers []*labels.Matcher,
) storage.ChunkSeriesSet {
	spans := q.startSelects(ctx, from.both, matchers)
	merged, store := readBoth(ctx, from, func(of tier, querier storage.ChunkQuerier) storage.ChunkSeriesSet {
		hints := wanted
		return traced(ctx, spans[of],
			querier.Select(spans[of].ctx, sorted || from.both || q.cacheable, &hints, slices.Clone(matchers)...))
	}, storage.ErrChunkSeriesSet)

	// Check the known warnings before the first series, so that a streamed response can still report the reason.
	if err := q.checkWarnings(ctx, mergeWarnings(from.warnings, merged.Warnings())); err != nil {
		return storage.ErrChunkSeriesSet(err)
	}
	merged = from.deletions.OnlyRetention().FilterChunks(ctx, merged)
	if from.both {
		// Chunks are returned whole, so trim the chunks of blocks at the cut. After the cut only
		// ingesters are authoritative, because a deletion can hide different samples in a block
		// than in an ingester.
		store = &trimmedSet{store, math.MinInt64, from.storeMaxt}
		merged = samplemerge.Sets([]storage.ChunkSeriesSet{merged, store}, wanted.Limit)
	}
	return merged
}

// Select implements storage.Querier. If ListsSeries(hints) is true, Select reads all series before
// it returns, so that the caller can check Err and retry.
func (q *Querier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	if ListsSeries(hints) {
		return q.list(ctx, sorted, hints, matchers)
	}
	if err := q.CheckLength(ctx, hints); err != nil {
		return storage.ErrSeriesSet(err)
	}
	return q.selectSamples(ctx, sorted, hints, matchers)
}

// SelectAnyLength is like an unsorted Select without hints, but ignores the tenant's maximum query
// length.
func (q *Querier) SelectAnyLength(ctx context.Context, matchers ...*labels.Matcher) storage.SeriesSet {
	return q.selectSamples(ctx, false, nil, matchers)
}

// selectSamples returns the matching series with decoded samples instead of chunks. Each series
// counts toward the query's memory usage, because the caller keeps the series until it has read
// their samples.
func (q *Querier) selectSamples(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers []*labels.Matcher,
) storage.SeriesSet {
	whole := storage.SelectHints{Start: q.mint, End: q.maxt}
	if hints != nil {
		whole = *hints
	}
	mint, maxt := max(q.mint, whole.Start), min(q.maxt, whole.End)
	set := q.selectBoth(ctx, sorted, &whole, nil, matchers, q.accountant.HoldSeries)
	mint = max(mint, q.tiers.retentionStart)
	if a := q.attempt; a != nil && a.RejectsDeltas {
		set = delta.Reject(ctx, set, whole.Func)
	}
	if a := q.attempt; a != nil && a.IgnoresStartTimestamps && samplemerge.DependsOnStartTimestamps(whole.Func) {
		return samplemerge.SampleSetWithoutStartTimestamps(set, mint, maxt, readcost.Of(ctx))
	}
	return samplemerge.SampleSet(set, mint, maxt, readcost.Of(ctx))
}

// SelectChunks is like the Select method of a storage.ChunkQuerier. The caller must be done with
// each series before it reads the next one. Chunks are trimmed to the query's time range unless
// hints.DisableTrimming is set.
func (q *Querier) SelectChunks(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	chunkHints := storage.SelectHints{Start: q.mint, End: q.maxt}
	if hints != nil {
		chunkHints = *hints
	}
	chunkHints.Func = "" // Func "series" would omit the chunks.
	if err := q.CheckLength(ctx, &chunkHints); err != nil {
		return storage.ErrChunkSeriesSet(err)
	}
	set := q.selectBoth(ctx, sorted, &chunkHints, nil, matchers, q.accountant.CountSeries)
	mint, maxt := max(q.mint, chunkHints.Start), min(q.maxt, chunkHints.End)
	if chunkHints.DisableTrimming {
		mint, maxt = math.MinInt64, math.MaxInt64
	}
	return &trimmedSet{set, max(mint, q.tiers.retentionStart), maxt}
}

// trimmedSet trims the chunks of each series to [mint, maxt].
type trimmedSet struct {
	storage.ChunkSeriesSet

	mint, maxt int64
}

func (s *trimmedSet) At() storage.ChunkSeries {
	return samplemerge.Trim(s.ChunkSeriesSet.At(), s.mint, s.maxt)
}

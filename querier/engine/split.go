package engine

import (
	"context"
	"errors"
	"maps"
	"slices"
	"unicode/utf8"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/querier/split"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// withSplitting returns a source that evaluates the large leaves of the statement s in pieces.
func (q *Querier) withSplitting(ctx context.Context, source leaf.Source, text string, s *parser.EvalStmt) leaf.Source {
	e, slot := q.query.engine, q.query.slot
	if e.cfg.SplitSeries == 0 || !utf8.ValidString(text) { // JSON would alter invalid text.
		return source
	}
	query := &split.Query{
		Splitter: e.splitter, Host: splitHost{q, source.Arena}, Scope: q.scope, Attempt: &q.query.attempt.Attempt,
		MaxSeries: q.use.maxSeries, MaxBlockBytes: q.maxChunkBytes(),
		Statement: split.Statement{
			Query: text, Start: s.Start.UnixMilli(), End: s.End.UnixMilli(), Step: s.Interval,
			Lookback: s.LookbackDelta, SubqueryStep: e.res.SubqueryStep, BlocksBefore: e.storage.BlocksBefore(),
			Queue: slot.tenantID, Rule: slot.lane.forRules, Cacheable: q.query.cache != nil,
			CarriesWarnings: q.query.opts.CarriesWarnings, Recorded: delta.IsRecording(ctx),
		},
	}
	if whole := q.query.evaluation.whole; whole != nil {
		query.Statement.Whole = &split.Bounds{Start: whole.Start.UnixMilli(), End: whole.End.UnixMilli()}
	}
	source.Split = query.Evaluate
	return source
}

// splitHost implements split.Host.
type splitHost struct {
	*Querier

	arena *array.Arena
}

func (h splitHost) Layouts(ctx context.Context, l *leaf.Leaf) ([]tiered.Layout, error) {
	mint, maxt := l.Windows().Times()
	if err := h.planSelect(ctx, &storage.SelectHints{Start: mint, End: maxt}); err != nil {
		return nil, err
	}
	return h.tiers.Layouts(ctx, l.Selector().LabelMatchers)
}

func (h splitHost) Suspend() error { return h.tiers.Suspend() }

func (h splitHost) Checkpoint() (restore func()) {
	mark, use, rollups := h.arena.Mark(), h.use, &h.query.attempt.Rollups
	selectors := len(rollups.Selectors)
	return func() {
		h.arena.ReleaseSince(mark)
		h.use, rollups.Selectors = use, rollups.Selectors[:selectors]
		h.use.total.Store(use.used().Bytes)
	}
}

func (h splitHost) Record(l *leaf.Leaf, p leaf.Piece, r *split.Response) {
	h.use.cost.Merge(r.Cost)
	h.use.cost.Add(readcost.Pieces, 1)
	if cache := h.query.cache; cache != nil && !r.Cacheable {
		cache.incomplete = true
	}
	for i := range r.Partials { // The piece has already applied the rule for gaps.
		for _, a := range r.Partials[i].Annotations {
			if incomplete.IsWarning(a.Text) {
				h.query.attempt.Gaps.Add(errors.New(a.Text))
			}
		}
	}
	if p.Shard > 0 { // All shards read the same days.
		return
	}
	for _, id := range slices.Sorted(maps.Keys(r.Days)) {
		h.query.attempt.Rollups.Selectors = append(h.query.attempt.Rollups.Selectors,
			tiered.SelectorDays{Tenant: id, Matchers: l.Selector().LabelMatchers, Days: r.Days[id]})
	}
}

func (h splitHost) CheckPending(bytes int64) error { return h.query.CheckMemory(bytes) }

func (h splitHost) OutOfMemory(err error) bool { return h.query.slot.large && isTooLarge(err) }

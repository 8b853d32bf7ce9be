package tiered

import (
	"context"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
)

// RollupUse allows reads to use rollups, and records how they did. A read that used a rollup may fail
// although the blocks can provide the result. The caller must then repeat it with Avoid set. A RollupUse is
// not safe for concurrent use.
type RollupUse struct {
	// Avoid is the reason for reading no rollups, or empty.
	Avoid string
	// Used is set if a read has used a rollup.
	Used bool
	// Selectors describes each call of SelectWindows that covered at least a day and read blocks.
	Selectors []SelectorDays
}

// SelectorDays describes how one selector read one tenant's days from the bucket.
type SelectorDays struct {
	Tenant   string
	Matchers []*labels.Matcher
	Days     []Days
}

type rollupUseKey struct{}

// Context returns a context with which SelectWindows and lists of series and labels may use rollups.
func (u *RollupUse) Context(ctx context.Context) context.Context {
	return context.WithValue(ctx, rollupUseKey{}, u)
}

// withRollups returns the tiers from which to read [mint, maxt]. Their store reads rollups where
// possible. w is nil for a list of series or labels.
func (q *Querier) withRollups(
	ctx context.Context, from tiers, mint, maxt int64, w *rollup.Windows, matchers []*labels.Matcher,
) tiers {
	use, allowed := ctx.Value(rollupUseKey{}).(*RollupUse)
	store, supported := from.store.(reader.PartReader)
	// For less than a day, a rollup would save too little to justify the risk of a second attempt.
	if !allowed || !supported || mint > from.storeMaxt || uint64(maxt)-uint64(mint) < uint64(rollup.Day-1) {
		return from
	}

	avoid := use.Avoid
	if q.storage.limits.RollupInterval(q.tenantID) == 0 {
		avoid = rawDisabled
	}
	var p *rollupPlan
	switch {
	case w != nil:
		p = planWindows(&q.tiers, w, avoid)
		use.Selectors = append(use.Selectors, SelectorDays{q.tenantID, matchers, p.days})
	case avoid == "":
		p = planList(&q.tiers, mint, maxt)
	default:
		return from
	}

	if len(p.parts) > 0 {
		// The end of the query must not trim a rollup chunk.
		use.Used, from.store, from.storeMaxt = true, store.WithParts(p.parts), from.view.Cut-1
	}
	return from
}

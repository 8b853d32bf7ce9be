package tiered

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/errkind"
)

// RollupUse holds the rollups that an attempt must avoid, and records its reads. A read that used a
// rollup may fail although the blocks can provide the result. The caller must therefore call Avoid after a
// failure. The zero value is ready to use. It is not safe for concurrent use.
type RollupUse struct {
	// Selectors describes the calls of SelectWindows that covered at least a day and read blocks.
	Selectors []SelectorDays

	used []ulid.ULID // the rollups that were read
	last string      // the key of the last selector that read a rollup

	// avoided maps the ULID of a rollup, the key of a selector or allRollups to the reason for reading raw.
	avoided map[string]string
}

// SelectorDays describes how one selector read one tenant's days from the bucket.
type SelectorDays struct {
	Tenant   string
	Matchers []*labels.Matcher
	Days     []Days
}

const (
	allRollups = "all"
	// maxAvoided is the number of single rollups and selectors that a query avoids before it avoids all
	// rollups. Each of them costs an attempt.
	maxAvoided = 3
)

// Reset returns a RollupUse that avoids the same rollups as u, and has recorded no reads.
func (u RollupUse) Reset() RollupUse { return RollupUse{avoided: u.avoided} }

// Avoid determines whether a rollup caused the attempt to fail with err. If so, the reason is RawValues or
// RawUnreadable, and next reads the affected week or selector raw. Otherwise, the reason is empty. A sequence
// of attempts gets a reason at most four times. Avoid does not modify u.
func (u RollupUse) Avoid(err error) (next RollupUse, reason string) {
	if len(u.used) == 0 || u.avoided[allRollups] != "" || errors.Is(err, context.DeadlineExceeded) {
		return u.Reset(), ""
	}
	// The errors of a reader.Session name the block. Only their text and kind pass through a store-gateway.
	text, kind := err.Error(), errkind.Of(err)
	named := slices.IndexFunc(u.used, func(id ulid.ULID) bool { return strings.Contains(text, id.String()) })

	key, reason := u.last, RawUnreadable // Selectors are evaluated one after another, so the last one failed.
	switch {
	case errors.Is(err, rollup.ErrNeedsSamples):
		reason = RawValues
	case errors.Is(err, rollup.ErrCorrupt):
	case named >= 0 && (kind == errkind.Corrupt || errors.Is(err, reader.ErrGone)):
		key = u.used[named].String()
	case named >= 0 && kind == errkind.Unavailable: // For example, a bucket policy denies access to rollups.
		key = allRollups
	default:
		return u.Reset(), ""
	}

	if len(u.avoided) == maxAvoided || u.avoided[key] != "" {
		key = allRollups
	}
	next.avoided = map[string]string{key: reason}
	maps.Copy(next.avoided, u.avoided)
	return next, reason
}

// withRollups returns the tiers from which to read [mint, maxt]. Their store reads rollups where
// possible. w is nil for a list of series or labels.
func (q *Querier) withRollups(from tiers, mint, maxt int64, w *rollup.Windows, matchers []*labels.Matcher) tiers {
	use := &q.attempt.Rollups
	store, supported := from.store.(reader.PartReader)
	// For less than a day, a rollup would save too little to justify the risk of a second attempt.
	if !supported || mint > from.storeMaxt || uint64(maxt)-uint64(mint) < uint64(rollup.Day-1) {
		return from
	}

	p, key := newRollupPlan(&q.tiers, mint, maxt), ""
	p.avoid = func(id ulid.ULID) string {
		return cmp.Or(use.avoided[id.String()], use.avoided[key], use.avoided[allRollups])
	}
	switch {
	case q.storage.limits.For(q.tenantID).RollupInterval == 0:
		p.record(rollup.DayOf(p.mint), p.lastDay, rawDisabled)
	case len(from.replicas) > 0: // A rollup summarizes each replica separately.
		p.record(rollup.DayOf(p.mint), p.lastDay, rawReplicas)
	case w == nil:
		p.planList()
	default:
		key = fmt.Sprint(w.Need, w.Length, matchers)
		p.planWindows(w)
	}
	if w != nil {
		use.Selectors = append(use.Selectors, SelectorDays{q.tenantID, matchers, p.days})
	}
	if len(p.parts) == 0 {
		return from
	}

	for i := range p.parts {
		if b := &p.parts[i].Block; b.Rollup {
			use.used = append(use.used, b.ULID)
		}
	}
	use.last, from.store = key, store.WithParts(p.parts)
	from.parts = p.parts
	from.storeMaxt = from.view.Cut - 1 // The end of the query must not trim a rollup chunk.
	return from
}

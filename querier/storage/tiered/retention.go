package tiered

import (
	"context"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/tenant"
)

// noRetention is the retention time at which no sample has expired.
const noRetention = math.MinInt64

// retentionTime returns the time from which the tenant's retention periods are measured, in milliseconds since
// the Unix epoch. It returns noRetention if there are no such periods, and while clock skew is detected.
func (s *Storage) retentionTime(tenantID string) int64 {
	if s.limits.For(tenantID).RetentionPeriod > 0 || s.limits.For(tenantID).RetentionRules != nil {
		if now := s.now(); s.opts.ClockCheck.Trusts(now) {
			return now.UnixMilli()
		}
	}
	return noRetention
}

// retentionStartAt is like RetentionStart for a result of retentionTime.
func (s *Storage) retentionStartAt(tenantID string, retentionTime int64) int64 {
	period := s.limits.For(tenantID).RetentionPeriod
	if period <= 0 || retentionTime == noRetention {
		return math.MinInt64
	}
	return retentionTime - period.Milliseconds()
}

// hidden returns the deletions of m and the tenant's retention rules, as far as they affect [mint, maxt].
func (s *Storage) hidden(
	tenantID string, m *manifest.Manifest, retentionTime, mint, maxt int64,
) (*tombstone.Set, error) {
	set, err := s.manifests.deletions(m, mint, maxt)
	rules := s.limits.For(tenantID).RetentionRules
	if err != nil || rules == nil || retentionTime == noRetention {
		return set, err
	}
	return set.WithRetention(rules, retentionTime).InRange(mint, maxt), nil
}

// withoutExpired filters out the series that have no chunk within their retention period and the queried
// time range. It lists the series again for each such period, and reads no samples.
func (q *Querier) withoutExpired(
	ctx context.Context, listed []storage.Series, hints *storage.SelectHints, matchers []*labels.Matcher,
) ([]storage.Series, error) {
	expired := map[string]int64{} // the retention start of each series that has not been found after it
	var starts []int64
	for _, s := range listed {
		if start := q.tiers.deletions.RetentionStart(s.Labels()); start > hints.Start {
			expired[string(s.Labels().Bytes(nil))] = start
			if !slices.Contains(starts, start) {
				starts = append(starts, start)
			}
		}
	}

	var key []byte
	for _, start := range starts {
		retained := *hints
		retained.Start = start
		// The series were counted when they were listed. If the limit in hints causes a series to be missed,
		// the caller repeats the listing with a higher limit.
		set := q.selectBoth(ctx, true, &retained, nil, matchers, func(storage.ChunkSeries) error { return nil })
		for set.Next() {
			if key = set.At().Labels().Bytes(key); expired[string(key)] == start {
				delete(expired, string(key))
			}
		}
		if err := set.Err(); err != nil {
			return nil, err
		}
	}

	return slices.DeleteFunc(slices.Clone(listed), func(s storage.Series) bool {
		key = s.Labels().Bytes(key)
		_, is := expired[string(key)]
		return is
	}), nil
}

// unerasedStage returns the series that b may contain although all their samples up to maxt have expired,
// or nil.
func (p *plan) unerasedStage(b *manifest.Block, maxt int64) *tenant.RetentionStage {
	stage := p.deletions.StageAt(min(b.MaxTime-1, maxt))
	if stage == nil || b.SeriesExpiry.Erased && b.SeriesExpiry.Stage == stage.ID {
		return nil
	}
	return stage
}

// hasUnerased reports whether one of the blocks may contain a series whose samples have all expired.
func (p *plan) hasUnerased(blocks []*manifest.Block) bool {
	return slices.ContainsFunc(blocks, func(b *manifest.Block) bool { return p.unerasedStage(b, math.MaxInt64) != nil })
}

// labelSource is a querier, and the additional matchers with which a label request must read it.
type labelSource struct {
	querier  storage.ChunkQuerier
	matchers []*labels.Matcher
}

// labelSources divides a label request that ends at maxt, so that it skips expired series. Like the time
// range of a label request, this has the precision of a block. querier is t.recent or t.store.
func (t tiers) labelSources(querier storage.ChunkQuerier, maxt int64) (sources []labelSource) {
	store, divisible := querier.(reader.PartReader)
	if !divisible || t.deletions.StageAt(math.MinInt64) == nil {
		return retainedSources(querier, t.deletions.StageAt(maxt))
	}

	parts := t.parts
	if parts == nil {
		for i := range t.blocks {
			parts = append(parts, reader.Part{Block: t.blocks[i]})
		}
	}
	byStage := map[*tenant.RetentionStage][]reader.Part{}
	for i := range parts {
		var stage *tenant.RetentionStage
		if b := &parts[i].Block; !b.Rollup { // planList chooses only rollups without expired series.
			stage = t.unerasedStage(b, maxt)
		}
		byStage[stage] = append(byStage[stage], parts[i])
	}
	for stage, parts := range byStage {
		sources = append(sources, retainedSources(store.WithParts(parts), stage)...)
	}
	return sources
}

// retainedSources returns the sources for the series that are not in stage, which may be nil.
func retainedSources(querier storage.ChunkQuerier, stage *tenant.RetentionStage) (sources []labelSource) {
	if stage == nil {
		return []labelSource{{querier: querier}}
	}
	for _, matchers := range stage.Retained {
		sources = append(sources, labelSource{querier, matchers})
	}
	return sources
}

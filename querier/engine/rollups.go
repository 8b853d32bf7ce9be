package engine

import (
	"time"

	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/storage/tiered"
)

// recordDays reports how selectors read the bucket, in a metric and to Query.DaysRead.
func (q *Query) recordDays(selectors []tiered.SelectorDays) {
	if q.slot != nil && q.slot.lane.forPieces { // The query of a piece reports its days.
		return
	}
	for _, s := range selectors {
		for _, d := range s.Days {
			days := (d.Last-d.First)/rollup.Day + 1
			q.engine.metrics.days.WithLabelValues(sourceOf(d), d.RawReason).Add(float64(days))
		}
	}
	q.selectors = append(q.selectors, selectors...)
}

func sourceOf(d tiered.Days) string {
	if d.RawReason == "" {
		return "rollup"
	}
	return "raw"
}

// DaysRead describes how a selector read consecutive UTC days from the bucket.
type DaysRead struct {
	Tenant string `json:"tenant"`
	// Selector is truncated to about 200 bytes.
	Selector string `json:"selector"`
	// First and Last are inclusive dates, such as 2026-01-31.
	First string `json:"first"`
	Last  string `json:"last"`
	// Source is "rollup" or "raw". Reason explains a raw read.
	Source string `json:"source"`
	Reason string `json:"reason,omitempty"`
}

// maxDaysRead limits the size of the statistics of a query with many selectors and tenants.
const maxDaysRead = 1000

// DaysRead describes the selectors that were evaluated over arrays and covered at least a day. It omits
// steps that came from the result cache, and returns at most 1,000 entries.
func (q *Query) DaysRead() (all []DaysRead) {
	date := func(ms int64) string { return time.UnixMilli(ms).UTC().Format(time.DateOnly) }
	for _, s := range q.selectors {
		text := truncate((&parser.VectorSelector{LabelMatchers: s.Matchers}).String())
		for _, d := range s.Days[:min(len(s.Days), maxDaysRead-len(all))] {
			all = append(all, DaysRead{s.Tenant, text, date(d.First), date(d.Last), sourceOf(d), d.RawReason})
		}
	}
	return all
}

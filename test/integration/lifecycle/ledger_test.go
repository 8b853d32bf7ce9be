package lifecycle

import (
	"context"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/prometheus/prometheus/util/annotations"
)

// Lengths of time in milliseconds.
const (
	minute = int64(time.Minute / time.Millisecond)
	hour   = 60 * minute
	day    = 24 * hour
	week   = 7 * day
)

// ledgerSeries are the series of a ledger, sorted by labels. point.series is an index into this list.
var ledgerSeries = []labels.Labels{
	labels.FromStrings(labels.MetricName, "latency", seriesLabel, "0"),
	labels.FromStrings(labels.MetricName, "level", seriesLabel, "0"),
	labels.FromStrings(labels.MetricName, "level", seriesLabel, "1"),
	labels.FromStrings(labels.MetricName, "level", seriesLabel, "2"),
	labels.FromStrings(labels.MetricName, "requests_total", seriesLabel, "0"),
	labels.FromStrings(labels.MetricName, "requests_total", seriesLabel, "1"),
}

// sample implements chunks.Sample.
type sample struct {
	t int64
	f float64
	h *histogram.Histogram
}

// sampleAt returns the sample of ledgerSeries at p. The value depends only on p, so duplicates never conflict.
func sampleAt(p point) sample {
	noise := uint64(p.t+int64(p.series)) * 0x9e3779b97f4a7c15 >> 40
	sinceReset := p.t % (int64(29+p.series) * hour)
	switch lset := ledgerSeries[p.series]; {
	case noise%150 == 0:
		return sample{t: p.t, f: math.Float64frombits(value.StaleNaN)}
	case lset.Get(labels.MetricName) == "latency":
		h := tsdbutil.GenerateTestHistogram(sinceReset / minute)
		h.CounterResetHint = histogram.UnknownCounterReset
		return sample{t: p.t, h: h}
	case lset.Get(labels.MetricName) == "requests_total":
		return sample{t: p.t, f: float64(sinceReset / 1000)}
	case lset.Get(seriesLabel) == "2" && p.t/day%9 == 0: // A rollup has no sum for this day.
		return sample{t: p.t, f: float64(noise%1000) / 8}
	}
	return sample{t: p.t, f: float64(noise % 1000)}
}

func (s sample) T() int64                      { return s.t }
func (sample) ST() int64                       { return 0 }
func (s sample) F() float64                    { return s.f }
func (s sample) H() *histogram.Histogram       { return s.h }
func (s sample) FH() *histogram.FloatHistogram { return s.h.ToFloat(nil) }
func (s sample) Copy() chunks.Sample           { return s }

func (s sample) Type() chunkenc.ValueType {
	if s.h != nil {
		return chunkenc.ValHistogram
	}
	return chunkenc.ValFloat
}

// selector matches a metric name and a value of seriesLabel. An empty field matches every series.
type selector struct{ metric, series string }

func (s selector) String() string {
	if s.series == "" {
		return s.metric
	}
	return s.metric + `{` + seriesLabel + `="` + s.series + `"}`
}

func (s selector) matches(series int) bool {
	lset := ledgerSeries[series]
	return (s.metric == "" || s.metric == lset.Get(labels.MetricName)) &&
		(s.series == "" || s.series == lset.Get(seriesLabel))
}

// deletion hides the samples of a selector in the inclusive range [mint, maxt].
type deletion struct {
	selector
	id         uint64
	mint, maxt int64
}

// retention keeps the series of a selector for some milliseconds. 0 means forever.
type retention struct {
	selector
	keep int64
}

// ledger determines which samples queries must see. It shares no code with the storage.
type ledger struct {
	// exempt has an entry for each written sample. Deletions up to this ID do not apply to the sample,
	// because it was backfilled after them.
	exempt     map[point]uint64
	deletions  []deletion
	lastID     uint64      // The ID of the newest deletion, even if it was canceled.
	retentions []retention // The first match applies. The last entry matches every series.
}

// add records samples. Earlier deletions apply only if the samples are not new, such as those of a late block.
func (l *ledger) add(points []point, isNew bool) {
	for _, p := range points {
		if _, known := l.exempt[p]; isNew {
			l.exempt[p] = l.lastID
		} else if !known {
			l.exempt[p] = 0
		}
	}
}

func (l *ledger) survives(p point, now int64) bool {
	r := l.retentions[slices.IndexFunc(l.retentions, func(r retention) bool { return r.matches(p.series) })]
	if r.keep > 0 && p.t < now-r.keep {
		return false
	}
	return !slices.ContainsFunc(l.deletions, func(d deletion) bool {
		return d.mint <= p.t && p.t <= d.maxt && d.id > l.exempt[p] && d.matches(p.series)
	})
}

// surviving returns the samples that are neither deleted nor expired at the time now.
func (l *ledger) surviving(now int64) sampleLists {
	return samplesOf(slices.DeleteFunc(slices.Collect(maps.Keys(l.exempt)),
		func(p point) bool { return !l.survives(p, now) }))
}

// sampleLists holds the samples of each of ledgerSeries in time order. It implements storage.Queryable.
type sampleLists [][]chunks.Sample

func samplesOf(points []point) sampleLists {
	times, lists := make([][]int64, len(ledgerSeries)), make(sampleLists, len(ledgerSeries))
	for _, p := range points {
		times[p.series] = append(times[p.series], p.t)
	}
	for series := range times {
		slices.Sort(times[series])
		for _, t := range times[series] {
			lists[series] = append(lists[series], sampleAt(point{series, t}))
		}
	}
	return lists
}

func (l sampleLists) Querier(int64, int64) (storage.Querier, error) {
	return listQuerier{storage.NoopQuerier(), l}, nil
}

type listQuerier struct {
	storage.Querier
	lists sampleLists
}

func (q listQuerier) Select(
	_ context.Context, _ bool, _ *storage.SelectHints, matchers ...*labels.Matcher,
) storage.SeriesSet {
	set := &listSet{}
	for i, lset := range ledgerSeries {
		if !slices.ContainsFunc(matchers, func(m *labels.Matcher) bool { return !m.Matches(lset.Get(m.Name)) }) {
			set.series = append(set.series, storage.NewListSeries(lset, q.lists[i]))
		}
	}
	return set
}

type listSet struct {
	series []storage.Series
	next   int
}

func (s *listSet) Next() bool                      { s.next++; return s.next <= len(s.series) }
func (s *listSet) At() storage.Series              { return s.series[s.next-1] }
func (*listSet) Err() error                        { return nil }
func (*listSet) Warnings() annotations.Annotations { return nil }

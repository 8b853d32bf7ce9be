package lifecycle

import (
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

	"github.com/duramendb/duramen/test/ledger"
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
	canceled   bool
}

func (d *deletion) Covers(p point) bool {
	return !d.canceled && d.mint <= p.t && p.t <= d.maxt && d.matches(p.series)
}

// retention keeps the series of a selector for some milliseconds. 0 means forever.
type retention struct {
	selector
	keep int64
}

// history determines which samples queries must see.
type history struct {
	ledger.Ledger[point]

	deletions  []*deletion // without the canceled deletions
	lastID     uint64      // The ID of the newest deletion, even if it was canceled.
	retentions []retention // The first match applies. The last entry matches every series.
}

// surviving returns the samples that are neither deleted nor expired at the time now.
func (h *history) surviving(now int64) storage.Queryable {
	points := h.Required(func(p point) bool {
		r := h.retentions[slices.IndexFunc(h.retentions, func(r retention) bool { return r.matches(p.series) })]
		return r.keep == 0 || p.t >= now-r.keep
	})
	var series []storage.Series
	for i, samples := range samplesOf(points) {
		series = append(series, storage.NewListSeries(ledgerSeries[i], samples))
	}
	return ledger.Queryable(series)
}

// samplesOf returns the samples of each of ledgerSeries in time order.
func samplesOf(points []point) [][]chunks.Sample {
	times, lists := make([][]int64, len(ledgerSeries)), make([][]chunks.Sample, len(ledgerSeries))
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

package model

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/test/ledger"
)

// seriesID identifies a series by its metric name and the value of its label i. The metric h has histograms.
type seriesID struct{ metric, i string }

func (id seriesID) labels() labels.Labels {
	b := labels.NewBuilder(labels.FromStrings(labels.MetricName, id.metric, "i", id.i))
	if id.metric == deltaMetric {
		b.Set("__temporality__", "delta")
	}
	if strings.HasPrefix(id.i, pairPrefix) {
		b.Set("cluster", id.i)
	}
	return b.Labels()
}

// selector matches the series that have its non-empty fields.
type selector seriesID

func (s selector) matches(id seriesID) bool {
	return cmp.Or(s.metric, id.metric) == id.metric && cmp.Or(s.i, id.i) == id.i
}

func (s selector) String() string { return s.metric + `{i=~"` + cmp.Or(s.i, ".+") + `"}` }

type sample struct {
	series seriesID
	t      int64
	v      float64
}

type deletion struct {
	id         uint64
	selector   selector
	mint, maxt int64 // inclusive
	canceled   bool
	final      bool // true if the test must not cancel the deletion
	compacted  bool // true if the compactor has run since the request
}

func (d *deletion) Covers(s sample) bool {
	return !d.canceled && d.selector.matches(s.series) && d.mint <= s.t && s.t <= d.maxt
}

// history records the acknowledged samples, and the requests that remove samples.
type history struct {
	ledger    ledger.Ledger[sample]
	deletions []*deletion
	// The retention rule expires the samples of this selector before this time.
	expired       selector
	expiredBefore int64
}

// visible returns the samples that queries must return.
func (h *history) visible() []sample {
	return h.ledger.Required(func(s sample) bool { return s.t >= h.expiredBefore || !h.expired.matches(s.series) })
}

// toMatrix groups samples into series, sorted by labels and time.
func toMatrix(samples []sample) promql.Matrix {
	series := map[seriesID]promql.Series{}
	byTime := func(a, b sample) int { return cmp.Compare(a.t, b.t) }
	for _, s := range slices.SortedFunc(slices.Values(samples), byTime) {
		one := series[s.series]
		one.Metric = s.series.labels()
		if s.series.metric == "h" {
			one.Histograms = append(one.Histograms, promql.HPoint{T: s.t, H: &histogram.FloatHistogram{
				Count: s.v, Sum: s.v, PositiveSpans: []histogram.Span{{Length: 1}}, PositiveBuckets: []float64{s.v},
			}})
		} else {
			one.Floats = append(one.Floats, promql.FPoint{T: s.t, F: s.v})
		}
		series[s.series] = one
	}
	return slices.SortedFunc(maps.Values(series), compareSeries)
}

func compareSeries(a, b promql.Series) int { return labels.Compare(a.Metric, b.Metric) }

func toSeries(samples []sample) (series []storage.Series) {
	for _, s := range toMatrix(samples) {
		series = append(series, promql.NewStorageSeries(s))
	}
	return series
}

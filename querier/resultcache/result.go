package resultcache

import (
	"cmp"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
)

// Steps describes the timestamps at which a range query is evaluated. All fields are in
// milliseconds, and both Start and End are inclusive.
type Steps struct{ Start, End, Step int64 }

// Count returns the number of evaluation timestamps.
func (s Steps) Count() int64 { return (s.End-s.Start)/s.Step + 1 }

// within returns the steps of s that lie in [mint, maxt]. If there are none, the result's Start is
// greater than its End.
func (s Steps) within(mint, maxt int64) Steps {
	if mint > s.Start {
		s.Start += (mint - s.Start + s.Step - 1) / s.Step * s.Step
	}
	if maxt < s.End {
		s.End -= (s.End - maxt + s.Step - 1) / s.Step * s.Step
	}
	return s
}

// Result is the cached result of a range query, together with a fingerprint of the data that it was
// computed from. It must not be modified once it is in the cache.
type Result struct {
	Steps
	// Back and Ahead are how far before and after its timestamp each step reads samples, in
	// milliseconds.
	Back, Ahead int64
	// Matrix holds the result series, sorted by labels. Its point slices must not be shared with
	// Prometheus' engine, which reuses them.
	Matrix promql.Matrix
	// Texts holds the JSON encoding of each series' points. It is nil if the points were not
	// encoded or the encoding did not fit into the cache.
	Texts [][]byte
	// Used is the amount of limited resources that the evaluation consumed.
	Used Usage
	// Notes holds the texts of the PromQL annotations that do not identify their steps.
	// TimedAnnotations holds the annotations that do.
	Notes            []string
	TimedAnnotations []TimedAnnotation
	// Content is the fingerprint of the stored data before the query read anything. Changed lists
	// the time ranges whose data changed during the evaluation.
	Content Content
	Changed []Times
}

// Usage records how much of each limited resource a query used, such as series and memory.
//
// If a query is split into time ranges, their usages are added up. The sum is only an estimate for
// the unsplit query, and is usually too high. It can be too low for short-lived series, because the
// unsplit query allocates space for each series over the whole time range.
type Usage struct {
	Series  int     // number of selected series
	Bytes   int64   // memory for the selected series and for function results
	Samples int     // peak number of samples held by the engine
	Matched float64 // steps of regular expression matching
}

// Add adds the usage of another sub-range to u.
func (u *Usage) Add(v Usage) {
	u.Series += v.Series
	u.Bytes += v.Bytes
	u.Samples += v.Samples
	u.Matched += v.Matched
}

// maxMergeGap decides when two uncached time ranges of a query are evaluated as one range: if they
// are at most this many milliseconds apart. Recomputing the cached results between them is cheaper
// than a second evaluation, whose series lookup costs as much as reading a few hours of samples.
const maxMergeGap = int64(time.Hour / time.Millisecond)

// Outdated determines which time ranges of the range query s must be evaluated, because this cached
// result lacks them or their samples have changed. To detect changes, it uses the "now" argument, a
// fingerprint of the currently stored data.
//
// The first result lists these ranges, sorted and aligned with the cached steps. The second result
// lists the cached PromQL annotations that are still valid.
func (a *Result) Outdated(s Steps, now Content) (runs []Steps, valid []TimedAnnotation) {
	add := func(mint, maxt int64) {
		if run := s.within(mint, maxt); run.Start <= run.End {
			runs = append(runs, run)
		}
	}

	add(s.Start, a.Start-1)
	add(a.End+1, s.End)
	for _, c := range append(a.Content.Changed(now, Times{s.Start - a.Back, s.End + a.Ahead}), a.Changed...) {
		add(c.Mint-a.Ahead, c.Maxt+a.Back)
	}
	if len(runs) == 0 && len(a.Notes) > 0 {
		add(s.End, s.End) // so that the engine produces the annotations again
	}

	// An invalid timed annotation makes its steps outdated, which can invalidate more annotations.
	for before := a.TimedAnnotations; ; before = valid {
		runs, valid = s.mergeNearby(runs), nil
		for _, d := range before {
			if d.stillValid(s, runs) {
				valid = append(valid, d)
			} else {
				add(d.Mint, d.Maxt)
			}
		}
		if len(valid) == len(before) {
			break
		}
	}

	// At this point there is a gap between any two sub-ranges. Only splitting a long one produces
	// adjacent sub-ranges (see SplitsLongRanges).
	var parts []Steps
	for _, run := range runs {
		for n := int64(3); n > 1 && a.SplitsLongRanges(s) && run.End-run.Start > n*s.minSplitLength(); n-- {
			first := run.within(run.Start, run.Start+(run.End-run.Start)/n)
			parts = append(parts, first)
			run.Start = first.End + run.Step
		}
		parts = append(parts, run)
	}
	return parts, valid
}

// SplitsLongRanges reports whether each uncached time range of the query s should be evaluated in
// up to three pieces. It is true if the query is long and the cached result has a PromQL info
// message that applies to a time range. A later query can reuse such a message only if the query
// spans the message's whole range, which is more likely for short pieces.
func (a *Result) SplitsLongRanges(s Steps) bool {
	// After a split, the annotation of the middle piece stays reusable when the query moves forward
	// in time.
	return len(a.TimedAnnotations) > 0 && s.End-s.Start > 6*s.minSplitLength()
}

// minSplitSteps is the number of steps below which the fixed cost of an evaluation dominates.
const minSplitSteps = 64

// minSplitLength returns the minimum length, in milliseconds, of the sub-ranges into which an
// outdated part of a cached query result is split for re-evaluation. Shorter sub-ranges are not
// worth evaluating separately.
func (s Steps) minSplitLength() int64 { return max(maxMergeGap, minSplitSteps*s.Step) }

// mergeNearby sorts the given step ranges and merges the ranges that overlap or are separated by a
// small gap. It reuses the memory of its argument.
func (s Steps) mergeNearby(runs []Steps) []Steps {
	slices.SortFunc(runs, func(a, b Steps) int { return cmp.Compare(a.Start, b.Start) })
	n := 0
	for _, run := range runs {
		if n > 0 && run.Start-runs[n-1].End <= max(maxMergeGap, s.Step) {
			runs[n-1].End = max(runs[n-1].End, run.End)
			continue
		}
		runs[n] = run
		n++
	}
	return runs[:n]
}

// Piece is the result of a range query for a sub-range of its steps. Matrix must be sorted by
// labels.
type Piece struct {
	Steps
	Matrix promql.Matrix
}

// Join builds the result of a range query over s from cached and newly evaluated data. The pieces
// argument holds the newly evaluated sub-ranges, and must be in time order. All other steps come
// from the cached result.
//
// The returned matrix has its own sample slices, but shares labels and histograms with the inputs.
func (a *Result) Join(s Steps, pieces []Piece) promql.Matrix {
	var all []Piece // in time order
	for _, p := range pieces {
		all = append(all, Piece{s.within(s.Start, p.Start-1), a.Matrix}, p)
		s.Start = p.End + s.Step
	}
	return join(append(all, Piece{s, a.Matrix}))
}

// join combines partial results of a range query into one result, by concatenating the points of
// each series. The partial results must be in time order.
func join(pieces []Piece) (out promql.Matrix) {
	for {
		var next *labels.Labels
		for _, p := range pieces {
			if len(p.Matrix) > 0 && (next == nil || labels.Compare(p.Matrix[0].Metric, *next) < 0) {
				next = &p.Matrix[0].Metric
			}
		}
		if next == nil {
			return out
		}

		s, floats, histograms := promql.Series{Metric: *next}, [][]promql.FPoint(nil), [][]promql.HPoint(nil)
		for i := range pieces {
			p := &pieces[i]
			if len(p.Matrix) > 0 && labels.Equal(p.Matrix[0].Metric, s.Metric) {
				floats = append(floats,
					pointsOf(p.Steps, p.Matrix[0].Floats, func(f promql.FPoint) int64 { return f.T }))
				histograms = append(histograms,
					pointsOf(p.Steps, p.Matrix[0].Histograms, func(h promql.HPoint) int64 { return h.T }))
				p.Matrix = p.Matrix[1:]
			}
		}
		if s.Floats, s.Histograms = slices.Concat(floats...),
			slices.Concat(histograms...); len(s.Floats)+len(s.Histograms) > 0 {
			out = append(out, s)
		}
	}
}

// pointsOf returns the points whose timestamps lie in [s.Start, s.End]. points must be sorted by
// time.
func pointsOf[P any](s Steps, points []P, at func(P) int64) []P {
	index := func(t int64) int {
		i, _ := slices.BinarySearchFunc(points, t, func(p P, t int64) int { return cmp.Compare(at(p), t) })
		return i
	}
	if s.Start > s.End {
		return nil
	}
	return points[index(s.Start):index(s.End+1)]
}

// bytes returns the approximate memory size of the result.
func (a *Result) bytes() int64 {
	const result, annotation, series, point, histogram, bucket = 500, 200, 150, 16, 250, 8
	n := result + 16*(len(a.Content)+len(a.Changed)) + annotation*len(a.TimedAnnotations)
	for _, s := range a.Matrix {
		n += series + int(s.Metric.ByteSize()) + point*(len(s.Floats)+len(s.Histograms))
		for _, p := range s.Histograms {
			n += histogram +
				bucket*(len(p.H.PositiveBuckets)+len(p.H.NegativeBuckets)+len(p.H.PositiveSpans)+len(p.H.NegativeSpans))
		}
	}
	for _, text := range a.Texts {
		n += cap(text)
	}
	return int64(n)
}

package samplemerge

import (
	"cmp"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// source is one input of a sample merge, positioned at its current sample.
type source struct {
	it  chunkenc.Iterator
	t   int64
	typ chunkenc.ValueType
	// won is the number of the last output sample whose value this source held. If it is the number
	// of the previous output sample, the source's current sample directly continues the output.
	won uint64
	// value is the current histogram, loaded for comparison. It is empty for a float sample. It may
	// alias memory of the source's iterator. The scratch histograms belong to the merge, and the
	// iterator may decode into them.
	value     histogramValue
	scratchH  *histogram.Histogram
	scratchFH *histogram.FloatHistogram
}

// milliseconds is a timestamp in milliseconds since the Unix epoch. The alias also stops go vet
// from mistaking Seek for io.Seeker's method.
type milliseconds = int64

// iterator merges the samples of several sources in time order. It does not allocate for float
// samples. BenchmarkSeries measures it.
type iterator struct {
	sources []source
	// ahead holds the sources that are positioned after the current sample, in descending time
	// order.
	ahead []*source
	// group holds the sources that are positioned at the current timestamp. The first source holds
	// the winning value.
	group []*source

	started bool
	// output is the sequence number of the current sample. Seek skips a number to invalidate the
	// next counter reset hint.
	output uint64
	t      int64
	typ    chunkenc.ValueType
	st     int64
	// follows is true if the previous output sample is also the previous sample in the current
	// source. It applies only if the group has one source.
	follows bool
	// hint is the counter reset hint of the current sample if the group has several sources.
	hint histogram.CounterResetHint
	err  error
}

// reset prepares the iterator to merge the given sources. It reuses the existing source iterators.
func (it *iterator) reset(sources []storage.Series) {
	if cap(it.sources) < len(sources) {
		grown := make([]source, len(sources))
		copy(grown, it.sources[:cap(it.sources)])
		it.sources = grown
	}

	it.sources = it.sources[:len(sources)]
	for i, s := range sources {
		src := &it.sources[i]
		src.it, src.t, src.typ, src.won = s.Iterator(src.it), math.MinInt64, chunkenc.ValNone, 0
	}

	it.ahead, it.group = it.ahead[:0], it.group[:0]
	it.started, it.output, it.typ, it.err = false, 1, chunkenc.ValNone, nil
}

// Next advances to the next distinct timestamp.
func (it *iterator) Next() chunkenc.ValueType {
	if it.err != nil {
		return chunkenc.ValNone
	}
	if !it.started {
		return it.start()
	}
	if it.typ == chunkenc.ValNone {
		return chunkenc.ValNone
	}

	if len(it.group) == 1 {
		// Fast path: one source supplies many consecutive samples while the other sources are ahead
		// or exhausted.
		src := it.group[0]
		if typ := it.advance(src); typ != chunkenc.ValNone && (len(it.ahead) == 0 || src.t < it.earliest().t) {
			return it.single(src)
		}
	} else {
		for _, src := range it.group {
			it.advance(src)
		}
	}

	for _, src := range it.group {
		it.push(src, src.typ)
	}
	it.group = it.group[:0]
	return it.gather()
}

// Seek advances to the first sample at or after t. It does nothing if the current sample is already
// at or after t.
func (it *iterator) Seek(t milliseconds) chunkenc.ValueType {
	if it.err != nil {
		return chunkenc.ValNone
	}
	if !it.started {
		it.start()
	}

	// A histogram keeps its counter reset hint only if the merge has seen its predecessor. A plain
	// chunk returns the same hint after Seek and after Next, and the merge must do the same.
	// Otherwise the result of a query would depend on whether replicas cut their chunks alike.
	for it.typ != chunkenc.ValNone && it.typ != chunkenc.ValFloat && it.t < t {
		it.Next()
	}
	if it.typ == chunkenc.ValNone || it.t >= t {
		return it.typ
	}

	it.output++ // The current sample is not the direct predecessor of the next one.
	for src := it.earliest(); src != nil && src.t < t; src = it.earliest() {
		it.group, it.ahead = append(it.group, src), it.ahead[:len(it.ahead)-1]
	}
	for _, src := range it.group {
		it.push(src, src.it.Seek(t))
	}
	it.group = it.group[:0]
	return it.gather()
}

// start begins the merge by advancing each input iterator to its first sample. It sorts the inputs
// by timestamp only once, at the end, because there may be hundreds.
func (it *iterator) start() chunkenc.ValueType {
	for i := range it.sources {
		it.push(&it.sources[i], it.sources[i].it.Next())
	}
	it.started = true
	slices.SortFunc(it.ahead, func(a, b *source) int { return cmp.Compare(b.t, a.t) })
	return it.gather()
}

// advance moves src, one of the inputs being merged, to its first sample after the merged
// iterator's current timestamp. It returns the sample's type, or ValNone if src is exhausted.
func (it *iterator) advance(src *source) chunkenc.ValueType {
	for {
		src.typ = src.it.Next()
		if src.typ == chunkenc.ValNone {
			return chunkenc.ValNone
		}
		if src.t = src.it.AtT(); src.t > it.t {
			return src.typ
		}
	}
}

// push inserts the source src into it.ahead, the sorted list of sources that have samples left to
// merge. typ is the type of the source's current sample. An exhausted source is dropped. If the
// source failed, push records the error, which stops the merge.
func (it *iterator) push(src *source, typ chunkenc.ValueType) {
	src.typ = typ
	if typ == chunkenc.ValNone {
		if err := src.it.Err(); err != nil && it.err == nil {
			it.err = err
		}
		return
	}

	src.t = src.it.AtT()
	it.ahead = append(it.ahead, src)
	// Insertion sort, because few sources are usually earlier.
	for i := len(it.ahead) - 1; it.started && i > 0 && it.ahead[i-1].t < src.t; i-- {
		it.ahead[i-1], it.ahead[i] = src, it.ahead[i-1]
	}
}

// earliest returns the input iterator whose next sample has the lowest timestamp, or nil if no
// input has a sample waiting to be merged.
func (it *iterator) earliest() *source {
	if len(it.ahead) == 0 {
		return nil
	}
	return it.ahead[len(it.ahead)-1]
}

// gather advances the merging iterator to the next timestamp. It collects all inputs that have a
// sample at that timestamp, chooses one of their values, and returns the type of that value.
func (it *iterator) gather() chunkenc.ValueType {
	src := it.earliest()
	if it.err != nil || src == nil {
		it.typ = chunkenc.ValNone
		return chunkenc.ValNone
	}

	for next := src; next != nil && next.t == src.t; next = it.earliest() {
		it.group, it.ahead = append(it.group, next), it.ahead[:len(it.ahead)-1]
	}
	switch {
	case len(it.group) == 1:
		return it.single(src)
	case it.unanimous():
		return it.typ
	default:
		return it.elect()
	}
}

// single makes the current sample of the input iterator src the next output of the merge. It
// handles the case in which no other input has a sample at the same timestamp.
func (it *iterator) single(src *source) chunkenc.ValueType {
	it.follows = src.won == it.output
	it.output++
	src.won = it.output
	it.t, it.typ = src.t, src.typ
	return src.typ
}

// unanimous is the fast path for the common case that all sources have the same float value at the
// current timestamp, so there is no conflict to resolve. It halves the cost per sample. It returns
// false if the fast path does not apply.
func (it *iterator) unanimous() bool {
	first := it.group[0]
	if first.typ != chunkenc.ValFloat {
		return false
	}

	_, v := first.it.At()
	st, differs := first.it.AtST(), false
	for _, src := range it.group[1:] {
		if src.typ != chunkenc.ValFloat {
			return false
		}
		if _, other := src.it.At(); math.Float64bits(other) != math.Float64bits(v) {
			return false
		}
		differs = differs || src.it.AtST() != st
	}

	it.output++
	for _, src := range it.group {
		src.won = it.output
	}
	if differs {
		st = electStartTimestamp(it.group, it.output)
	}
	it.t, it.typ, it.st = first.t, chunkenc.ValFloat, st
	return true
}

// elect chooses one sample when several sources, such as replicas, have a sample at the current
// timestamp. It moves the winning source to it.group[0] and returns the sample's type. See [Series]
// for the rules that select the winner.
func (it *iterator) elect() chunkenc.ValueType {
	for _, src := range it.group {
		src.load()
	}

	best, bestVotes := it.group[0], it.votes(it.group[0])
	if bestVotes < len(it.group) {
		for _, src := range it.group[1:] {
			votes := it.votes(src)
			if votes > bestVotes || votes == bestVotes && src.compare(best) > 0 {
				best, bestVotes = src, votes
			}
		}
	}

	// Sources with the winning value can still differ in empty bucket layout, start timestamp and
	// counter reset hint. Each of these is chosen independently of the order of the sources.
	it.hint = histogram.UnknownCounterReset
	front, hinted, gauge := -1, false, false
	for i, src := range it.group {
		if src.compare(best) != 0 {
			continue
		}
		if front < 0 || src.value.compareLayout(&it.group[front].value) > 0 {
			front = i
		}
		hint := src.value.hint
		gauge = gauge || hint == histogram.GaugeType
		if src.won == it.output {
			if hinted && hint != it.hint {
				hint = histogram.UnknownCounterReset
			}
			it.hint, hinted = hint, true
		}
		src.won = it.output + 1
	}
	if gauge {
		it.hint = histogram.GaugeType
	}

	it.output++
	it.st = electStartTimestamp(it.group, it.output)
	it.group[0], it.group[front] = it.group[front], it.group[0]
	it.t, it.typ = it.group[0].t, it.group[0].typ
	return it.typ
}

// votes counts how many of the series being merged have the same value as src at the current
// timestamp. The count includes src.
func (it *iterator) votes(src *source) int {
	n := 0
	for _, other := range it.group {
		if other == src || src.compare(other) == 0 {
			n++
		}
	}
	return n
}

// load decodes the current histogram sample of this input iterator into a reusable buffer, and sets
// s.value from it.
func (s *source) load() {
	s.value = histogramValue{}
	switch s.typ {
	case chunkenc.ValHistogram:
		if s.scratchH == nil {
			s.scratchH = &histogram.Histogram{}
		}
		_, h := s.it.AtHistogram(s.scratchH)
		s.value = valueOfHistogram(h)
	case chunkenc.ValFloatHistogram:
		if s.scratchFH == nil {
			s.scratchFH = &histogram.FloatHistogram{}
		}
		_, h := s.it.AtFloatHistogram(s.scratchFH)
		s.value = valueOfFloatHistogram(h)
	}
}

// stale reports whether the source's current value is a staleness marker.
func (s *source) stale() bool {
	if s.typ != chunkenc.ValFloat {
		return value.IsStaleNaN(s.value.sum)
	}
	_, v := s.it.At()
	return value.IsStaleNaN(v)
}

// compare orders the current sample values of two series that are being merged. Staleness markers
// sort first. Other values are ordered by sample type and then by their bit pattern. The result is
// zero if the values are identical.
func (s *source) compare(other *source) int {
	if s.typ == chunkenc.ValFloat && other.typ == chunkenc.ValFloat {
		_, a := s.it.At()
		_, b := other.it.At()
		if c := compareFloats(a, b); c == 0 || !value.IsStaleNaN(a) && !value.IsStaleNaN(b) {
			return c // Almost always 0.
		}
	}

	stale := s.stale()
	switch {
	case stale != other.stale():
		if stale {
			return -1
		}
		return 1
	case s.typ != other.typ:
		return int(s.typ) - int(other.typ)
	default:
		return s.value.compare(&other.value)
	}
}

// At returns the current float sample.
func (it *iterator) At() (int64, float64) { return it.group[0].it.At() }

// AtHistogram returns the current integer histogram. It drops the histogram's counter reset hint if
// merging placed a different sample before it, because the hint is only valid relative to the
// original previous sample.
func (it *iterator) AtHistogram(reuse *histogram.Histogram) (int64, *histogram.Histogram) {
	t, h := it.group[0].it.AtHistogram(reuse)
	if want := it.hintFor(h.CounterResetHint); h.CounterResetHint != want {
		h = owned(h, reuse)
		h.CounterResetHint = want
	}
	return t, h
}

// AtFloatHistogram is like AtHistogram but returns a float histogram. It converts integer
// histograms.
func (it *iterator) AtFloatHistogram(reuse *histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	t, fh := it.group[0].it.AtFloatHistogram(reuse)
	if want := it.hintFor(fh.CounterResetHint); fh.CounterResetHint != want {
		fh = owned(fh, reuse)
		fh.CounterResetHint = want
	}
	return t, fh
}

// owned returns a histogram whose counter reset hint can be modified safely. If h is the caller's
// own buffer (reuse), it returns h. Otherwise h may belong to a source iterator, so it returns a
// shallow copy.
func owned[H histogram.Histogram | histogram.FloatHistogram](h, reuse *H) *H {
	if h == reuse {
		return h
	}
	shallow := *h
	return &shallow
}

// hintFor returns the counter reset hint for the current histogram of the merged series. The
// sourceHint argument is the hint that the histogram had before merging, which may no longer be
// correct.
func (it *iterator) hintFor(sourceHint histogram.CounterResetHint) histogram.CounterResetHint {
	switch {
	case len(it.group) > 1:
		return it.hint
	case it.follows || sourceHint == histogram.GaugeType:
		return sourceHint
	default:
		return histogram.UnknownCounterReset
	}
}

// AtT returns the current timestamp in milliseconds.
func (it *iterator) AtT() int64 { return it.t }

// AtST returns the start timestamp of the current sample. If several sources hold the sample,
// electStartTimestamp chooses it.
func (it *iterator) AtST() int64 {
	if len(it.group) == 1 {
		return it.group[0].it.AtST()
	}
	return it.st
}

// Err returns the first error of any source. The merge stops at that error instead of continuing
// with the remaining sources.
func (it *iterator) Err() error { return it.err }

// electStartTimestamp chooses the start timestamp of a sample that several replicas or other inputs
// have supplied. The most common start timestamp wins, or the latest in a tie. Only the inputs that
// supplied the value already chosen for the sample get a vote.
func electStartTimestamp(group []*source, won uint64) (best int64) {
	bestVotes := 0
	for _, src := range group {
		st := src.it.AtST()
		// A source supplied the chosen value if src.won equals won. A start timestamp of zero means
		// unknown and gets no vote, because some ingestion paths drop start timestamps.
		if src.won != won || st == 0 || bestVotes > 0 && st == best {
			continue
		}
		votes := 0
		for _, other := range group {
			if other.won == won && other.it.AtST() == st {
				votes++
			}
		}
		if votes > bestVotes || votes == bestVotes && st > best {
			best, bestVotes = st, votes
		}
	}
	return best
}

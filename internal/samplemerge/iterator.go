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

// source is one input of the merge, standing at its current sample.
type source struct {
	it  chunkenc.Iterator
	t   int64
	typ chunkenc.ValueType
	// won is the number of the last output whose value this source held. An input sample continues the output without a
	// gap when the sample before it won the output before.
	won uint64
	// value is the current histogram, loaded for a comparison, and empty for a float. It may belong to the source; the scratch
	// space, which a source may fill, is ours.
	value     content
	scratchH  *histogram.Histogram
	scratchFH *histogram.FloatHistogram
}

// milliseconds since the Unix epoch. (As an alias it also keeps vet from taking Seek for an io.Seeker's.)
type milliseconds = int64

// iterator merges its sources by time. BenchmarkSeries measures it; floats cost no allocation.
type iterator struct {
	sources []source
	// ahead holds the sources that are ahead of the current sample, the earliest last.
	ahead []*source
	// group holds the sources that stand at the current sample's time. The first one holds the value that won.
	group []*source

	started bool
	// output numbers the samples returned; a jump breaks the chain of counter resets.
	output uint64
	t      int64
	typ    chunkenc.ValueType
	st     int64
	// follows says that the current sample, of a single source, directly follows the one before it in that source.
	follows bool
	// hint is the counter reset hint of the current sample when several sources hold it.
	hint histogram.CounterResetHint
	err  error
}

// reset prepares it for the given sources and reuses the iterators that it already has.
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

// Next advances to the next distinct time.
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
		// The common case: one source for a while, the others far ahead or done.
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

// Seek advances to the first sample at or after t. It stays where it is when the current sample qualifies.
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

// start moves each source to its first sample, and sorts them once: there may be hundreds.
func (it *iterator) start() chunkenc.ValueType {
	for i := range it.sources {
		it.push(&it.sources[i], it.sources[i].it.Next())
	}
	it.started = true
	slices.SortFunc(it.ahead, func(a, b *source) int { return cmp.Compare(b.t, a.t) })
	return it.gather()
}

// advance moves src to its next sample behind the current time and returns its type.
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

// push puts a source that stands at a sample of the given type into the list. A source that is done is left out; one
// that failed fails the merge.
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
	for i := len(it.ahead) - 1; it.started && i > 0 && it.ahead[i-1].t < src.t; i-- { // mostly few are earlier
		it.ahead[i-1], it.ahead[i] = src, it.ahead[i-1]
	}
}

// earliest returns the source that is next, nil when there is none.
func (it *iterator) earliest() *source {
	if len(it.ahead) == 0 {
		return nil
	}
	return it.ahead[len(it.ahead)-1]
}

// gather moves all sources with the earliest time from the list to the group and decides the current sample.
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

// single makes the sample of the only source in the group the current one.
func (it *iterator) single(src *source) chunkenc.ValueType {
	it.follows = src.won == it.output
	it.output++
	src.won = it.output
	it.t, it.typ = src.t, src.typ
	return src.typ
}

// unanimous is the short way through elect for the most common overlap, equal floats: it halves the cost of a sample.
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
		st = startOf(it.group, it.output)
	}
	it.t, it.typ, it.st = first.t, chunkenc.ValFloat, st
	return true
}

// elect makes the winner among the group's values the current sample and moves a source that holds it to the front.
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

	// Sources that hold the winning value may differ in what is not the value: layout of empty buckets, start timestamp
	// and hint. Each is chosen without regard to the order of the sources.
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
	it.st = startOf(it.group, it.output)
	it.group[0], it.group[front] = it.group[front], it.group[0]
	it.t, it.typ = it.group[0].t, it.group[0].typ
	return it.typ
}

// votes counts the sources of the group that hold the value of src, itself included.
func (it *iterator) votes(src *source) int {
	n := 0
	for _, other := range it.group {
		if other == src || src.compare(other) == 0 {
			n++
		}
	}
	return n
}

// load decodes the source's current histogram into its scratch space.
func (s *source) load() {
	s.value = content{}
	switch s.typ {
	case chunkenc.ValHistogram:
		if s.scratchH == nil {
			s.scratchH = &histogram.Histogram{}
		}
		_, h := s.it.AtHistogram(s.scratchH)
		s.value = contentOf(h)
	case chunkenc.ValFloatHistogram:
		if s.scratchFH == nil {
			s.scratchFH = &histogram.FloatHistogram{}
		}
		_, h := s.it.AtFloatHistogram(s.scratchFH)
		s.value = contentOfFloats(h)
	}
}

// stale reports whether the source's current value is a stale marker.
func (s *source) stale() bool {
	if s.typ != chunkenc.ValFloat {
		return value.IsStaleNaN(s.value.sum)
	}
	_, v := s.it.At()
	return value.IsStaleNaN(v)
}

// compare orders the current values of two sources: stale markers before all else, then by type, then by bits. Zero means that they
// are the same value.
func (s *source) compare(other *source) int {
	if s.typ == chunkenc.ValFloat && other.typ == chunkenc.ValFloat {
		_, a := s.it.At()
		_, b := other.it.At()
		if c := compareFloats(a, b); c == 0 || !value.IsStaleNaN(a) && !value.IsStaleNaN(b) {
			return c // nearly always 0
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

// AtHistogram returns the current integer histogram. A counter's reset hint is kept only when the sample before it in
// the output is also the sample before it in the source: elsewhere it would speak of another sample.
func (it *iterator) AtHistogram(reuse *histogram.Histogram) (int64, *histogram.Histogram) {
	t, h := it.group[0].it.AtHistogram(reuse)
	if want := it.hintFor(h.CounterResetHint); h.CounterResetHint != want {
		h = owned(h, reuse)
		h.CounterResetHint = want
	}
	return t, h
}

// AtFloatHistogram is AtHistogram for float histograms; integer histograms are converted.
func (it *iterator) AtFloatHistogram(reuse *histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	t, fh := it.group[0].it.AtFloatHistogram(reuse)
	if want := it.hintFor(fh.CounterResetHint); fh.CounterResetHint != want {
		fh = owned(fh, reuse)
		fh.CounterResetHint = want
	}
	return t, fh
}

// owned returns a histogram whose hint may be changed. A source may own the one that it returns, unless that is the caller's.
func owned[H histogram.Histogram | histogram.FloatHistogram](h, reuse *H) *H {
	if h == reuse {
		return h
	}
	shallow := *h
	return &shallow
}

// hintFor returns the hint that the current histogram is returned with, given the one that its source has.
func (it *iterator) hintFor(own histogram.CounterResetHint) histogram.CounterResetHint {
	switch {
	case len(it.group) > 1:
		return it.hint
	case it.follows || own == histogram.GaugeType:
		return own
	default:
		return histogram.UnknownCounterReset
	}
}

// AtT returns the current time in milliseconds.
func (it *iterator) AtT() int64 { return it.t }

// AtST returns the current start timestamp, as startOf chooses it when several sources hold the sample.
func (it *iterator) AtST() int64 {
	if len(it.group) == 1 {
		return it.group[0].it.AtST()
	}
	return it.st
}

// Err returns the first error of any source. The merge ends there: the samples of the others are not returned alone.
func (it *iterator) Err() error { return it.err }

// startOf returns the start timestamp for a sample that several sources hold with the same value, those of the group
// whose won is the given number: of the known ones the one that most of these sources have, then the latest. A source
// that has none, which is 0, says nothing about it: the sample may have come by a way that drops start timestamps.
func startOf(group []*source, won uint64) (best int64) {
	bestVotes := 0
	for _, src := range group {
		st := src.it.AtST()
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

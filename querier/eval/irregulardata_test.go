package eval

import (
	"context"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/querier/eval/array"
)

// point implements chunks.Sample.
type point struct {
	t  int64
	f  float64
	h  *histogram.Histogram
	fh *histogram.FloatHistogram
}

func (p point) T() int64                      { return p.t }
func (point) ST() int64                       { return 0 }
func (p point) F() float64                    { return p.f }
func (p point) H() *histogram.Histogram       { return p.h }
func (p point) FH() *histogram.FloatHistogram { return p.fh }
func (p point) Copy() chunks.Sample           { return p }

func (p point) Type() chunkenc.ValueType {
	switch {
	case p.h != nil:
		return chunkenc.ValHistogram
	case p.fh != nil:
		return chunkenc.ValFloatHistogram
	}
	return chunkenc.ValFloat
}

// chance returns an event with a random rate. Most events never occur, so many series have only one kind of
// irregularity. A fast path that another irregularity would disable is then still tested.
func chance(r *rand.Rand) func() bool {
	if r.IntN(4) > 0 {
		return func() bool { return false }
	}
	n := oneOf(r, 3, 15, 100)
	return func() bool { return r.IntN(n) == 0 }
}

// irregularTimes returns timestamps in [from, to). Most are multiples of every, so they lie exactly on the
// boundaries of windows, steps, hours and days.
func irregularTimes(r *rand.Rand, from, to, every int64) (times []int64) {
	late, missed, outage := chance(r), chance(r), chance(r)
	if r.IntN(4) == 0 {
		from += every * r.Int64N((to-from)/every)
		to = min(to, from+every*oneOf(r, 1, 2, 3, 1+r.Int64N(100)))
	}
	for at := from + oneOf(r, 0, 0, 0, 1, every-1, r.Int64N(every)); at < to; at += every {
		switch {
		case missed():
		case late():
			times = append(times, at+oneOf(r, 1, every-1, r.Int64N(every)))
		default:
			times = append(times, at)
		}
		if outage() {
			at += every * r.Int64N(oneOf[int64](r, 5, 30, 100))
		}
	}
	return times
}

// irregularFloats returns a function that generates the values of a counter or a gauge.
func irregularFloats(r *rand.Rand) func() float64 {
	reset, special := chance(r), chance(r)
	negativeZero := math.Copysign(0, -1)
	specials := []float64{0, negativeZero, math.NaN(), math.Inf(1), math.Inf(-1), 1e308, 1 << 53, -1 << 63, 0.1, 5e-324}
	if r.IntN(3) > 0 {
		specials = []float64{oneOf(r, specials...)}
	}
	v, unit := oneOf(r, 0., 0, 5, -40, 1<<46), oneOf(r, 1, 1, 1, 100, math.Pi)
	growth, decline := oneOf(r, 1, 2, 2, 1000), oneOf(r, 0, 0, 0, 1)
	return func() float64 {
		if v += float64(r.IntN(growth) - decline*r.IntN(growth)); reset() {
			v = oneOf(r, 0, v-1)
		}
		switch {
		case special():
			return oneOf(r, specials...)
		case v == 0 && specials[0] == 0:
			return oneOf(r, 0, specials[0])
		}
		return v / unit
	}
}

// irregularHistograms returns a function that generates native histograms. Unlike scraped.nextHistogram, it also
// resets a histogram without a change of its layout, and changes the layout without a reset.
func irregularHistograms(r *rand.Rand, custom bool) func() *histogram.Histogram {
	var o observed
	o.restart(r, custom)
	restart, reset, shrink, grow, coarsen := chance(r), chance(r), chance(r), chance(r), chance(r)
	special, toggle, idle, compact := chance(r), chance(r), r.IntN(4) == 0, r.IntN(2) == 0
	gauge, coarse := r.IntN(6) == 0, false
	return func() *histogram.Histogram {
		if !idle || r.IntN(10) == 0 {
			o.observe(r)
		}
		if restart() {
			o.restart(r, custom != (r.IntN(4) == 0))
		}
		if reset() {
			o.zero, o.sum = 0, 0
			clear(o.up)
			clear(o.down)
		}
		if i := r.IntN(len(o.up) - 1); shrink() { // Only one bucket reveals this reset.
			o.up[i], o.up[i+1] = 0, o.up[i]+o.up[i+1]
		}
		if grow() && len(o.up) < 16 {
			if o.bounds == nil {
				o.up, o.offset = slices.Insert(o.up, 0, 0), o.offset-1
			} else {
				o.up, o.bounds = append(o.up, 0), append(slices.Clip(o.bounds), o.bounds[len(o.bounds)-1]+1)
			}
		}

		h := o.histogram()
		if coarse = coarse != coarsen(); coarse && o.bounds == nil {
			_ = h.ReduceResolution(h.Schema - 1) // It fails only for an invalid schema.
		}
		if gauge = gauge != toggle(); gauge {
			h.CounterResetHint = histogram.GaugeType
		}
		if special() {
			h.Sum = oneOf(r, math.NaN(), math.Inf(1), math.Copysign(0, -1))
		}
		if compact {
			h.Compact(0)
		}
		return h
	}
}

// irregularSamples returns one sample for each timestamp. The series starts with the type typ, and may change
// its type if mixed is true.
func irregularSamples(r *rand.Rand, times []int64, typ chunkenc.ValueType, mixed bool) (points []point) {
	floats, histograms, stale := irregularFloats(r), irregularHistograms(r, r.IntN(4) == 0), chance(r)
	period, floatMarkers := oneOf(r, 2, 20, 200), r.IntN(4) == 0
	for _, at := range times {
		if mixed && r.IntN(period) == 0 {
			typ = oneOf(r, chunkenc.ValFloat, chunkenc.ValHistogram, chunkenc.ValFloatHistogram)
		}
		p := point{t: at}
		switch isStale := stale(); {
		case isStale && (typ == chunkenc.ValFloat || floatMarkers):
			p.f = array.NoValue()
		case isStale:
			p.h = &histogram.Histogram{Sum: array.NoValue()}
		case typ == chunkenc.ValFloat:
			p.f = floats()
		default:
			p.h = histograms()
		}
		if p.h != nil && typ == chunkenc.ValFloatHistogram {
			p.h, p.fh = nil, p.h.ToFloat(nil)
		}
		points = append(points, p)
	}
	return points
}

// encodeSeries encodes the points in chunks of at most size samples. floats is the encoding of float chunks.
func encodeSeries(t *testing.T, lset labels.Labels, points []point, size int, floats chunkenc.Encoding,
) storage.ChunkSeries {
	var metas []chunks.Meta
	for part := range slices.Chunk(points, size) {
		list := make([]chunks.Sample, 0, len(part))
		for _, p := range part { // An appender may add empty buckets to its argument.
			if p.h != nil {
				p.h = p.h.Copy()
			} else if p.fh != nil {
				p.fh = p.fh.Copy()
			}
			list = append(list, p)
		}
		encoding := chunkenc.EncXOR
		if floats == chunkenc.EncXOR2 {
			encoding = floats
		}
		encoder := storage.NewSeriesToChunkEncoderWithFloatEncoding(storage.NewListSeries(lset, list), encoding)
		encoded, err := storage.ExpandChunks(encoder.Iterator(nil))
		require.NoError(t, err)
		metas = append(metas, encoded...)
	}
	for i, m := range metas {
		if floats == packchunk.Encoding && m.Chunk.Encoding() == chunkenc.EncXOR {
			metas[i].Chunk = pack(t, m.Chunk)
		}
	}
	return &storage.ChunkSeriesEntry{Lset: lset, ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
		return storage.NewListChunkSeriesIterator(metas...)
	}}
}

func pack(t *testing.T, c chunkenc.Chunk) chunkenc.Chunk {
	var points []promql.FPoint
	for it := c.Iterator(nil); it.Next() != chunkenc.ValNone; {
		at, f := it.At()
		points = append(points, promql.FPoint{T: at, F: f})
	}
	data, err := new(packchunk.Encoder).Append(nil, points)
	require.NoError(t, err)
	packed, err := packchunk.FromData(packchunk.Encoding, data)
	require.NoError(t, err)
	return packed
}

// scatter returns a series with the given points, which must not be empty. It stores them as a cluster might: in
// replicas that have missed samples, in an out-of-order block, or in two tiers that are trimmed at a boundary.
func scatter(t *testing.T, r *rand.Rand, lset labels.Labels, points []point, depth int) storage.ChunkSeries {
	switch layout := r.IntN(4); {
	case depth == 0 || len(points) == 0 || layout == 0:
		return encodeSeries(t, lset, points, oneOf(r, 1, 2, 7, 30, 120, 120),
			oneOf(r, chunkenc.EncXOR, chunkenc.EncXOR2, packchunk.Encoding))
	case layout == 1:
		cut := oneOf(r, points...).t - r.Int64N(2)
		// Each tier may lack samples on the other side of the boundary.
		lost := chance(r)
		older := slices.DeleteFunc(slices.Clone(points), func(p point) bool { return p.t > cut && lost() })
		newer := slices.DeleteFunc(slices.Clone(points), func(p point) bool { return p.t <= cut && lost() })
		return samplemerge.ChunkSeries(samplemerge.Trim(scatter(t, r, lset, older, depth-1), math.MinInt64, cut),
			samplemerge.Trim(scatter(t, r, lset, newer, depth-1), cut+1, math.MaxInt64))
	}

	var a, b []point
	onlyA, onlyB, down, isDown := chance(r), chance(r), chance(r), false
	for _, p := range points {
		switch isDown = isDown != down(); {
		case isDown || onlyA():
			a = append(a, p)
		case onlyB():
			b = append(b, p)
		default:
			a, b = append(a, p), append(b, p)
		}
	}
	merged := samplemerge.ChunkSeries(scatter(t, r, lset, a, depth-1), scatter(t, r, lset, b, depth-1))
	listed, err := new(samplemerge.Lister).List(merged)
	require.NoError(t, err)
	return oneOf(r, merged, listed)
}

// seriesList is a storage.ChunkQueryable over series that are sorted by labels. It ignores time ranges.
type seriesList []storage.ChunkSeries

func (l seriesList) ChunkQuerier(int64, int64) (storage.ChunkQuerier, error) {
	return listQuerier{storage.NoopChunkedQuerier(), l}, nil
}

type listQuerier struct {
	storage.ChunkQuerier
	list seriesList
}

func (q listQuerier) Select(
	_ context.Context, _ bool, hints *storage.SelectHints, ms ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return &listSet{rest: slices.DeleteFunc(slices.Clone(q.list), func(s storage.ChunkSeries) bool {
		lset := s.Labels()
		if hints != nil && hints.ShardCount > 0 && labels.StableHash(lset)%hints.ShardCount != hints.ShardIndex {
			return true
		}
		return slices.ContainsFunc(ms, func(m *labels.Matcher) bool { return !m.Matches(lset.Get(m.Name)) })
	})}
}

type listSet struct {
	current storage.ChunkSeries
	rest    seriesList
}

func (s *listSet) Next() bool {
	if len(s.rest) == 0 {
		return false
	}
	s.current, s.rest = s.rest[0], s.rest[1:]
	return true
}

func (s *listSet) At() storage.ChunkSeries         { return s.current }
func (*listSet) Err() error                        { return nil }
func (*listSet) Warnings() annotations.Annotations { return nil }

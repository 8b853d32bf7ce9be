package eval

import (
	"math"
	"math/rand/v2"

	"github.com/prometheus/prometheus/model/histogram"

	"github.com/duramendb/duramen/querier/eval/array"
)

// nativeMetrics lists the test metrics that contain native histograms.
var nativeMetrics = []string{"native", "native_any", "native_bounds", "native_floats", "native_gauge", "mixed"}

// observed is the state of a simulated native histogram, which grows and is occasionally reset.
type observed struct {
	schema    int32
	bounds    []float64 // bounds of the custom buckets
	threshold float64   // zero bucket threshold
	offset    int32     // index of the first bucket
	zero      uint64
	up, down  []uint64 // positive and negative bucket counts; the last bucket is in a separate span
	sum       float64
}

// restart resets the histogram and picks a random bucket layout.
func (o *observed) restart(r *rand.Rand, custom bool) {
	*o = observed{
		schema: int32(r.IntN(6)) - 1, threshold: []float64{0, 0.001, 0.5}[r.IntN(3)], offset: int32(r.IntN(9)) - 4,
	}
	o.up, o.down = make([]uint64, 3+r.IntN(8)), make([]uint64, []int{0, 0, 3}[r.IntN(3)])
	if custom {
		*o = observed{schema: histogram.CustomBucketsSchema, up: o.up}
		bound := 0.0
		for range o.up[1:] {
			bound += float64(1+r.IntN(3)) / 8
			o.bounds = append(o.bounds, bound)
		}
	}
}

// observe adds some observations.
func (o *observed) observe(r *rand.Rand) {
	for range r.IntN(20) {
		switch side := r.IntN(8); {
		case side == 0 && o.bounds == nil:
			o.zero++
		case side < 3 && len(o.down) > 0:
			o.down[r.IntN(len(o.down))]++
			o.sum -= r.Float64()
		default:
			o.up[r.IntN(len(o.up))]++
			o.sum += r.ExpFloat64()
		}
	}
}

// histogram returns the observations so far as an integer histogram.
func (o *observed) histogram() *histogram.Histogram {
	h := &histogram.Histogram{
		Schema:        o.schema,
		Sum:           o.sum,
		Count:         o.zero,
		ZeroCount:     o.zero,
		ZeroThreshold: o.threshold,
		CustomValues:  o.bounds,
	}
	side := func(counts []uint64) (spans []histogram.Span, deltas []int64) {
		if len(counts) == 0 {
			return nil, nil
		}
		last, before := uint32(len(counts)-1), uint64(0)
		for _, n := range counts {
			h.Count += n
			deltas = append(deltas, int64(n-before))
			before = n
		}
		if o.bounds != nil {
			return []histogram.Span{{Length: last + 1}}, deltas
		}
		return []histogram.Span{{Offset: o.offset, Length: last}, {Offset: 2, Length: 1}}, deltas
	}
	h.PositiveSpans, h.PositiveBuckets = side(o.up)
	h.NegativeSpans, h.NegativeBuckets = side(o.down)
	return h
}

// nextHistogram returns the histogram of the next scrape, as either an integer or a float
// histogram.
func (s *scraped) nextHistogram(r *rand.Rand) (*histogram.Histogram, *histogram.FloatHistogram) {
	name := shapes[s.shape].name
	if s.observed.up == nil || r.IntN(200) == 0 {
		s.observed.restart(r, name == "native_bounds" || name == "native_any" && r.IntN(2) == 0)
	}
	s.observed.observe(r)
	h := s.observed.histogram()
	switch {
	case name == "native_gauge":
		h.CounterResetHint = histogram.GaugeType
	case name == "native" && r.IntN(2000) == 0:
		h.Sum = []float64{math.NaN(), math.Inf(1), array.NoValue()}[r.IntN(3)]
	case name == "native_floats":
		h := h.ToFloat(nil)
		if r.IntN(3000) == 0 {
			h.Count += 1e308
			h.PositiveBuckets[0] += 1e308
		}
		return nil, h
	}
	return h, nil
}

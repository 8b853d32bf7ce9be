package ingesterapi

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/stretchr/testify/require"
)

// bitwise formats a batch for exact comparison. It distinguishes NaNs with different bits, and
// positive from negative zero.
func bitwise(b *Batch) string {
	text := fmt.Sprintln(b.TSDBEpoch)
	for _, s := range b.Series {
		text += fmt.Sprintln(s.Ref, s.Labels.String(), s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd)
	}
	for _, f := range b.Floats {
		text += fmt.Sprintln(f.T, f.ST, f.Origin, math.Float64bits(f.V))
	}
	bits := func(list []float64) (all []uint64) {
		for _, v := range list {
			all = append(all, math.Float64bits(v))
		}
		return all
	}
	for _, s := range b.Histograms {
		text += fmt.Sprintln(s.T, s.ST, s.Origin)
		if h := s.H; h != nil {
			text += fmt.Sprintln("int", h.CounterResetHint, h.Schema, h.Count, h.ZeroCount, bits([]float64{
				h.Sum, h.ZeroThreshold,
			}), h.PositiveSpans, h.NegativeSpans, h.PositiveBuckets, h.NegativeBuckets, bits(h.CustomValues))
		}
		if h := s.FH; h != nil {
			text += fmt.Sprintln("float", h.CounterResetHint, h.Schema,
				bits([]float64{h.Count, h.ZeroCount, h.Sum, h.ZeroThreshold}), h.PositiveSpans, h.NegativeSpans,
				bits(h.PositiveBuckets), bits(h.NegativeBuckets), bits(h.CustomValues))
		}
	}
	for _, x := range b.Exemplars {
		text += fmt.Sprintln(x.T, math.Float64bits(x.V), x.Labels.String())
	}
	return text + fmt.Sprintln(b.Metadata)
}

// edgeValues are the edge cases of the value encoding.
var edgeValues = []float64{
	0, math.Copysign(0, -1), 1, -1, 0.1, -0.1, 0.001, 123.456, 0.5, -2.25, 1e9, 1 << 49, 1<<49 - 1,
	-(1<<49 - 1), -(1 << 49),
	1 << 53, 1 << 62, 1 << 63, 1 << 64, -(1 << 63), 1e15, 1e18, 1e300, -1e300, math.Pi,
	float64(float32(math.Pi)), math.MaxFloat64,
	math.SmallestNonzeroFloat64, math.Inf(1), math.Inf(-1), math.NaN(), math.Float64frombits(value.StaleNaN),
	math.Float64frombits(value.NormalNaN), math.Float64frombits(0x7ff8_dead_beef_0000), math.Float64frombits(1 << 16),
	281474976710.655, 281474976710.656, -281474976710.657,
}

func randomValue(r *rand.Rand) float64 {
	switch r.IntN(5) {
	case 0:
		return edgeValues[r.IntN(len(edgeValues))]
	case 1:
		return float64(r.Int64() >> r.IntN(64))
	case 2:
		return math.Float64frombits(r.Uint64())
	case 3:
		return float64(r.Int64N(1e9)) / 1000
	default:
		return r.NormFloat64()
	}
}

func randomTime(r *rand.Rand) int64 {
	switch r.IntN(20) {
	case 0:
		return math.MinInt64
	case 1:
		return math.MaxInt64
	case 2:
		return 0
	default:
		return 1_700_000_000_000 + r.Int64N(1000)
	}
}

func randomOrigin(r *rand.Rand) Origin {
	return []Origin{0, NewOrigin(r.Uint64N(2), r.Uint64N(2))}[r.IntN(2)]
}

func randomLabels(r *rand.Rand) labels.Labels {
	b := labels.NewScratchBuilder(4)
	for i := range r.IntN(5) {
		b.Add(fmt.Sprintf("name%d", i), []string{"", "v", "\xff", "é", fmt.Sprint(r.IntN(9))}[r.IntN(5)])
	}
	return b.Labels()
}

func randomHistogram(r *rand.Rand) Histogram {
	spans := func() []histogram.Span {
		list := make([]histogram.Span, r.IntN(3))
		for i := range list {
			list[i] = histogram.Span{Offset: int32(r.Uint32()), Length: r.Uint32()}
		}
		return list
	}
	floats := func() []float64 {
		list := make([]float64, r.IntN(4))
		for i := range list {
			list[i] = randomValue(r)
		}
		return list
	}
	deltas := func() []int64 {
		list := make([]int64, r.IntN(4))
		for i := range list {
			list[i] = int64(r.Uint64())
		}
		return list
	}
	s := Histogram{T: randomTime(r), ST: randomTime(r), Origin: randomOrigin(r)}
	hint, schema := histogram.CounterResetHint(r.IntN(4)), []int32{histogram.CustomBucketsSchema, -4, 0, 8}[r.IntN(4)]
	if r.IntN(2) == 0 {
		s.H = &histogram.Histogram{
			CounterResetHint: hint, Schema: schema, Count: r.Uint64(), ZeroCount: r.Uint64N(2), Sum: randomValue(r),
			ZeroThreshold: randomValue(r), PositiveSpans: spans(), NegativeSpans: spans(), PositiveBuckets: deltas(),
			NegativeBuckets: deltas(), CustomValues: floats(),
		}
	} else {
		s.FH = &histogram.FloatHistogram{
			CounterResetHint: hint,
			Schema:           schema,
			Count:            randomValue(r),
			ZeroCount:        randomValue(r),
			Sum:              randomValue(r),
			ZeroThreshold:    randomValue(r),
			PositiveSpans:    spans(),
			NegativeSpans:    spans(),
			PositiveBuckets:  floats(),
			NegativeBuckets:  floats(),
			CustomValues:     floats(),
		}
	}
	return s
}

func randomBatch(r *rand.Rand) *Batch {
	b := &Batch{TSDBEpoch: r.Uint64(), HasOrigins: true}
	for range r.IntN(6) {
		s := Series{}
		if r.IntN(2) == 0 {
			s.Ref = max(1, r.Uint64()>>r.IntN(64))
		} else {
			s.Labels = randomLabels(r)
		}
		for range r.IntN(3) {
			b.Floats = append(b.Floats,
				Float{randomTime(r), []int64{0, randomTime(r)}[r.IntN(2)], randomValue(r), randomOrigin(r)})
		}
		if r.IntN(3) == 0 {
			b.Histograms = append(b.Histograms, randomHistogram(r))
		}
		if r.IntN(3) == 0 {
			b.Exemplars = append(b.Exemplars, Exemplar{randomTime(r), randomValue(r), randomLabels(r)})
		}
		s.FloatsEnd, s.HistogramsEnd, s.ExemplarsEnd = len(b.Floats), len(b.Histograms), len(b.Exemplars)
		b.Series = append(b.Series, s)
	}
	for range r.IntN(3) {
		b.Metadata = append(b.Metadata, Metadata{"family", "counter", fmt.Sprint(r.IntN(3)), ""})
	}
	return b
}

// TestSectionRoundTrip decodes two sections into the same batch and checks that the batch does not
// reference the encoded bytes.
func TestSectionRoundTrip(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var e SectionEncoder
	var d SectionDecoder
	for range 2000 {
		first, second := randomBatch(r), randomBatch(r)
		one := e.Append([]byte("before"), first)
		require.Equal(t, "before", string(one[:6]))
		one = one[6:]
		two := e.Append(nil, second)
		got := &Batch{TSDBEpoch: first.TSDBEpoch}
		require.NoError(t, d.Decode(one, got))
		for i := range one {
			one[i] = 0xee
		}
		require.Equal(t, bitwise(first), bitwise(got))

		require.NoError(t, d.Decode(two, got))
		for _, s := range second.Series {
			s.FloatsEnd += len(first.Floats)
			s.HistogramsEnd += len(first.Histograms)
			s.ExemplarsEnd += len(first.Exemplars)
			first.Series = append(first.Series, s)
		}
		first.Floats = append(first.Floats, second.Floats...)
		first.Histograms = append(first.Histograms, second.Histograms...)
		first.Exemplars = append(first.Exemplars, second.Exemplars...)
		first.Metadata = append(first.Metadata, second.Metadata...)
		require.Equal(t, bitwise(first), bitwise(got))
	}
}

func TestValuesAreExact(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	var e SectionEncoder
	var d SectionDecoder
	var got Batch
	check := func(v float64) {
		got.Series, got.Floats = got.Series[:0], got.Floats[:0]
		require.NoError(t,
			d.Decode(e.Append(nil, &Batch{Series: []Series{{Ref: 1, FloatsEnd: 1}}, Floats: []Float{{V: v}}}), &got))
		require.Equal(t, math.Float64bits(v), math.Float64bits(got.Floats[0].V), "%v", v)
	}
	for _, v := range edgeValues {
		check(v)
	}
	for range 100_000 {
		check(randomValue(r))
	}
}

// An ingester without the feature version.SampleOrigins cannot decode origins.
func TestOriginsAreEncodedOnlyOnRequest(t *testing.T) {
	var e SectionEncoder
	b := &Batch{Series: []Series{{Ref: 1, FloatsEnd: 1}}, Floats: []Float{{V: 1}}}
	plain := e.Append(nil, b)
	b.Floats[0].Origin = NewOrigin(1, 1)
	require.Equal(t, plain, e.Append(nil, b))
}

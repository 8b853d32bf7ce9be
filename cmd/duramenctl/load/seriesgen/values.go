package seriesgen

import (
	"math"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/value"
)

// Sample is a generated sample. It is the float V unless H or FH is set.
type Sample struct {
	// T is in milliseconds since the Unix epoch.
	T  int64
	V  float64
	H  *histogram.Histogram
	FH *histogram.FloatHistogram
}

// Stale reports whether the sample is a stale marker, which queries do not return.
func (s Sample) Stale() bool {
	return s.H == nil && s.FH == nil && value.IsStaleNaN(s.V)
}

// Expected returns the sample of a series at the given scrape. The value is bit-for-bit equal to
// the one in the generated requests.
func (g *Generator) Expected(series, scrape int) Sample {
	t := g.Time(series, scrape)
	switch m := &catalog[series%SeriesPerPod]; {
	case !g.cfg.Histograms || m.kind < hist:
		return Sample{T: t, V: g.float(series, scrape)}
	case m.kind == hist:
		return Sample{T: t, H: g.histogram(series, scrape)}
	case m.kind == customHist:
		return Sample{T: t, H: g.customHistogram(series, scrape)}
	case m.kind == floatHist:
		return Sample{T: t, FH: g.histogram(series, scrape).ToFloat(nil)}
	default:
		return Sample{T: t, FH: g.customHistogram(series, scrape).ToFloat(nil)}
	}
}

// float returns the value of a float series at the given scrape.
func (g *Generator) float(series, scrape int) float64 {
	m := &catalog[series%SeriesPerPod]
	id := mix(g.cfg.Seed, uint64(series))
	noise := mix(id, uint64(scrape))
	switch m.kind {
	case seconds:
		return math.Floor(1e6*m.scale*(float64(g.age(series, scrape))+fraction(noise))) / 1e6
	case gauge:
		// Like most real gauges, the value stays constant for a few scrapes. It varies by 20%.
		level := fraction(mix(id, uint64(scrape)/(1+id%6)))
		return math.Floor(m.scale * (0.9 + 0.2*level))
	case ratio:
		if noise%97 == 0 {
			return math.Float64frombits(value.NormalNaN)
		}
		return math.Floor(1e5*m.scale*fraction(noise)) / 1e5
	case flag:
		if noise%499 == 0 {
			return 0
		}
		return m.scale
	case flaky:
		if noise%23 == 0 {
			return math.Float64frombits(value.StaleNaN)
		}
		return math.Floor(m.scale * fraction(noise))
	default:
		return math.Floor(m.scale * (float64(g.age(series, scrape)) + fraction(noise)))
	}
}

// age returns the number of scrapes since the series' pod last restarted, which resets its counters
// to 0. Pods restart every 300 to 811 scrapes, at different times.
func (g *Generator) age(series, scrape int) int {
	h := mix(g.cfg.Seed, uint64(series/SeriesPerPod)^0xa9e)
	life := 300 + int(h%512)
	return (scrape + int(h>>32)%life) % life
}

// fraction maps a hash to [0, 1).
func fraction(h uint64) float64 { return float64(h>>11) / (1 << 53) }

// histogram returns a native histogram with exponential buckets. Its counts grow until the pod
// restarts.
func (g *Generator) histogram(series, scrape int) *histogram.Histogram {
	n := int64(g.age(series, scrape)) + 1
	h := &histogram.Histogram{
		Schema: 2, ZeroThreshold: 1e-6, ZeroCount: uint64(n),
		PositiveSpans:   []histogram.Span{{Offset: 1, Length: 3}, {Offset: 2, Length: 2}},
		PositiveBuckets: []int64{n, n, -n, 3 * n, 0},
		NegativeSpans:   []histogram.Span{{Offset: 0, Length: 1}},
		NegativeBuckets: []int64{n},
	}
	h.Count = h.ZeroCount + uint64(n+2*n+n+4*n+4*n) + uint64(n)
	h.Sum = float64(n) * (1 + float64(series%7))
	return h
}

// customHistogram returns a native histogram with custom buckets. Its counts grow until the pod
// restarts.
func (g *Generator) customHistogram(series, scrape int) *histogram.Histogram {
	n := int64(g.age(series, scrape)) + 1
	return &histogram.Histogram{
		Schema: histogram.CustomBucketsSchema, CustomValues: []float64{0.1, 0.5, 1, 5},
		PositiveSpans:   []histogram.Span{{Offset: 0, Length: 2}, {Offset: 1, Length: 2}},
		PositiveBuckets: []int64{n, n, 2 * n, -3 * n},
		Count:           uint64(n + 2*n + 4*n + n),
		Sum:             float64(n) * 2.5,
	}
}

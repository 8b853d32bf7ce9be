package main

import (
	"math"
	"math/rand/v2"
	"strconv"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/prompb"
)

const (
	// lateFraction is the fraction of the scrapes that are late by up to maxJitterMs. Prometheus rounds
	// small delays away, so most real samples are exactly one interval apart.
	lateFraction = 0.1
	maxJitterMs  = 50
)

// scraper generates the samples of one target.
type scraper struct {
	*target

	native bool
	start  int64 // time of scrape 0 in milliseconds, including the target's offset within the interval
	rnd    *rand.Rand
	states []metricState // one per metric
}

// metricState holds the random properties of a metric, and its counts since the last restart.
type metricState struct {
	level float64
	phase float64 // of the slow variation of the level
	peak  float64 // the position of the fullest bucket of a histogram

	events  float64
	buckets [buckets]float64
}

// newScrapers returns a scraper for each target of the simulated cluster. Scrape 0 begins at start,
// in milliseconds. Equal arguments give equal samples.
func newScrapers(start int64, native bool) (all []*scraper) {
	for i, t := range simulateCluster() {
		rnd := rand.New(rand.NewPCG(2, uint64(i)))
		s := &scraper{target: t, native: native, rnd: rnd}
		s.start = start + rnd.Int64N(scrapeInterval.Milliseconds()-maxJitterMs)
		for _, m := range t.metrics {
			s.states = append(s.states, metricState{
				level: m.level * (0.5 + rnd.Float64()), phase: 2 * math.Pi * rnd.Float64(), peak: 3 + 7*rnd.Float64(),
			})
		}
		all = append(all, s)
	}
	return all
}

// scrape returns the samples of the scrapes in [from, to). Calls must cover consecutive ranges. The
// scrape after a target's last one yields staleness markers.
func (s *scraper) scrape(from, to int) (all []prompb.TimeSeries) {
	from, to = max(from, s.first), min(to, s.end+1)
	if from >= to {
		return nil
	}
	times := make([]int64, to-from)
	for i := range times {
		times[i] = s.start + int64(from+i)*scrapeInterval.Milliseconds()
		if s.rnd.Float64() < lateFraction {
			times[i] += 1 + s.rnd.Int64N(maxJitterMs)
		}
	}

	for i, m := range s.metrics {
		series, state := s.newSeries(m), &s.states[i]
		var values []float64
		for n, t := range times {
			values = s.advance(m, state, from+n, values[:0])
			stale := from+n == s.end
			if m.behavior == distribution && s.native {
				series[0].Histograms = append(series[0].Histograms, nativeSample(t, state, stale))
				continue
			}
			for j, v := range values {
				if stale {
					v = math.Float64frombits(value.StaleNaN)
				}
				series[j].Samples = append(series[j].Samples, prompb.Sample{Timestamp: t, Value: v})
			}
		}
		all = append(all, series...)
	}
	return all
}

// newSeries returns the series of a metric without samples. A classic histogram has its buckets, its
// count and its sum, in that order.
func (s *scraper) newSeries(m metric) (all []prompb.TimeSeries) {
	add := func(suffix, le string) {
		b := labels.NewBuilder(m.labels).Set("__name__", m.labels.Get("__name__")+suffix).Set("le", le)
		all = append(all, prompb.TimeSeries{Labels: prompb.FromLabels(b.Labels(), nil)})
	}
	if m.behavior != distribution || s.native {
		add("", "")
		return all
	}
	for i := range buckets - 1 {
		add("_bucket", strconv.Itoa(1<<i)+".0")
	}
	add("_bucket", "+Inf")
	add("_count", "")
	add("_sum", "")
	return all
}

// advance updates the state of a metric for a scrape, and appends the values of its classic series.
func (s *scraper) advance(m metric, state *metricState, scrape int, values []float64) []float64 {
	if scrape == s.restart {
		state.events, state.buckets = 0, [buckets]float64{}
	}
	level := state.level * (1 + math.Sin(state.phase+float64(scrape)/50)/4)
	expected := level * scrapeInterval.Seconds() / m.unit

	switch m.behavior {
	case gauge:
		return append(values, math.Round(level*(1+s.rnd.NormFloat64()/100)/m.unit)*m.unit)
	case counter:
		state.events += s.countEvents(expected)
		return append(values, state.events*m.unit)
	case distribution:
		total := 0.0
		for i := range state.buckets {
			distance := (float64(i) - state.peak) / 2
			state.buckets[i] += s.countEvents(expected * math.Exp(-distance*distance/2) / 5)
			total += state.buckets[i]
			values = append(values, total)
		}
		return append(values, total, state.sum())
	default:
		return append(values, m.level)
	}
}

// countEvents returns a random number of events whose mean is about the expected number.
func (s *scraper) countEvents(expected float64) float64 {
	if expected > 1 {
		expected = max(0, expected+math.Sqrt(expected)*s.rnd.NormFloat64())
	}
	return math.Floor(expected + s.rnd.Float64())
}

// sum returns the sum of the observations of a histogram.
func (m *metricState) sum() (sum float64) {
	for i, n := range m.buckets {
		sum += n * math.Ldexp(0.7, i)
	}
	return sum
}

// nativeSample returns the state of a histogram as a native histogram. Schema 0 has the same bucket
// bounds as the classic form. As in client libraries, a bucket exists from its first observation on.
func nativeSample(t int64, state *metricState, stale bool) prompb.Histogram {
	if stale {
		return prompb.FromIntHistogram(t, &histogram.Histogram{Sum: math.Float64frombits(value.StaleNaN)})
	}
	h := &histogram.Histogram{Sum: state.sum(), PositiveSpans: []histogram.Span{{Length: buckets}}}
	previous := 0.0
	for _, n := range state.buckets {
		h.PositiveBuckets = append(h.PositiveBuckets, int64(n-previous))
		h.Count += uint64(n)
		previous = n
	}
	return prompb.FromIntHistogram(t, h.Compact(0))
}

package main

import (
	"fmt"
	"iter"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/test/blockgen"
)

const (
	countersPerPod = 10
	// One in failEvery scrapes fails, and one in lateEvery scrapes is a few milliseconds late.
	failEvery, lateEvery = 5000, 30
	// restartEvery is the mean time between two counter resets of a pod, in milliseconds.
	restartEvery = 4 * rollup.Day
	// A TSDB head ends a chunk after samplesPerChunk samples, and at multiples of headRange milliseconds.
	samplesPerChunk, headRange = 120, rollup.Day / 12
)

// yearData describes a data set of the years workload.
type yearData struct {
	name     string
	interval time.Duration
	// pods is the number of pods at any time. A pod lives for 2 to 10 days. It has countersPerPod
	// counters, or one histogram if native is true.
	pods   int
	native bool
	// nodes is the number of permanent targets. A node has only the series "up".
	nodes int
}

// daySeries holds one day of a series.
type daySeries struct {
	prompb.TimeSeries

	labels labels.Labels
}

// yearTarget generates the samples of a pod or a node.
type yearTarget struct {
	scraper

	node      bool
	next, end int64 // times of the next scrape and of the target's removal
	series    []*daySeries
}

// days returns the start and the sorted series of each day in [start, end). Equal arguments give
// equal samples. The series are valid until the next iteration.
func (d yearData) days(start, end int64) iter.Seq2[int64, []*daySeries] {
	return func(yield func(int64, []*daySeries) bool) {
		var targets []*yearTarget
		for i := range d.pods + d.nodes {
			targets = append(targets, d.newTarget(i, start, i >= d.pods))
		}
		created := len(targets)

		for day := start; day < end; day += rollup.Day {
			var all []*daySeries
			dayEnd := day + rollup.Day
			for i, t := range targets {
				all = append(all, t.scrapeUntil(dayEnd, d.interval)...)
				if t.next < dayEnd {
					targets[i] = d.newTarget(created, t.next, false)
					created++
					all = append(all, targets[i].scrapeUntil(dayEnd, d.interval)...)
				}
			}
			all = slices.DeleteFunc(all, func(s *daySeries) bool { return len(s.Samples)+len(s.Histograms) == 0 })
			slices.SortFunc(all, func(a, b *daySeries) int { return labels.Compare(a.labels, b.labels) })
			if !yield(day, all) {
				return
			}
		}
	}
}

func (d yearData) newTarget(number int, start int64, node bool) *yearTarget {
	rnd := rand.New(rand.NewPCG(3, uint64(number)))
	t := &yearTarget{
		scraper: scraper{native: d.native, rnd: rnd}, node: node,
		next: start + rnd.Int64N(d.interval.Milliseconds()), end: start + 2*rollup.Day + rnd.Int64N(8*rollup.Day),
	}
	common := []string{
		"job", "api", "namespace", fmt.Sprint("shop-", number%4), "pod", fmt.Sprintf("api-%012x", rnd.Uint64()>>16),
		"instance", fmt.Sprintf("10.1.%d.%d:8080", number/250, number%250),
	}
	add := func(name string, more ...string) {
		lset := labels.FromStrings(slices.Concat(common, more, []string{"__name__", name})...)
		t.series = append(t.series, &daySeries{prompb.TimeSeries{Labels: prompb.FromLabels(lset, nil)}, lset})
		t.states = append(t.states, metricState{})
	}

	switch {
	case node:
		t.end = math.MaxInt64
		common = []string{"job", "node", "instance", fmt.Sprintf("node-%d:9100", number)}
		add("up")
	case d.native:
		add("http_request_duration_seconds")
	default:
		for i := range countersPerPod {
			add("http_requests_total", "handler", fmt.Sprint("/api/v", i/2), "code", []string{"200", "500"}[i%2])
		}
	}
	return t
}

// scrapeUntil returns the series with the samples between the previous call and the time "until".
func (t *yearTarget) scrapeUntil(until int64, interval time.Duration) []*daySeries {
	for _, s := range t.series {
		s.Samples, s.Histograms = s.Samples[:0], s.Histograms[:0]
	}
	for every := interval.Milliseconds(); t.next < min(until, t.end); t.next += every {
		if t.rnd.Int64N(restartEvery) < every {
			clear(t.states)
		}
		load := 1 + math.Sin(2*math.Pi*float64(t.next%rollup.Day)/float64(rollup.Day))/2
		failed := t.rnd.IntN(failEvery) == 0 || t.next+every >= t.end
		t.appendScrape(min(t.next+scrapeDelay(t.rnd), until-1), 20*load*interval.Seconds(), failed)
	}
	return t.series
}

// scrapeDelay returns the random delay of a scrape in milliseconds.
func scrapeDelay(rnd *rand.Rand) int64 {
	if rnd.IntN(lateEvery) > 0 {
		return 0
	}
	return 3 + rnd.Int64N(10)
}

// appendScrape adds a sample to each series. The busiest counter grows by about "requests".
func (t *yearTarget) appendScrape(at int64, requests float64, failed bool) {
	for i, s := range t.series {
		state := &t.states[i]
		var v float64
		switch {
		case t.node:
			if !failed {
				v = 1
			}
		case t.native:
			for b := range state.buckets {
				state.buckets[b] += t.countEvents(requests / float64(4+(b-5)*(b-5)))
			}
			s.Histograms = append(s.Histograms, nativeSample(at, state, failed))
			continue
		default:
			state.events += t.countEvents(requests / float64(1+i*i) * [2]float64{1, 0.002}[i%2])
			if v = state.events; failed {
				v = math.Float64frombits(value.StaleNaN)
			}
		}
		s.Samples = append(s.Samples, prompb.Sample{Timestamp: at, Value: v})
	}
}

// encode returns the samples as chunks of the sizes that a TSDB head creates.
func (s *daySeries) encode() (all []blockgen.Chunk, err error) {
	var encoded []chunkenc.Chunk
	var app chunkenc.Appender
	begin := func(c chunkenc.Chunk, at int64) {
		encoded = append(encoded, c)
		all = append(all, blockgen.Chunk{MinTime: at, Encoding: c.Encoding()})
	}
	full := func(at int64) bool {
		last := len(all) - 1
		return last < 0 || encoded[last].NumSamples() == samplesPerChunk || all[last].MinTime/headRange != at/headRange
	}

	for i := range s.Samples {
		p := &s.Samples[i]
		if full(p.Timestamp) {
			begin(chunkenc.NewXORChunk(), p.Timestamp)
			if app, err = encoded[len(all)-1].Appender(); err != nil {
				return nil, err
			}
		}
		app.Append(0, p.Timestamp, p.Value)
		all[len(all)-1].MaxTime = p.Timestamp
	}

	for i := range s.Histograms {
		h := &s.Histograms[i]
		if full(h.Timestamp) {
			begin(chunkenc.NewHistogramChunk(), h.Timestamp)
			if app, err = encoded[len(all)-1].Appender(); err != nil {
				return nil, err
			}
		}
		next, recoded, nextApp, err := app.AppendHistogram(nil, 0, h.Timestamp, h.ToIntHistogram(), false)
		switch {
		case err != nil:
			return nil, err
		case recoded:
			encoded[len(all)-1] = next
		case next != nil:
			begin(next, h.Timestamp)
		}
		app = nextApp
		all[len(all)-1].MaxTime = h.Timestamp
	}

	for i, c := range encoded {
		all[i].Data, all[i].Samples = c.Bytes(), c.NumSamples()
	}
	return all, nil
}

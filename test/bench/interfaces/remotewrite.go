package main

import (
	"fmt"

	"github.com/prometheus/prometheus/prompb"
)

// The layout of all native and exponential histograms.
const (
	histogramSchema  = 2
	histogramOffset  = -10
	histogramBuckets = 20
)

func writeRequest(all []prompb.TimeSeries) (request, error) {
	return snappyRequest("/api/v1/write", &prompb.WriteRequest{Timeseries: all})
}

// remoteWrite returns an encoder for remote write 1.0. fill adds the data of item i to its series.
func remoteWrite(fill func(s *prompb.TimeSeries, b batch, i int)) encoder {
	return func(b batch) (request, error) {
		all := make([]prompb.TimeSeries, b.end-b.first)
		for k := range all {
			all[k].Labels = b.labels(b.first + k)
			fill(&all[k], b, b.first+k)
		}
		return writeRequest(all)
	}
}

func withSample(s *prompb.TimeSeries, b batch, i int) {
	s.Samples = []prompb.Sample{{Timestamp: b.ms(), Value: b.value(i)}}
}

func withExemplar(s *prompb.TimeSeries, b batch, i int) {
	withSample(s, b, i)
	traceID := prompb.Label{Name: "trace_id", Value: fmt.Sprintf("%016x%016x", int64(i)*2654435761, b.ms())}
	s.Exemplars = []prompb.Exemplar{{Labels: []prompb.Label{traceID}, Value: 0.25, Timestamp: b.ms()}}
}

func withHistogram(s *prompb.TimeSeries, b batch, i int) {
	counts, _ := b.buckets(i, histogramBuckets)
	s.Histograms = []prompb.Histogram{nativeHistogram(counts, b.ms())}
}

// nativeHistogram returns a histogram with the given counts in consecutive buckets.
func nativeHistogram(counts []uint64, ms int64) prompb.Histogram {
	deltas := make([]int64, len(counts))
	var total, last uint64
	for k, count := range counts {
		deltas[k] = int64(count) - int64(last)
		last = count
		total += count
	}
	return prompb.Histogram{
		Count:          &prompb.Histogram_CountInt{CountInt: total},
		Sum:            float64(total) / 8,
		Schema:         histogramSchema,
		ZeroCount:      &prompb.Histogram_ZeroCountInt{},
		PositiveSpans:  []prompb.BucketSpan{{Offset: histogramOffset, Length: uint32(len(counts))}},
		PositiveDeltas: deltas,
		Timestamp:      ms,
	}
}

package main

import (
	"fmt"
	"strconv"

	"github.com/prometheus/prometheus/prompb"
)

const (
	itemsPerMetric = 5
	itemsPerPod    = 50
	// writeIntervalMs is the time between the scrapes of a write row.
	writeIntervalMs = 15_000
)

// batch is the range [first, end) of the items in one scrape of a write row. An item is a series, a
// data point or a line.
type batch struct {
	inputs             inputs
	startMs            int64 // time of scrape 0
	first, end, scrape int
}

// split divides the batch at the multiples of size.
func (b batch) split(size int) []batch {
	var parts []batch
	for i := b.first; i < b.end; i = (i/size + 1) * size {
		part := b
		part.first, part.end = i, min(b.end, (i/size+1)*size)
		parts = append(parts, part)
	}
	return parts
}

func (b batch) ms() int64 { return b.startMs + int64(b.scrape)*writeIntervalMs }

// count returns the value of item i, which increases with each scrape.
func (b batch) count(i int) int {
	i += b.inputs.salt
	return (b.scrape+1)*(i%97+3) + (i*7+b.scrape*b.scrape)%3
}

func (b batch) value(i int) float64 { return float64(b.count(i)) }

// buckets returns n bucket counts for item i, and their sum.
func (b batch) buckets(i, n int) (counts []uint64, total uint64) {
	counts = make([]uint64, n)
	for k := range counts {
		counts[k] = uint64(b.count(i + k))
		total += counts[k]
	}
	return counts, total
}

// labels returns the sorted labels of item i. The first label is the metric name.
func (b batch) labels(i int) []prompb.Label {
	pod := b.pod(i)
	return []prompb.Label{
		{Name: "__name__", Value: metricOf(i)},
		{Name: "cluster", Value: "production"},
		{Name: "code", Value: "200"},
		{Name: "instance", Value: pod + ":8080"},
		{Name: "job", Value: serviceOf(i)},
		{Name: "method", Value: "GET"},
		{Name: "namespace", Value: "shop"},
		{Name: "node", Value: nodeOf(i)},
		{Name: "pod", Value: pod},
		{Name: "route", Value: routeOf(i)},
	}
}

func (b batch) pod(i int) string {
	return fmt.Sprintf("%s-%s-%05x", serviceOf(i), b.inputs.hash, i/itemsPerPod)
}

func metricOf(i int) string  { return "app_operation_" + strconv.Itoa(i%itemsPerPod/itemsPerMetric) }
func serviceOf(i int) string { return "service-" + strconv.Itoa(i/1000%20) }
func nodeOf(i int) string    { return "node-" + strconv.Itoa(i/itemsPerPod%30) }
func routeOf(i int) string   { return "/api/v1/resource" + strconv.Itoa(i%itemsPerMetric) }

// batchSequence generates the consecutive batches of a write row.
type batchSequence struct {
	inputs  inputs
	startMs int64
	// items is the number of items per scrape. If it is 0, the scrape never ends, so all items are new.
	items int
	// churn is the number of items that each scrape replaces.
	churn int

	scrape, sent int // the current scrape, and the number of its items that next has returned
}

// next returns the next size items. It starts a new scrape if the current scrape has too few left.
func (q *batchSequence) next(size int) batch {
	if q.items > 0 && q.sent+size > q.items {
		q.scrape++
		q.sent = 0
	}
	first := q.scrape*q.churn + q.sent
	q.sent += size
	return batch{inputs: q.inputs, startMs: q.startMs, first: first, end: first + size, scrape: q.scrape}
}

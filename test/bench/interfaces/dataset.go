package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/prompb"
)

const (
	// The data of the read rows covers 2.5 hours.
	scrapes, scrapeMs = 300, 30_000

	podsPerJob, routesPerPod, namespaces = 5, 4, 20
	// smallJob is the job that small rows select.
	smallJob = "app-7"
)

// series generates the samples of one series. Either value or buckets is set, and each call returns
// the next sample.
type series struct {
	labels  []prompb.Label // sorted, with the metric name first
	value   func() float64
	buckets func() []uint64
}

// sortedLabels returns the labels of a series. pairs holds alternating names and values.
func sortedLabels(metric string, pairs ...string) []prompb.Label {
	labels := []prompb.Label{{Name: "__name__", Value: metric}}
	for pair := range slices.Chunk(pairs, 2) {
		labels = append(labels, prompb.Label{Name: pair[0], Value: pair[1]})
	}
	slices.SortFunc(labels[1:], func(a, b prompb.Label) int { return cmp.Compare(a.Name, b.Name) })
	return labels
}

func (s series) has(name, value string) bool {
	return slices.ContainsFunc(s.labels, func(l prompb.Label) bool { return l.Name == name && l.Value == value })
}

// pods returns the target labels of about 500 pods, as alternating names and values.
func (in inputs) pods() [][]string {
	jobs := in.scale(100, 1)
	pods := make([][]string, jobs*podsPerJob)
	for p := range pods {
		job, replica := p%jobs, p/jobs
		pods[p] = []string{
			"job", fmt.Sprint("app-", job), "namespace", fmt.Sprint("team-", job%namespaces),
			"pod", fmt.Sprintf("app-%d-%s-%03d", job, in.hash, replica*100+job),
			"instance", fmt.Sprintf("10.0.%d.%d:8080", p/250, p%250),
		}
	}
	return pods
}

// floatSeries returns about 17,300 series of a Kubernetes cluster.
func (in inputs) floatSeries() []series {
	var all []series
	add := func(value func() float64, metric string, target []string, pairs ...string) {
		all = append(all, series{labels: sortedLabels(metric, slices.Concat(target, pairs)...), value: value})
	}
	random := in.random()
	one := func() float64 { return 1 }
	gauge := func(pages int) func() float64 {
		return func() float64 { return float64(pages+random.IntN(pages/50)) * 4096 }
	}
	counter := func(least, spread int, unit float64) func() float64 {
		total := 0
		return func() float64 {
			total += least + random.IntN(spread)
			return float64(total) / unit
		}
	}

	nodes := in.scale(50, 1)
	modes := strings.Fields("idle iowait irq nice softirq steal system user")
	for n := range nodes {
		node := []string{"job", "node", "instance", fmt.Sprintf("node-%d:9100", n)}
		add(one, "up", node)
		add(gauge(1e6), "node_memory_MemAvailable_bytes", node)
		for cpu := range 8 {
			for _, mode := range modes {
				add(counter(10, 300, 100), "node_cpu_seconds_total", node, "cpu", fmt.Sprint(cpu), "mode", mode)
			}
		}
	}

	bounds := strings.Fields("0.005 0.01 0.025 0.05 0.1 0.25 0.5 1.0 2.5 5.0 10.0 +Inf")
	for p, pod := range in.pods() {
		add(one, "up", pod)
		add(one, "kube_pod_info", pod, "node", fmt.Sprint("node-", p%nodes))
		add(counter(5, 900, 1000), "container_cpu_usage_seconds_total", pod)
		add(gauge(1e4+p*100), "container_memory_working_set_bytes", pod)
		for route := range routesPerPod {
			add(counter(0, 600, 1), "http_requests_total", pod, "code", "200", "route", routeOf(route))
			add(counter(0, 10, 1), "http_requests_total", pod, "code", "404", "route", routeOf(route))
			add(counter(0, 2, 1), "http_requests_total", pod, "code", "500", "route", routeOf(route))
		}
		for i, le := range bounds {
			add(counter(20*i, 20, 1), "http_request_duration_seconds_bucket", pod, "le", le)
		}
	}
	return all
}

// histogramSeries returns one native histogram per pod and route.
func (in inputs) histogramSeries() []series {
	var all []series
	random := in.random()
	for _, pod := range in.pods() {
		for route := range routesPerPod {
			pairs := slices.Concat(pod, []string{"route", routeOf(route)})
			counts := make([]uint64, histogramBuckets)
			all = append(all, series{
				labels: sortedLabels("http_request_duration_seconds", pairs...),
				buckets: func() []uint64 {
					for k := range counts { // The middle buckets get the most observations.
						counts[k] += uint64(random.IntN(2 + k*(histogramBuckets-1-k)))
					}
					return counts
				},
			})
		}
	}
	return all
}

// nextSamples returns a write request with the next n samples of each series, from firstMs on.
func nextSamples(all []series, firstMs int64, n int) (request, error) {
	out := make([]prompb.TimeSeries, len(all))
	for i, s := range all {
		out[i].Labels = s.labels
		for k := range int64(n) {
			ms := firstMs + k*scrapeMs
			if s.buckets != nil {
				out[i].Histograms = append(out[i].Histograms, nativeHistogram(s.buckets(), ms))
			} else {
				out[i].Samples = append(out[i].Samples, prompb.Sample{Timestamp: ms, Value: s.value()})
			}
		}
	}
	return writeRequest(out)
}

// loadSeries writes all scrapes up to endMs, and waits until the servers are idle.
func loadSeries(ctx context.Context, servers []*server, all []series, endMs int64) error {
	const scrapesPerRequest, seriesPerRequest = 30, 1000
	for first := int64(0); first < scrapes; first += scrapesPerRequest {
		for part := range slices.Chunk(all, seriesPerRequest) {
			r, err := nextSamples(part, endMs-(scrapes-1-first)*scrapeMs, scrapesPerRequest)
			if err != nil {
				return err
			}
			if err := callEach(ctx, servers, r); err != nil {
				return fmt.Errorf("load samples: %w", err)
			}
		}
	}

	if err := flushVictoria(ctx, servers...); err != nil {
		return err
	}
	return waitUntilIdle(ctx, servers)
}

// recentEnd returns the time of the latest scrape, in milliseconds.
func recentEnd() int64 { return time.Now().UnixMilli() / scrapeMs * scrapeMs }

// oldEnd returns the time of the last scrape before 04:00 UTC two days ago, in milliseconds. That day
// is complete, so the compactor can merge and pack its blocks.
func oldEnd() int64 {
	return time.Now().Truncate(24*time.Hour).Add(-44*time.Hour).UnixMilli() - scrapeMs
}

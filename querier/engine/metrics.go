package engine

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// These are the values of the "from" label of duramen_querier_range_steps_total.
const (
	stepCached    = "cache"
	stepEvaluated = "engine"
)

type metrics struct {
	running, large, reads, waiting prometheus.Gauge
	rules, waitingRules            prometheus.Gauge
	waitSeconds                    prometheus.Histogram
	gone, brokenAnswers, enlarged  prometheus.Counter // retries
	queueFull, tooLarge, ended     prometheus.Counter
	withoutLeaves, steps           *prometheus.CounterVec
	resultsEvicted                 prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := promauto.With(reg)
	buckets := prometheus.ExponentialBuckets(0.001, 4, 9) // 1 ms to 65 s
	gauge := func(name, help string) prometheus.Gauge {
		return f.NewGauge(prometheus.GaugeOpts{Name: "duramen_querier_" + name, Help: help})
	}
	counter := func(name, help string) prometheus.Counter {
		return f.NewCounter(prometheus.CounterOpts{Name: "duramen_querier_" + name + "_total", Help: help})
	}
	return &metrics{
		running: gauge("running_queries", "Running queries: PromQL, federation, lists of series and labels. At "+
			"querier.max-concurrent for long, others wait."),
		large: gauge("running_large_queries", "Running queries with large permits. At an eighth of querier.max-concurrent for long, "+
			"others wait."),
		reads: gauge("running_remote_reads", "Running remote reads. At 10 for long, others wait."),
		waiting: gauge("waiting_queries", "Queries and remote reads that wait for a permit. A rise means more or slower ones than "+
			"permits."),
		rules: gauge("running_rule_queries", "Running queries of rules. At a quarter of querier.max-concurrent for long, others wait."),
		waitingRules: gauge("waiting_rule_queries", "Queries of rules that wait for others to end. When there are some for long, rules are "+
			"evaluated late: they are slow, or too many for the rulers that there are."),
		waitSeconds: f.NewHistogram(prometheus.HistogramOpts{
			Name: "duramen_querier_wait_seconds", Buckets: buckets,
			Help: "Time that a query or a remote read waited for a permit. A rise means more or slower ones than permits.",
		}),
		gone: counter("missing_blocks", "Queries planned again on a fresh manifest because a block of their plan was not in the "+
			"bucket. Many mean that blocks are deleted by hand, or too soon."),
		brokenAnswers: counter("broken_answers", "Queries repeated because an ingester's answer broke off: it went away, or had "+
			"deleted what the plan counts on. Many mean ingesters that come and go."),
		enlarged: counter("memory_retries", "Queries repeated with a large permit because they held too much for a small one. Many, "+
			"and waiting for large permits, mean that querier.memory-share or the memory is small for what is asked."),
		queueFull: counter("queue_full", "Queries and remote reads refused with 429 because their tenant had too many waiting. A rise "+
			"means that a tenant asks for more than its share, or that there are too few permits."),
		tooLarge: counter("too_large_queries", "Queries refused because they hold more than a large permit allows. A rise means that "+
			"somebody asks for more than the memory allows."),
		ended: counter("memory_aborts", "Queries ended with 422 because they were the largest when the process came near its memory "+
			"limit. A rise means queries whose memory is underestimated, or too little memory."),
		withoutLeaves: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_repeated_evaluations_total",
			Help: "Queries evaluated a second time, by Prometheus' engine alone, by why querier.leaves could not. More than one in a " +
				"hundred of dashboards' queries cost CPU for nothing.",
		}, []string{"reason"}),
		steps: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_range_steps_total",
			Help: "Steps of range queries, by whether they were evaluated or in the cache of results. Few cached ones mean queries that " +
				"nobody repeats, or, with evictions, a small cache.",
		}, []string{"from"}),
		resultsEvicted: counter("result_evictions", "Results of range queries that left the cache to make room. A rise means that more "+
			"are asked for again and again than querier.result-cache-share has room for."),
	}
}

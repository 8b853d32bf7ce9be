package engine

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// These are the values of the "source" label of duramen_querier_range_steps_total.
const (
	stepCached    = "cache"
	stepEvaluated = "engine"
)

type metrics struct {
	running, large, reads, waiting                 prometheus.Gauge
	rules, waitingRules, pieces, waitingPieces     prometheus.Gauge
	waitSeconds                                    prometheus.Histogram
	missingBlocks, interruptedReads, memoryRetries prometheus.Counter // retries
	queueFull, tooLarge, memoryAborts              prometheus.Counter
	inRanges, pressureRejections                   prometheus.Counter
	evaluations, fallbacks, steps, days            *prometheus.CounterVec
	resultsEvicted                                 prometheus.Counter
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
		running: gauge("running_queries",
			"Number of running queries, including federation, series and label requests. When it reaches "+
				"querier.max_concurrent, further queries wait."),
		large: gauge("running_large_queries",
			"Number of running queries that were granted extra memory because they exceeded the initial per-query "+
				"memory limit."),
		reads: gauge("running_remote_reads",
			"Number of running remote read requests. At most 10 run concurrently, and the rest wait."),
		waiting: gauge("queued_queries",
			"Number of queries and remote reads that are waiting for a concurrency slot."),
		rules: gauge("running_rule_queries",
			"Number of running queries from rule evaluations. The limit is 25% of querier.max_concurrent, but "+
				"at least 4."),
		waitingRules: gauge("queued_rule_queries",
			"Number of rule queries that are waiting for a concurrency slot."),
		pieces: gauge("running_pieces",
			"Number of pieces of split queries that this process is evaluating."),
		waitingPieces: gauge("queued_pieces",
			"Number of pieces of split queries that are waiting for a concurrency slot."),
		waitSeconds: f.NewHistogram(prometheus.HistogramOpts{
			Name: "duramen_querier_queue_duration_seconds", Buckets: buckets,
			Help: "Time that queries and remote reads waited for a concurrency slot, in seconds.",
		}),
		missingBlocks: counter("missing_blocks",
			"Total number of queries retried because a block was listed in the tenant's manifest (block list) but "+
				"missing from the bucket."),
		interruptedReads: counter("interrupted_responses",
			"Total number of query retries because a read from an ingester was interrupted."),
		memoryRetries: counter("memory_retries",
			"Total number of queries that exceeded the initial per-query memory limit and were retried with a "+
				"higher limit."),
		inRanges: counter("divided_queries",
			"Total number of range queries that were evaluated in several ranges of steps, because all steps "+
				"together exceeded the per-query memory limit."),
		queueFull: counter("queue_full",
			"Total number of queries and remote reads rejected with HTTP 429 because the tenant's queue was full "+
				"(max_queued_queries)."),
		tooLarge: counter("too_large_queries",
			"Total number of queries rejected because they need more memory or computation than any single query may "+
				"use (see querier.memory_fraction)."),
		pressureRejections: counter("memory_pressure_rejections",
			"Total number of large queries rejected with HTTP 503 because the process was near its memory limit."),
		memoryAborts: counter("memory_aborts",
			"Total number of queries aborted with HTTP 422 to free memory. When the process nears its memory limit, "+
				"it aborts the largest query."),
		evaluations: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_evaluations_total",
			Help: "Total number of successful PromQL evaluations, by the share of the expression that was evaluated " +
				"over arrays (all, part or none), and by the reason why the Prometheus engine evaluated the rest.",
		}, []string{"arrays", "reason"}),
		fallbacks: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_repeated_evaluations_total",
			Help: "Total number of queries that fell back from the evaluation over arrays " +
				"(querier.enable-array-evaluation) to the Prometheus engine, by reason.",
		}, []string{"reason"}),
		days: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_day_reads_total",
			Help: "Total number of days that selectors over at least a day read from the bucket, by source (rollup " +
				"or raw) and by the reason for a raw read.",
		}, []string{"source", "reason"}),
		steps: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_querier_range_steps_total",
			Help: "Total number of steps of cacheable range queries, by source: cache (served from the result cache) " +
				"or engine (evaluated).",
		}, []string{"source"}),
		resultsEvicted: counter("result_cache_evictions",
			"Total number of range query results evicted from the result cache to make room. A high rate means that "+
				"querier.result_cache_share is too small."),
	}
}

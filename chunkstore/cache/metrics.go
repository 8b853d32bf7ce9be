package cache

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/gaugefunc"
)

type memoryMetrics struct {
	used, limit           prometheus.Gauge
	hits, misses, evicted prometheus.Counter
}

// newMemoryMetrics registers the metrics of an in-memory cache. Caches with different names can
// share a registry.
func newMemoryMetrics(name string, reg prometheus.Registerer) *memoryMetrics {
	f, labels := promauto.With(reg), prometheus.Labels{"cache": name}
	return &memoryMetrics{
		used: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_cache_memory_used_bytes", ConstLabels: labels,
			Help: "Bytes of memory that the cache holds. It rises to the limit and stays there.",
		}),
		limit: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_cache_memory_limit_bytes", ConstLabels: labels,
			Help: "Bytes of memory that the cache may hold. It changes with the memory limit at start.",
		}),
		hits: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_memory_hits_total", ConstLabels: labels,
			Help: "Values that were in memory. A rise means that queries ask for the same again.",
		}),
		misses: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_memory_misses_total", ConstLabels: labels,
			Help: "Values that were not in memory. Many against hits, with evictions, mean that the cache is too small.",
		}),
		evicted: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_memory_evictions_total", ConstLabels: labels,
			Help: "Values that left to make room. A rise means that more is in use than fits.",
		}),
	}
}

type rangesMetrics struct {
	shared                   prometheus.Counter
	asked, fetched, fromDisk prometheus.Counter
}

func newRangesMetrics(reg prometheus.Registerer) *rangesMetrics {
	f := promauto.With(reg)
	return &rangesMetrics{
		shared: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_ranges_coalesced_requests_total",
			Help: "Requests that were not made because another read waited for the same bytes. A rise means queries that ask " +
				"for the same at the same time.",
		}),
		asked: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_ranges_requested_bytes_total",
			Help: "Bytes that reads asked for. A rise means that queries read more data.",
		}),
		fetched: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_ranges_fetched_bytes_total",
			Help: "Bytes that came from the bucket, gaps between wanted ones too. A rise at steady asked bytes means colder " +
				"caches.",
		}),
		fromDisk: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_ranges_disk_bytes_total",
			Help: "Bytes that came from the local disk in place of the bucket. A rise means a warm cache.",
		}),
	}
}

type diskMetrics struct {
	used, limit         prometheus.Gauge
	off                 prometheus.Collector
	hitBytes, missBytes prometheus.Counter
	written, dropped    prometheus.Counter
	evicted, damaged    prometheus.Counter
	failures            *prometheus.CounterVec
}

func newDiskMetrics(reg prometheus.Registerer, off func() bool) *diskMetrics {
	f := promauto.With(reg)
	return &diskMetrics{
		used: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_cache_disk_used_bytes",
			Help: "Bytes that the disk cache takes. It rises to the limit and stays near it; it falls when the volume runs full.",
		}),
		limit: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_cache_disk_limit_bytes",
			Help: "Most bytes that the disk cache takes. It changes at start only.",
		}),
		off: gaugefunc.Register(reg, prometheus.GaugeOpts{
			Name: "duramen_cache_disk_disabled",
			Help: "Whether the disk cache is not used for a while, 1 or 0. 1 means that the disk failed several times in a row, or hangs.",
		}, func() float64 {
			if off() {
				return 1
			}
			return 0
		}),
		hitBytes: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_hit_bytes_total",
			Help: "Bytes that were on disk. A rise means a warm cache.",
		}),
		missBytes: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_miss_bytes_total",
			Help: "Bytes that were not on disk. Many against hits, with evictions, mean that the disk cache is too small.",
		}),
		written: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_written_bytes_total",
			Help: "Bytes written to the disk cache. A rise means that new data is read.",
		}),
		dropped: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_dropped_bytes_total",
			Help: "Bytes that were not kept because the disk failed or its volume is full. A rise means that a repeated query " +
				"goes to the bucket again.",
		}),
		evicted: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_evicted_files_total",
			Help: "Files of the disk cache that left to make room. A rise means that more is read than fits.",
		}),
		damaged: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_damaged_total",
			Help: "Ranges on disk whose bytes were not those that were written. They were read from the bucket. A rise " +
				"without a crash before it means a bad disk.",
		}),
		failures: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_cache_disk_failures_total",
			Help: "Operations that the disk of the cache refused. A rise means a bad, full or removed disk; queries are slower " +
				"and go on.",
		}, []string{"operation"}),
	}
}

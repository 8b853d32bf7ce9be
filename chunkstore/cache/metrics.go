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
			Help: "Current size of the in-memory cache in bytes.",
		}),
		limit: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_cache_memory_limit_bytes", ConstLabels: labels,
			Help: "Maximum size of the in-memory cache in bytes. Calculated from the memory limit at startup.",
		}),
		hits: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_memory_hits_total", ConstLabels: labels,
			Help: "Total number of lookups that found the value in the in-memory cache.",
		}),
		misses: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_memory_misses_total", ConstLabels: labels,
			Help: "Total number of lookups that did not find the value in the in-memory cache.",
		}),
		evicted: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_memory_evictions_total", ConstLabels: labels,
			Help: "Total number of values evicted from the in-memory cache to make room.",
		}),
	}
}

type rangesMetrics struct {
	coalesced                    prometheus.Counter
	requested, fetched, fromDisk prometheus.Counter
}

func newRangesMetrics(reg prometheus.Registerer) *rangesMetrics {
	f := promauto.With(reg)
	return &rangesMetrics{
		coalesced: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_ranges_coalesced_requests_total",
			Help: "Total number of bucket range requests avoided because a concurrent read was already fetching the " +
				"same bytes.",
		}),
		requested: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_ranges_requested_bytes_total",
			Help: "Total number of object bytes that queries requested from the disk cache or the bucket.",
		}),
		fetched: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_ranges_fetched_bytes_total",
			Help: "Total number of bytes fetched from the bucket by range reads, including the gaps between " +
				"merged ranges. A filesystem bucket skips these gaps, but they are counted.",
		}),
		fromDisk: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_ranges_disk_bytes_total",
			Help: "Total number of bytes of bucket objects that were served from the disk cache instead of being " +
				"downloaded.",
		}),
	}
}

type diskMetrics struct {
	used, limit         prometheus.Gauge
	disabled            prometheus.Collector
	hitBytes, missBytes prometheus.Counter
	written, dropped    prometheus.Counter
	evicted, corrupt    prometheus.Counter
	failures            *prometheus.CounterVec
}

func newDiskMetrics(reg prometheus.Registerer, disabled func() bool) *diskMetrics {
	f := promauto.With(reg)
	return &diskMetrics{
		used: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_cache_disk_used_bytes",
			Help: "Current size of the disk cache in bytes. The cache shrinks if its volume is nearly full.",
		}),
		limit: f.NewGauge(prometheus.GaugeOpts{
			Name: "duramen_cache_disk_limit_bytes",
			Help: "Maximum size of the disk cache in bytes. Determined at startup.",
		}),
		disabled: gaugefunc.Register(reg, prometheus.GaugeOpts{
			Name: "duramen_cache_disk_disabled",
			Help: "1 if the disk cache is temporarily disabled because the disk failed repeatedly or is not " +
				"responding, 0 otherwise.",
		}, func() float64 {
			if disabled() {
				return 1
			}
			return 0
		}),
		hitBytes: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_hit_bytes_total",
			Help: "Total number of requested bytes found in the disk cache.",
		}),
		missBytes: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_miss_bytes_total",
			Help: "Total number of requested bytes not found in the disk cache.",
		}),
		written: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_written_bytes_total",
			Help: "Total number of bytes written to the disk cache.",
		}),
		dropped: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_dropped_bytes_total",
			Help: "Total number of bytes not written to the disk cache because the disk failed or its volume was full.",
		}),
		evicted: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_evicted_files_total",
			Help: "Total number of files evicted from the disk cache to make room.",
		}),
		corrupt: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_cache_disk_corruptions_total",
			Help: "Total number of disk cache reads that failed checksum verification, so that the data was read " +
				"from the bucket instead.",
		}),
		failures: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_cache_disk_failures_total",
			Help: "Total number of failed disk cache operations, by operation. Queries fall back to the bucket if " +
				"the disk is faulty, full or missing.",
		}, []string{"operation"}),
	}
}

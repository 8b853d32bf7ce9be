// Package memory limits the memory used for reading blocks. MemoryLimit detects the memory limit of
// the process. Config.Budgets divides that limit between index caches and the buffers into which
// queries read chunks. Before a query reads chunks, it reserves bytes from a Pool. The Pool only
// counts bytes and allocates no memory.
package memory

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"runtime/debug"
	"time"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/admission"
	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/errkind"
)

// maxFractionSum is the largest fraction of the process's memory limit that may be configured for
// reading blocks. It bounds the sum of three settings: the sizes of two index caches, and the
// memory for the chunks that queries fetch.
const maxFractionSum = 0.90

// minPoolBytes is the minimum size of the chunk buffer pool. It fits two reads of 8 MiB, the
// current read and a prefetch.
const minPoolBytes = 16 << 20

// Config configures the memory budgets for reading blocks.
type Config struct {
	// LimitBytes is the memory limit from which the budgets are calculated. If it is 0, the result
	// of MemoryLimit is used.
	LimitBytes int64 `yaml:"limit_bytes"`
	// DirectoriesFraction, PagesFraction and ChunksFraction divide the memory limit, and are each
	// between 0 and 1. The first two size the caches for the tables of contents and the pages of
	// series indexes. The third sizes the chunk buffers.
	DirectoriesFraction float64 `yaml:"directories_fraction"`
	PagesFraction       float64 `yaml:"pages_fraction"`
	ChunksFraction      float64 `yaml:"chunks_fraction"`
	// QueryFraction is the fraction of the chunk buffers that one query may hold.
	QueryFraction float64 `yaml:"query_fraction"`
	// MaxWait is how long a query waits for chunk buffers before it is rejected. If it is 0, the
	// query waits until its context is done.
	MaxWait time.Duration `yaml:"max_wait"`
}

// RegisterFlags registers the flags and sets the defaults. The defaults leave more than half of the
// memory for the ingester's TSDB heads, the PromQL engine and uncollected garbage.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	bytesize.Var(f, &c.LimitBytes, "chunkstore.memory.limit-bytes", 0,
		"Amount of memory in bytes used to size the caches and buffers for reading blocks. It does not limit the "+
			"memory of the whole process. If 0, it is the smallest of the container limit (cgroup v1 or v2), "+
			"GOMEMLIMIT and physical memory.")
	f.Float64Var(&c.DirectoriesFraction, "chunkstore.memory.directories-fraction", 0.05,
		"Fraction of chunkstore.memory.limit_bytes for caching the lookup tables that queries use to find the series "+
			"of a metric in each block.")
	f.Float64Var(&c.PagesFraction, "chunkstore.memory.pages-fraction", 0.10,
		"Fraction of chunkstore.memory.limit_bytes for caching the series labels and chunk locations that queries "+
			"read from blocks.")
	f.Float64Var(&c.ChunksFraction, "chunkstore.memory.chunks-fraction", 0.25,
		"Fraction of chunkstore.memory.limit_bytes for buffering chunks that queries read from the bucket or the "+
			"disk cache. Queries wait if all buffers are in use.")
	f.Float64Var(&c.QueryFraction, "chunkstore.memory.query-fraction", 0.25,
		"Fraction of the memory for reading chunks (chunkstore.memory.chunks_fraction) that one query may hold at a "+
			"time. A query that needs more is rejected with HTTP 422.")
	duration.Var(f, &c.MaxWait, "chunkstore.memory.max-wait", 20*time.Second,
		"Maximum time that a query waits for memory to read chunks before it is rejected with HTTP 429. If 0, the "+
			"query waits until it is canceled or times out.")
}

// Validate returns the joined errors of all invalid settings.
func (c *Config) Validate() error {
	var errs []error
	if c.LimitBytes < 0 {
		errs = append(errs,
			fmt.Errorf("chunkstore.memory.limit_bytes is %d: must be positive, or 0 to detect the limit", c.LimitBytes))
	}
	for _, s := range []struct {
		name      string
		value     float64
		allowZero bool // 0 is valid and disables the cache
	}{
		{"directories_fraction", c.DirectoriesFraction, true},
		{"pages_fraction", c.PagesFraction, true},
		{"chunks_fraction", c.ChunksFraction, false},
		{"query_fraction", c.QueryFraction, false},
	} {
		if !(s.value >= 0 && s.value <= 1) || s.value == 0 && !s.allowZero { // The negated comparison also rejects NaN.
			errs = append(errs, fmt.Errorf("chunkstore.memory.%s is %g: must be a fraction between 0 and 1, such as "+
				"0.1 (only the cache fractions may be 0)", s.name, s.value))
		}
	}
	if sum := c.DirectoriesFraction + c.PagesFraction + c.ChunksFraction; sum > maxFractionSum && errs == nil {
		errs = append(errs, fmt.Errorf("chunkstore.memory: directories_fraction, pages_fraction and chunks_fraction "+
			"together are %g: must be at most %g to leave memory for the rest of the process", sum, maxFractionSum))
	}
	if c.MaxWait < 0 {
		errs = append(errs, fmt.Errorf("chunkstore.memory.max_wait is %s: must be positive, or 0 for no limit",
			duration.Text(c.MaxWait)))
	}
	return errors.Join(errs...)
}

// Budgets holds the memory limits, in bytes, for reading blocks from the bucket. They cover cached
// index data and the buffers into which queries read chunks.
type Budgets struct {
	// Limit is the memory limit from which the sizes were calculated. Source describes where the
	// limit came from.
	Limit  int64
	Source string
	// Directories and Pages are the sizes of the caches for the tables of contents and the decoded
	// pages of series indexes. A size of 0 disables the cache.
	Directories, Pages int64
	// Pool configures the chunk buffer pool.
	Pool PoolConfig
}

// Budgets converts the configured fractions of the memory limit to bytes. c must be valid.
func (c *Config) Budgets() Budgets {
	limit, source := c.LimitBytes, "chunkstore.memory.limit_bytes"
	if limit == 0 {
		limit, source = MemoryLimit()
	}
	pool := max(fractionOf(limit, c.ChunksFraction), minPoolBytes)
	return Budgets{
		Limit: limit, Source: source,
		Directories: fractionOf(limit, c.DirectoriesFraction),
		Pages:       fractionOf(limit, c.PagesFraction),
		Pool: PoolConfig{
			Bytes: pool, QueryBytes: max(fractionOf(pool, c.QueryFraction), minPoolBytes/2), MaxWait: c.MaxWait,
		},
	}
}

func fractionOf(bytes int64, fraction float64) int64 { return int64(float64(bytes) * fraction) }

// defaultMemoryLimit is the memory limit in bytes that is assumed if no limit can be detected.
const defaultMemoryLimit = 1 << 30

// MemoryLimit returns the number of bytes that the process may use, and the source of that limit.
// The result is the smallest of GOMEMLIMIT, the physical memory, and the limits of the process's
// cgroup (v1 or v2) and its ancestors. Limits that cannot be read are ignored. MemoryLimit is
// intended for startup and does not track later changes.
func MemoryLimit() (limit int64, source string) {
	return memoryLimit(debug.SetMemoryLimit(-1), memlimit.FromCgroup, memlimit.FromSystem)
}

func memoryLimit(goLimit int64, cgroup, system func() (uint64, error)) (limit int64, source string) {
	limit = math.MaxInt64
	for _, l := range []struct {
		source string
		find   func() (uint64, error)
	}{
		{"cgroup", cgroup},
		{"GOMEMLIMIT", func() (uint64, error) { return uint64(goLimit), nil }},
		{"physical memory", system},
	} {
		if n, err := l.find(); err == nil && n > 0 && n < uint64(limit) {
			limit, source = int64(n), l.source
		}
	}
	if source == "" {
		return defaultMemoryLimit, "no limit found"
	}
	return limit, source
}

// SoftLimit returns the soft memory limit to set for the Go runtime, which is 90% of the
// container's limit. Near that limit, the runtime collects garbage more often, so that heap growth
// does not get the process killed. ok is false if there is no container limit or GOMEMLIMIT is set.
func SoftLimit() (limit int64, ok bool) {
	return softLimit(debug.SetMemoryLimit(-1), memlimit.FromCgroup)
}

func softLimit(goLimit int64, cgroup func() (uint64, error)) (limit int64, ok bool) {
	n, err := cgroup()
	if goLimit != math.MaxInt64 || err != nil {
		return 0, false
	}
	return int64(n / 10 * 9), true
}

// reserveDivisor sets aside 1/8 of the memory pool for tenants that currently use little memory. A
// query holds its memory until it finishes, so one tenant's long queries could otherwise block
// another tenant's small query.
const reserveDivisor = 8

// PoolConfig holds the limits of a Pool.
type PoolConfig struct {
	// Bytes is the maximum total size of all concurrent reservations.
	Bytes int64
	// QueryBytes is the maximum size of one reservation. It is at most Bytes.
	QueryBytes int64
	// MaxWait is the maximum time that Acquire waits. If it is 0, Acquire waits until its context
	// is done.
	MaxWait time.Duration
}

// Pool grants memory reservations up to a hard limit. It serves waiting tenants in turn, as
// described for admission.Semaphore. A Pool is safe for concurrent use and starts no goroutines.
//
// A caller must not wait for a reservation while it holds another, because two such callers could
// deadlock.
type Pool struct {
	cfg      PoolConfig
	bytes    *admission.Semaphore
	rejected *prometheus.CounterVec
}

// NewPool returns a Pool that limits the memory that queries use to buffer chunks. The per-query
// limit, cfg.QueryBytes, is set to the total limit, cfg.Bytes, if it is 0 or larger than the total.
func NewPool(cfg PoolConfig, reg prometheus.Registerer) *Pool {
	if cfg.QueryBytes <= 0 || cfg.QueryBytes > cfg.Bytes {
		cfg.QueryBytes = cfg.Bytes
	}

	f := promauto.With(reg)
	f.NewGauge(prometheus.GaugeOpts{
		Name: "duramen_chunk_pool_limit_bytes",
		Help: "Maximum memory in bytes that all queries together may reserve for reading chunks. Calculated from the " +
			"memory limit at startup.",
	}).Set(float64(cfg.Bytes))
	p := &Pool{
		cfg: cfg,
		bytes: admission.New(admission.Config{
			Capacity: cfg.Bytes, Reserve: min(cfg.Bytes/reserveDivisor, cfg.Bytes-cfg.QueryBytes),
			Held: f.NewGauge(prometheus.GaugeOpts{
				Name: "duramen_chunk_pool_used_bytes",
				Help: "Memory in bytes that running queries have reserved for buffering chunks read from blocks. " +
					"Further queries wait when the limit is reached.",
			}),
			Waiting: f.NewGauge(prometheus.GaugeOpts{
				Name: "duramen_chunk_pool_waiting_queries",
				Help: "Number of queries that are waiting for memory to read chunks from object storage.",
			}),
			WaitSeconds: f.NewHistogram(prometheus.HistogramOpts{
				Name:    "duramen_chunk_pool_wait_duration_seconds",
				Help:    "Time that queries waited for memory to hold the chunks that they read from blocks.",
				Buckets: prometheus.ExponentialBuckets(0.001, 4, 9),
			}),
		}),
		rejected: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_chunk_pool_rejected_reservations_total",
			Help: "Total number of times that a query was denied memory for reading chunks, by reason: size (above " +
				"the per-query limit), timeout (waited too long) or canceled (the query was canceled).",
		}, []string{"reason"}),
	}
	for _, reason := range []string{"size", "timeout", "canceled"} {
		p.rejected.WithLabelValues(reason)
	}
	return p
}

// QueryBytes returns the maximum number of bytes of memory that a query can reserve from the pool
// at once.
func (p *Pool) QueryBytes() int64 { return p.cfg.QueryBytes }

// Acquire reserves n bytes and returns an idempotent function that releases them. If the pool is
// full, Acquire waits. If n is not positive, it reserves nothing.
//
// Acquire returns an errkind.Unprocessable error if n exceeds the per-query limit, and an
// errkind.Limited error if the wait exceeds MaxWait or the deadline of ctx. If ctx is canceled, or
// was done before the call, Acquire returns the context's error.
func (p *Pool) Acquire(ctx context.Context, tenant string, n int64) (release func(), err error) {
	if n <= 0 {
		return func() {}, nil
	}
	if n > p.cfg.QueryBytes {
		p.rejected.WithLabelValues("size").Inc()
		return nil, errkind.New(errkind.Unprocessable,
			"the query needs %d bytes of memory for chunk buffers, but the per-query limit is %d "+
				"(chunkstore.memory.query_fraction): select fewer series or a shorter time range, or the operator "+
				"can raise this limit", n, p.cfg.QueryBytes)
	}

	// A deadline that has already passed was caused by something else, such as a slow bucket.
	if err := ctx.Err(); err != nil {
		p.rejected.WithLabelValues("canceled").Inc()
		return nil, err
	}

	waitCtx, cancel := ctx, func() {}
	if p.cfg.MaxWait > 0 {
		waitCtx, cancel = context.WithTimeout(ctx, p.cfg.MaxWait)
	}
	defer cancel()

	release, err = p.bytes.Acquire(waitCtx, admission.Request{Tenant: tenant, Weight: n})
	switch {
	case err == nil:
		return release, nil
	case ctx.Err() != nil:
		p.rejected.WithLabelValues("canceled").Inc()
		err = fmt.Errorf("stopped waiting for %d bytes of memory to read chunks: other queries are using the pool of "+
			"%d bytes (chunkstore.memory.*): %w", n, p.cfg.Bytes, ctx.Err())
		if errors.Is(err, context.DeadlineExceeded) {
			return nil, &errkind.Error{Kind: errkind.Limited, Err: err}
		}
		return nil, err
	default:
		p.rejected.WithLabelValues("timeout").Inc()
		return nil, &errkind.Error{
			Kind: errkind.Limited, RetryAfter: p.cfg.MaxWait,
			Err: fmt.Errorf("timed out after %s (chunkstore.memory.max_wait) waiting for %d bytes of query memory: "+
				"other queries are using too much of the %d bytes available; the operator can raise "+
				"chunkstore.memory.chunks_fraction", p.cfg.MaxWait, n, p.cfg.Bytes),
		}
	}
}

// TryAcquire reserves additional bytes from the pool for a running query. It never waits: it
// returns false if the memory is not free or another query is waiting for memory. The caller must
// keep the sum of the query's reservations within the per-query limit, QueryBytes.
func (p *Pool) TryAcquire(tenant string, more int64) (release func(), ok bool) {
	switch {
	case more > p.cfg.QueryBytes:
		return nil, false
	case more <= 0:
		return func() {}, true
	default:
		return p.bytes.TryAcquire(admission.Request{Tenant: tenant, Weight: more})
	}
}

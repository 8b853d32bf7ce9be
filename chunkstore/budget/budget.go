// Package budget owns how much memory reading may take: what limits the process, the shares of that for the caches and
// for chunks on their way, and a pool from which queries reserve before they read. A reservation is a number,
// not memory. Read package cache next for what the shares are spent on.
package budget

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

// maxShares is how much of the limit the three budgets may be together.
const maxShares = 0.90

// minPoolBytes is the least pool of chunk buffers: two windows of 8 MiB.
const minPoolBytes = 16 << 20

// Config holds what an operator may set.
type Config struct {
	// LimitBytes is the memory limit from which the budgets follow; 0 means what MemoryLimit finds.
	LimitBytes int64 `yaml:"limit_bytes"`
	// DirectoriesShare, PagesShare and ChunksShare are parts of the limit, between 0 and 1.
	DirectoriesShare float64 `yaml:"directories_share"`
	PagesShare       float64 `yaml:"pages_share"`
	ChunksShare      float64 `yaml:"chunks_share"`
	// QueryShare is the part of the chunk buffers that one query may hold.
	QueryShare float64 `yaml:"query_share"`
	// MaxWait is how long a query waits for chunk buffers before it is refused; 0 means as long as it lives.
	MaxWait time.Duration `yaml:"max_wait"`
}

// RegisterFlags adds the settings to f with their defaults. They leave more than half of the memory to the rest of the process:
// heads of the ingester, the PromQL engine, garbage that waits for the collector.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	bytesize.Var(f, &c.LimitBytes, "chunkstore.memory.limit-bytes", 0,
		"Memory limit in bytes from which the budgets of the chunkstore follow. 0 means the smallest of the container's "+
			"limit (cgroup v1 or v2), GOMEMLIMIT and the physical memory. It bounds the budgets, not the process.")
	f.Float64Var(&c.DirectoriesShare, "chunkstore.memory.directories-share", 0.05,
		"Part of the memory limit for directories of blocks, which say where the series of a metric are.")
	f.Float64Var(&c.PagesShare, "chunkstore.memory.pages-share", 0.10,
		"Part of the memory limit for decoded pages of series.")
	f.Float64Var(&c.ChunksShare, "chunkstore.memory.chunks-share", 0.25,
		"Part of the memory limit for chunks on their way from bucket or disk into queries. Queries wait for it.")
	f.Float64Var(&c.QueryShare, "chunkstore.memory.query-share", 0.25,
		"Part of the chunk buffers that one query may hold at once. A query that needs more is refused with 422.")
	duration.Var(f, &c.MaxWait, "chunkstore.memory.max-wait", 20*time.Second,
		"How long a query waits for chunk buffers before it is refused with 429. 0 means as long as the query lives.")
}

// Validate says which setting is wrong and what would be right.
func (c *Config) Validate() error {
	var errs []error
	if c.LimitBytes < 0 {
		errs = append(errs, fmt.Errorf("chunkstore.memory.limit_bytes is %d: set 0 (what is found) or more bytes",
			c.LimitBytes))
	}
	for _, s := range []struct {
		name  string
		value float64
		zero  bool // 0 is fine: no cache
	}{
		{"directories_share", c.DirectoriesShare, true},
		{"pages_share", c.PagesShare, true},
		{"chunks_share", c.ChunksShare, false},
		{"query_share", c.QueryShare, false},
	} {
		if !(s.value >= 0 && s.value <= 1) || s.value == 0 && !s.zero { // also not a number
			errs = append(errs, fmt.Errorf("chunkstore.memory.%s is %g: set a part of 1, such as 0.1", s.name, s.value))
		}
	}
	if sum := c.DirectoriesShare + c.PagesShare + c.ChunksShare; sum > maxShares && errs == nil {
		errs = append(errs, fmt.Errorf("chunkstore.memory: directories_share, pages_share and chunks_share are %g together: "+
			"keep them at %g or below, the process needs memory besides", sum, maxShares))
	}
	if c.MaxWait < 0 {
		errs = append(errs, fmt.Errorf("chunkstore.memory.max_wait is %s: set 0 (no limit) or more", duration.Text(c.MaxWait)))
	}
	return errors.Join(errs...)
}

// Budgets are bytes for each use, made from a Config and a memory limit.
type Budgets struct {
	// Limit is what the shares are of, Source where it was found.
	Limit  int64
	Source string
	// Directories and Pages are for caches; 0 is none.
	Directories, Pages int64
	// Pool is for chunk buffers.
	Pool PoolConfig
}

// Budgets turns shares into bytes. c is valid.
func (c *Config) Budgets() Budgets {
	limit, source := c.LimitBytes, "chunkstore.memory.limit_bytes"
	if limit == 0 {
		limit, source = MemoryLimit()
	}
	pool := max(share(limit, c.ChunksShare), minPoolBytes)
	return Budgets{
		Limit: limit, Source: source,
		Directories: share(limit, c.DirectoriesShare),
		Pages:       share(limit, c.PagesShare),
		Pool:        PoolConfig{Bytes: pool, QueryBytes: max(share(pool, c.QueryShare), minPoolBytes/2), MaxWait: c.MaxWait},
	}
}

func share(bytes int64, part float64) int64 { return int64(float64(bytes) * part) }

// assumedLimit is the memory limit where nothing says one.
const assumedLimit = 1 << 30

// MemoryLimit returns the bytes that the process may use and what says so: the smallest of the limits of its cgroup, version 1
// or 2, and of those above, of GOMEMLIMIT, and of the physical memory. Limits that cannot be read do not count. It is for the
// start of a process: a limit that changes later is not seen.
func MemoryLimit() (limit int64, source string) {
	return memoryLimit(debug.SetMemoryLimit(-1), memlimit.FromCgroup, memlimit.FromSystem)
}

func memoryLimit(goLimit int64, cgroup, system func() (uint64, error)) (limit int64, source string) {
	limit = math.MaxInt64
	for _, l := range []struct {
		source string
		find   func() (uint64, error)
	}{
		{"cgroup", cgroup}, {"GOMEMLIMIT", func() (uint64, error) { return uint64(goLimit), nil }}, {"physical memory", system},
	} {
		if n, err := l.find(); err == nil && n > 0 && n < uint64(limit) {
			limit, source = int64(n), l.source
		}
	}
	if source == "" {
		return assumedLimit, "no limit found"
	}
	return limit, source
}

// SoftLimit returns what the Go runtime is to be told as its memory limit: nine tenths of the container's, so that garbage
// is collected more often, and the process not killed, when what it keeps and as much garbage would be too much. ok is
// false when there is no container with a limit, or GOMEMLIMIT says something else.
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

// reserveShare is the part of the pool, one in so many, that is kept for tenants who hold little: reservations last as long as
// queries, and one tenant's long ones would keep another's small one waiting for as long.
const reserveShare = 8

// PoolConfig holds the bounds of a Pool.
type PoolConfig struct {
	// Bytes is the most that is reserved at once.
	Bytes int64
	// QueryBytes is the most that one reservation may be; it is at most Bytes.
	QueryBytes int64
	// MaxWait is how long a reservation waits; 0 means until its context ends.
	MaxWait time.Duration
}

// Pool hands out reservations of memory up to a hard cap, to tenants in turns: see admission.Semaphore.
//
// One reservation must not be held while waiting for another: two such queries could wait for each other.
// Safe for concurrent use; it runs no goroutine.
type Pool struct {
	cfg     PoolConfig
	bytes   *admission.Semaphore
	refused *prometheus.CounterVec
}

// NewPool returns an empty pool. A QueryBytes of 0 or above Bytes means Bytes.
func NewPool(cfg PoolConfig, reg prometheus.Registerer) *Pool {
	if cfg.QueryBytes <= 0 || cfg.QueryBytes > cfg.Bytes {
		cfg.QueryBytes = cfg.Bytes
	}
	f := promauto.With(reg)
	f.NewGauge(prometheus.GaugeOpts{
		Name: "duramen_chunk_pool_limit_bytes",
		Help: "Most bytes of chunk buffers that queries may reserve together. It changes with the memory limit at start.",
	}).Set(float64(cfg.Bytes))
	p := &Pool{
		cfg: cfg,
		bytes: admission.New(admission.Config{
			Capacity: cfg.Bytes, Reserve: min(cfg.Bytes/reserveShare, cfg.Bytes-cfg.QueryBytes),
			Held: f.NewGauge(prometheus.GaugeOpts{
				Name: "duramen_chunk_pool_used_bytes",
				Help: "Chunk buffers that running queries have reserved. At the limit, queries wait for one another.",
			}),
			Waiting: f.NewGauge(prometheus.GaugeOpts{
				Name: "duramen_chunk_pool_waiting_queries",
				Help: "Queries that wait for chunk buffers. A lasting rise means more queries at once than the memory is for.",
			}),
			WaitSeconds: f.NewHistogram(prometheus.HistogramOpts{
				Name:    "duramen_chunk_pool_wait_seconds",
				Help:    "Time that reservations waited. A rise means that memory, not the bucket, makes queries slow.",
				Buckets: prometheus.ExponentialBuckets(0.001, 4, 9),
			}),
		}),
		refused: f.NewCounterVec(prometheus.CounterOpts{
			Name: "duramen_chunk_pool_refused_total",
			Help: "Reservations of chunk buffers that were not granted: size, above what one query may hold; timeout, waited " +
				"too long; canceled, the query went away. A rise of timeout means more queries at once than the memory is for.",
		}, []string{"reason"}),
	}
	for _, reason := range []string{"size", "timeout", "canceled"} {
		p.refused.WithLabelValues(reason)
	}
	return p
}

// QueryBytes is the most that one reservation may be.
func (p *Pool) QueryBytes() int64 { return p.cfg.QueryBytes }

// Acquire reserves n bytes and returns what gives them back; calling that again does nothing. It waits while others hold
// the memory. It fails with kind Unprocessable when n is more than one query may hold, with kind Limited after the
// longest wait, and with the context's error when ctx ends. n ≤ 0 reserves nothing.
func (p *Pool) Acquire(ctx context.Context, tenant string, n int64) (release func(), err error) {
	if n <= 0 {
		return func() {}, nil
	}
	if n > p.cfg.QueryBytes {
		p.refused.WithLabelValues("size").Inc()
		return nil, errkind.New(errkind.Unprocessable, "the query needs %d bytes of chunk buffers at once, and the limit of "+
			"one query is %d (chunkstore.memory.query_share): ask for fewer series or a shorter range", n, p.cfg.QueryBytes)
	}
	waitCtx, cancel := ctx, func() {}
	if p.cfg.MaxWait > 0 {
		waitCtx, cancel = context.WithTimeout(ctx, p.cfg.MaxWait)
	}
	defer cancel()
	if err = ctx.Err(); err == nil {
		release, err = p.bytes.Acquire(waitCtx, admission.Request{Tenant: tenant, Weight: n})
	}
	switch {
	case err == nil:
		return release, nil
	case ctx.Err() != nil:
		p.refused.WithLabelValues("canceled").Inc()
		return nil, fmt.Errorf("wait for %d bytes of chunk buffers, of which there are %d (chunkstore.memory.*) and other queries hold "+
			"them: %w", n, p.cfg.Bytes, ctx.Err())
	default:
		p.refused.WithLabelValues("timeout").Inc()
		return nil, &errkind.Error{
			Kind: errkind.Limited, RetryAfter: p.cfg.MaxWait,
			Err: fmt.Errorf("waited %s (chunkstore.memory.max_wait) for %d bytes of chunk buffers, of which there are %d: "+
				"other queries hold them", p.cfg.MaxWait, n, p.cfg.Bytes),
		}
	}
}

// TryAcquire is Acquire for queries that hold a reservation already: it never waits, and takes nothing that others wait for. more
// counts as a part of what the query holds, which its holder keeps below QueryBytes.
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

package memory

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/admission"
)

// minPoolBytes is the minimum size of the chunk buffer pool. It fits two reads of 8 MiB, the
// current read and a prefetch.
const minPoolBytes = 16 << 20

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

// NewPoolConfig returns the limits of a pool of which one query may hold queryFraction. It raises
// both sizes to the minimum that a query needs.
func NewPoolConfig(bytes int64, queryFraction float64, maxWait time.Duration) PoolConfig {
	bytes = max(bytes, minPoolBytes)
	queryBytes := max(Fraction(queryFraction).of(bytes), minPoolBytes/2)
	return PoolConfig{Bytes: bytes, QueryBytes: queryBytes, MaxWait: maxWait}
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

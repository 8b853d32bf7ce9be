// Package distributor receives remote-write requests and forwards their samples to ingesters. It
// decodes and validates each request, applies the tenant's limits, and caches the ingester
// references of known series. Samples that can never be stored are rejected and reported by reason,
// while the rest of the request is stored. The distributor does not keep samples after a request
// ends.
//
// New creates a Distributor that sends batches to a Pusher, which is either the local ingester or
// the replicator of a cluster. Distributor.Handler serves remote write 1.0 and 2.0.
// Distributor.Write and Distributor.WriteRuleResults accept samples from within the process.
package distributor

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/distributor/haaudit"
	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/distributor/tenantcache"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

// Config holds the operator settings of the distributor.
type Config struct {
	// SeriesCacheBytes limits the total memory of all series caches. The application replaces 0 with
	// the budget of the memory plan.
	SeriesCacheBytes int64 `yaml:"series_cache_bytes"`
}

// Options holds the optional dependencies of a Distributor.
type Options struct {
	// Now is the wall clock. If it is nil, time.Now applies.
	Now func() time.Time
	// Clock detects a wrong system clock with the help of incoming sample timestamps. Samples too far
	// in the future are normally rejected permanently. While the system clock is not trusted, the
	// client gets a retryable error instead. If Clock is nil, the system clock is always trusted.
	Clock Clock
	// Clustered means that the system clock is trusted only after another ring member has confirmed it.
	Clustered bool
	// Writers returns the number of live instances that share each tenant's rate limit. It is nil on a single node.
	Writers func() int
	// HATracker deduplicates HA pairs. If it is nil, they are not deduplicated.
	HATracker *hapair.Tracker
	// HAAuditor receives a sample of the series that deduplication drops. It may be nil.
	HAAuditor *haaudit.Auditor
}

const (
	// defaultSeriesCacheBytes applies if the caller of New has no memory plan.
	defaultSeriesCacheBytes = 256 << 20
	// fullCacheLogInterval is the minimum interval between warnings about a full series cache.
	fullCacheLogInterval = 10 * time.Minute
)

// RegisterFlags registers the distributor's flags with f and sets c to the defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	bytesize.Var(f, &c.SeriesCacheBytes, "distributor.series-cache-bytes", 0,
		"Memory limit in bytes for the distributor's cache of recently written series, shared by all tenants. The "+
			"cache reduces the CPU cost of writes. If 0, it is derived from memory.limit_bytes.")
}

// Validate returns an error that names the first invalid setting, its value and the allowed range.
func (c *Config) Validate() error {
	if c.SeriesCacheBytes < 0 {
		return fmt.Errorf("series_cache_bytes is %d; must not be negative", c.SeriesCacheBytes)
	}
	return nil
}

// Pusher stores batches of samples. If Push returns nil, the PushResult reports the outcome for
// every sample in the batch. If Push returns an error, it is unknown which samples were stored, and
// the client must retry. After Push returns, the Pusher may retain only the batch's label sets and
// histograms.
type Pusher interface {
	Push(ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error
}

// CachingPusher is a Pusher (the destination of the distributor's writes) that caches series, as
// the distributor does. A write is cheap only if the series is in both caches, so the two share one
// memory limit. The distributor uses SeriesCacheBudget as that limit and ignores
// Config.SeriesCacheBytes.
type CachingPusher interface {
	Pusher
	SeriesCacheBudget() *tenantcache.Budget
}

// Distributor validates write requests, applies per-tenant limits, and pushes the accepted samples
// to ingesters. It is safe for concurrent use. It starts no goroutines and does not need to be
// closed.
type Distributor struct {
	opts   Options
	pusher Pusher
	limits tenant.LimitsSource
	log    *slog.Logger
	now    func() time.Time

	clockObservedAt atomic.Int64 // Unix time in seconds of the last call of clock.Observe

	budget       *tenantcache.Budget
	fullCacheLog rate.Sometimes

	hasher   *hasher
	tenants  *tenantcache.Caches[*tenantState]
	inflight *inflight.Limiter
	requests sync.Pool // of *request
	metrics  *metrics
	writes   health.WriteTracker
	events   health.Events
	uptime   writestatus.Uptime
}

// New validates cfg and returns a Distributor that forwards incoming samples to the given Pusher.
// The memory of each request is charged to the "memory" limiter. reg may be nil.
func New(
	cfg Config, opts Options, push Pusher, limits tenant.LimitsSource, memory *inflight.Limiter, log *slog.Logger,
	reg prometheus.Registerer,
) (*Distributor, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}

	if opts.Now == nil {
		opts.Now = time.Now
	}
	d := &Distributor{
		opts:   opts,
		pusher: push,
		limits: limits,
		log:    log,
		now:    opts.Now,
		hasher: newHasher(),

		inflight:     memory,
		fullCacheLog: rate.Sometimes{Interval: fullCacheLogInterval},
	}

	d.budget = tenantcache.NewBudget(cmp.Or(cfg.SeriesCacheBytes, defaultSeriesCacheBytes))
	if p, ok := push.(CachingPusher); ok {
		d.budget = p.SeriesCacheBudget()
	}
	d.metrics = newMetrics(reg, d)
	d.tenants = tenantcache.New(d.budget, func(id string, bytes *tenantcache.Account) *tenantState {
		received := d.metrics.received.WithLabelValues(id)
		return &tenantState{tenantCache: newTenantCache(bytes), id: id, received: received, metrics: d.metrics}
	}, d.metrics.evictions.Add)
	return d, nil
}

// reclaimCaches tries to free memory in the per-tenant series caches if they have reached their
// shared limit. It logs a warning if they remain full. minute is the current time in minutes since
// the Unix epoch.
func (d *Distributor) reclaimCaches(minute uint32) {
	if d.budget.Reclaim(minute) && d.budget.Full() {
		d.fullCacheLog.Do(func() {
			d.log.Warn("series cache is full, so writes of uncached series use more CPU",
				"limit_bytes", d.budget.Limit(), "flag", "-distributor.series-cache-bytes")
		})
	}
}

// tenantState holds the series cache, rate limiters and counters of one tenant. The state of an
// idle tenant is closed and dropped, but requests that still reference it can finish normally.
type tenantState struct {
	*tenantCache

	id          string
	rate        rateBucket
	ruleRate    rateBucket // separate limiter for rule results
	droppedRate rateBucket // see chargeDropped
	received    prometheus.Counter
	rejections  rejectionLog
	writeStatus writestatus.Tracker // of client requests
	metrics     *metrics

	flood floodGuard
}

// Close implements tenantcache.Cache.
func (t *tenantState) Close() {
	t.tenantCache.Close()
	t.metrics.deleteTenant(t.id, t.rejections.read(t.id, time.Now()).Reasons)
}

// rateBucket is a token bucket that limits the ingestion rate of one tenant. One token is one
// sample. The rate and burst size are passed with each call, because the limits can change at
// runtime.
//
// The balance can become negative. A request of any size is admitted while the balance is positive,
// and later requests are rejected until the balance has recovered. As a result, no request is too
// large to ever be admitted.
type rateBucket struct {
	mu     sync.Mutex
	tokens float64
	at     time.Time // time of the last refill; zero before the first request
}

// take tries to remove n tokens from the token bucket, and returns 0 on success. It succeeds
// whenever the balance is positive, even if the balance then becomes negative. On failure, it
// returns how long the caller must wait for a positive balance.
func (b *rateBucket) take(now time.Time, rate, burst float64, n int) (wait time.Duration) {
	if rate <= 0 {
		return 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()

	burst = max(burst, 1)
	if b.at.IsZero() {
		b.tokens, b.at = burst, now
	}
	if d := now.Sub(b.at); d > 0 {
		b.tokens, b.at = b.tokens+d.Seconds()*rate, now
	}
	b.tokens = min(b.tokens, burst)

	if b.tokens <= 0 {
		return max(time.Millisecond, time.Duration(-b.tokens/rate*float64(time.Second)))
	}
	b.tokens -= float64(n)
	return 0
}

// refund returns n tokens to the rate limiter after a request of n samples has failed with a
// retryable error. Without the refund, the retry would count twice.
func (b *rateBucket) refund(n int) {
	b.mu.Lock()
	b.tokens += float64(n)
	b.mu.Unlock()
}

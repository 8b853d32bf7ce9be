// Package distributor owns the way of a remote write from an HTTP body to an ingester: decoding, validation, limits,
// the cache of known series and the answer to the sender. It keeps no samples, and it refuses by name what can never
// be stored while the rest goes on. Read package ingester next for who stores a batch.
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

	"github.com/duramendb/duramen/distributor/tenantcache"
	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/writestatus"
)

// Config holds what an operator may set.
type Config struct {
	// SeriesCacheBytes limits all series caches together. 0 selects a share of the memory limit.
	SeriesCacheBytes int64 `yaml:"series_cache_bytes"`
	// MaxInflightBytes bounds the memory of all requests that are being received, decoded or pushed.
	MaxInflightBytes int64 `yaml:"max_inflight_bytes"`
}

const (
	minInflightBytes = 1 << 20
	// assumedMemoryLimit sizes the series caches if the caller of New has not resolved SeriesCacheBytes.
	assumedMemoryLimit = 1 << 30
	// fullCacheLogMinutes is the minimum interval between warnings about a full series cache.
	fullCacheLogMinutes = 10
)

// RegisterFlags adds the flags of the distributor to f, with their defaults.
func (c *Config) RegisterFlags(f *flag.FlagSet) {
	bytesize.Var(f, &c.SeriesCacheBytes, "distributor.series-cache-bytes", 0,
		"Memory limit in bytes for the series caches of all tenants. 0 means a quarter of the memory limit of the "+
			"process. An active series takes up to 86 bytes on a single node, and up to 160 bytes in a cluster with "+
			"3 replicas.")
	bytesize.Var(f, &c.MaxInflightBytes, "distributor.max-inflight-bytes", 1<<30,
		"Memory in bytes for the bodies of all requests in flight, compressed and decoded. Above it writes are "+
			"answered with 503.")
}

// Validate says which field is wrong, its value and what would be right.
func (c *Config) Validate() error {
	if c.SeriesCacheBytes < 0 {
		return fmt.Errorf("series_cache_bytes is %d; use 0 or more", c.SeriesCacheBytes)
	}
	if c.MaxInflightBytes < minInflightBytes {
		return fmt.Errorf("max_inflight_bytes is %d; use %d or more", c.MaxInflightBytes, minInflightBytes)
	}
	return nil
}

// SeriesCacheLimit returns the budget of the series caches in a process with the given memory limit.
func (c *Config) SeriesCacheLimit(memoryLimit int64) int64 {
	return cmp.Or(c.SeriesCacheBytes, memoryLimit/4)
}

// Pusher stores batches. An error means that nothing is known of the batch and the sender has to send it again; r is
// complete otherwise. The Pusher may keep label sets and histograms of the batch, and nothing else, beyond its return.
type Pusher interface {
	Push(ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error
}

// CachingPusher is a Pusher with a series cache of its own. A series is only fast if both caches
// have it, so the distributor shares the Pusher's budget and ignores Config.SeriesCacheBytes.
type CachingPusher interface {
	Pusher
	SeriesCacheBudget() *tenantcache.Budget
}

// Limits answers with a tenant's limits. They are asked for, never copied; a number of 0 means no limit.
type Limits interface {
	// Epoch changes whenever a limit of the tenant changes: verdicts on labels are kept until then.
	Epoch(tenantID string) uint64
	// IngestionRate is in samples a second, IngestionBurst in samples.
	IngestionRate(tenantID string) float64
	IngestionBurst(tenantID string) int
	MaxLabelNames(tenantID string) int
	// MaxLabelNameLength and MaxLabelValueLength are in bytes.
	MaxLabelNameLength(tenantID string) int
	MaxLabelValueLength(tenantID string) int
	// MaxRequestBytes bounds a decoded body.
	MaxRequestBytes(tenantID string) int
	MaxHistogramBuckets(tenantID string) int
	// MaxExemplars is 0 if exemplar storage is disabled.
	MaxExemplars(tenantID string) int
	// FutureTolerance is how far ahead of the clock a sample may be.
	FutureTolerance(tenantID string) time.Duration
}

// Distributor takes remote writes. It is safe for concurrent use, runs no goroutine and needs no closing.
type Distributor struct {
	cfg    Config
	pusher Pusher
	limits Limits
	log    *slog.Logger
	now    func() time.Time
	clock  Clock // nil: now is right
	// clustered says that there are other clocks to hear of.
	clustered       bool
	clockObservedAt atomic.Int64 // when the clock was told of a sample last, in seconds since the Unix epoch

	budget          *tenantcache.Budget
	fullCacheLogged atomic.Uint32 // minute of the last warning about a full cache

	hasher   *hasher
	tenants  *tenantcache.Caches[*tenantState]
	inflight atomic.Int64 // bytes reserved by requests
	requests sync.Pool    // of *request
	metrics  *metrics
	writes   health.WriteTracker
	uptime   writestatus.Uptime
}

// New checks cfg and allocates; it starts nothing. A nil reg works.
func New(
	cfg Config, push Pusher, limits Limits, log *slog.Logger, reg prometheus.Registerer,
) (*Distributor, error) {
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	d := &Distributor{
		cfg:    cfg,
		pusher: push,
		limits: limits,
		log:    log.With("component", "distributor"),
		now:    time.Now,
		hasher: newHasher(),
	}
	d.budget = tenantcache.NewBudget(cfg.SeriesCacheLimit(assumedMemoryLimit))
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

// reclaimCaches makes room for new series if the caches are full, and warns if they stay full.
func (d *Distributor) reclaimCaches(minute uint32) {
	stillFull := d.budget.Reclaim(minute) && d.budget.Full()
	if stillFull && tenantcache.Expired(d.fullCacheLogged.Load(), minute, fullCacheLogMinutes) {
		d.fullCacheLogged.Store(minute)
		d.log.Warn("series cache is full, uncached series cost more CPU", "limit_bytes", d.budget.Limit(),
			"flag", "-distributor.series-cache-bytes")
	}
}

// tenantState is one tenant's series cache, rate and counters. A request that holds it when it is dropped finishes on it.
type tenantState struct {
	*tenantCache

	id          string
	rate        rateBucket
	ruleRate    rateBucket // of results of rules
	received    prometheus.Counter
	refusals    refusalLog
	writeStatus writestatus.Tracker // of client requests
	metrics     *metrics

	rateLimit, seriesLimit limitHits
	flood                  floodGuard
}

// Close implements tenantcache.Cache.
func (t *tenantState) Close() {
	t.tenantCache.Close()
	t.metrics.forget(t.id)
}

// rateBucket is a token bucket of samples for one tenant, asked once per request. Rate and burst are arguments, since
// limits are asked for and never copied.
//
// It goes into debt: a request passes while anything is left, whatever its size, and those after it wait. So no
// request is too large to pass at all.
type rateBucket struct {
	mu     sync.Mutex
	tokens float64
	at     time.Time // when tokens was right; zero before the first request
}

// take takes n samples and returns zero, or takes nothing and returns how long to wait.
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

// giveBack returns the samples of a request that was not stored: its retry must not meet a 429, which senders drop.
func (b *rateBucket) giveBack(n int) {
	b.mu.Lock()
	b.tokens += float64(n)
	b.mu.Unlock()
}

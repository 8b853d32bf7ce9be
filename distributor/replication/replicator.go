// Package replication writes batches of samples from the distributor to a quorum of ingesters. It
// splits each batch into one subrequest per ingester, retries failed subrequests, and determines
// from the responses whether each sample was stored or rejected. It holds samples only for a
// limited time and within a memory limit.
//
// New creates a Replicator, and Replicator.Push writes a batch. Package ring decides series
// placement and defines the quorum rules. The transport is abstracted by the Peer interface (see
// package ingester/rpc).
package replication

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/duramendb/duramen/distributor/tenantcache"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// maxReplicas is the highest supported replication factor. It is far above any practical value.
	maxReplicas = 16
	// lateTimeout is the timeout of a request to one ingester. The request to a slow replica keeps
	// running for up to this long, even after a quorum has completed the write.
	lateTimeout = 10 * time.Second
)

var (
	// errClosed means that the process is shutting down. The client should retry on another
	// distributor.
	errClosed = errors.New("distributor is shutting down")
	// errBehind means that a subrequest was not sent, because memory is low and the ingester has
	// more in-flight bytes than the average member.
	errBehind = errors.New("ingester has too many bytes in flight; skipping it until it catches up")
	// errInflight means that the in-flight subrequests have reached Config.MaxInflightBytes, or
	// the share of their tenant.
	errInflight = errors.New("too many bytes in flight to ingesters")
	// errReroute means that the batch must be routed again, because the ring has changed or the
	// series cache was reset. Push never returns this error.
	errReroute = errors.New("the ring has changed, so the batch must be routed again")
)

// Config holds the memory and time limits of a Replicator. The values are chosen to work together
// and have no flags of their own. Tests can override them.
type Config struct {
	// SeriesCacheBytes limits the series caches of the replicator and of its distributor together.
	SeriesCacheBytes int64
	// MaxInflightBytes limits the total size of subrequests that await a response, even if their
	// write request has completed. Above half of the limit, the slowest ingesters receive no
	// subrequests until they catch up, and the other replicas must form the quorum. One tenant
	// may use five eighths of the limit.
	MaxInflightBytes int64
	// PushTimeout is how long Push retries failed subrequests to reach a quorum.
	PushTimeout time.Duration
	// ResponseGrace is how much longer Push waits for the responses of busy ingesters. A retry by the client would
	// add to their load, and the connection pool detects a dead ingester. The sum must not exceed lateTimeout.
	ResponseGrace time.Duration
}

// DefaultConfig returns the default settings. The application replaces the sizes with the budgets of
// its memory plan.
func DefaultConfig() Config {
	return Config{
		SeriesCacheBytes: 256 << 20, MaxInflightBytes: 512 << 20,
		PushTimeout: 2 * time.Second, ResponseGrace: 7 * time.Second,
	}
}

// Replicator writes each series to a quorum of the ingesters that own the series. To the
// distributor, it looks like a single ingester. It returns its own numeric series IDs, which later
// writes to the same Replicator can send instead of labels. It is safe for concurrent use and
// starts no goroutines.
type Replicator struct {
	cfg    Config
	rings  RingProvider
	peers  PeerProvider
	shards Shards
	now    func() time.Time

	budget      *tenantcache.Budget
	caches      *tenantcache.Caches[*seriesCache]
	pushes      sync.Pool // of *push
	subrequests sync.Pool // of *subrequest
	metrics     *metrics
	inflight    atomic.Int64 // bytes of subrequests that await a response
	// heavy is the in-flight counter of the latest tenant that held over a quarter of the limit, or nil.
	heavy atomic.Pointer[atomic.Int64]

	staleRing chan struct{} // see StaleRing

	current    atomic.Pointer[snapshot]
	snapshotMu sync.Mutex // serializes changes of current and lastRun
	lastRun    uint32     // highest member.run assigned so far

	mu     sync.RWMutex // held for reading while a push begins
	closed bool
	active sync.WaitGroup // counts pushes until their last subrequest completes
}

// New returns a Replicator that writes to the ingesters in the ring. reg may be nil.
func New(
	cfg Config, rings RingProvider, peers PeerProvider, shards Shards, now func() time.Time, reg prometheus.Registerer,
) *Replicator {
	r := &Replicator{cfg: cfg, rings: rings, peers: peers, shards: shards, now: now, staleRing: make(chan struct{}, 1)}
	r.budget = tenantcache.NewBudget(cfg.SeriesCacheBytes)
	r.metrics = newMetrics(reg, r)
	r.caches = tenantcache.New(r.budget, func(tenantID string, account *tenantcache.Account) *seriesCache {
		return newSeriesCache(tenantID, rings.Ring().RF(), account)
	}, r.metrics.evictions.Add)
	return r
}

// SeriesCacheBudget returns the memory budget that two series caches share: the replicator's and
// the distributor's. When the budget is used up, the distributor triggers eviction from both
// caches.
func (r *Replicator) SeriesCacheBudget() *tenantcache.Budget { return r.budget }

// Push writes each series of the batch b to a quorum of its replicas. If Push returns nil, res
// reports one of three outcomes for every sample:
//   - The sample is stored on a quorum of replicas.
//   - The sample was rejected or deferred by so many replicas that it cannot reach a quorum.
//   - The reference of its series (a numeric ID that replaces the labels) is stale. The caller must
//     resend the series with labels.
//
// If the series cache is full, res has no reference for a new series.
//
// If Push returns an error, it is unknown which samples were stored, and a retry is safe. The error
// is classified as errkind.Unavailable if there is no quorum or too many bytes are in flight.
//
// Push returns as soon as the outcome of every sample is known. Writes to slower replicas continue
// for up to lateTimeout. After Push returns, the Replicator retains the label sets and histograms
// of b, but no other part of it.
func (r *Replicator) Push(
	ctx context.Context, tenantID string, b *ingesterapi.Batch, res *ingesterapi.PushResult,
) error {
	ctx, span := tracing.Start(ctx, "replication.push")
	deadline := time.Now().Add(r.cfg.PushTimeout)
	err := errReroute
	for errors.Is(err, errReroute) {
		res.Reset()
		err = r.attempt(ctx, tenantID, b, deadline, res)
	}
	endSpan(span, tenantID, b, res, err)
	return err
}

// Close rejects new writes and waits for the writes in progress. It also waits until every
// outstanding request to an ingester has completed or timed out (see lateTimeout).
func (r *Replicator) Close() error {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.active.Wait()
	return nil
}

// begin registers a push, so that Close waits for it. It returns false if the Replicator is closed.
func (r *Replicator) begin() bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if !r.closed {
		r.active.Add(1)
	}
	return !r.closed
}

func unavailable(err error) error { return errkind.Wrap(errkind.Unavailable, err) }

func endSpan(span tracing.Span, tenantID string, b *ingesterapi.Batch, res *ingesterapi.PushResult, err error) {
	if !span.Recording() {
		return
	}
	labeled := 0
	for i := range b.Series {
		if b.Series[i].Ref == 0 {
			labeled++
		}
	}
	span.String("tenant", tenantID)
	span.Int("series", int64(len(b.Series)))
	span.Int("series.labeled", int64(labeled))
	span.Int("samples", int64(len(b.Floats)+len(b.Histograms)))
	span.Int("samples.stored", int64(res.Floats+res.Histograms))
	span.Fail(err)
	span.End()
}

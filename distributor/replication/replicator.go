// Package replication owns the way of a batch from the distributor to the replicas of its series: where each series goes,
// what is sent to whom, and the verdict on every sample from the answers. It keeps samples for a bounded time and within
// bounds of memory, and knows no transport. Read package ring next for placement and verdicts, and package ingester/rpc
// for how a subrequest travels.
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
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/tracing"
)

const (
	// maxReplicas bounds the copies of a series; no cluster comes near it.
	maxReplicas = 16
	// lateTimeout is how long a replica may take to answer, whether its request waits for it or not.
	lateTimeout = 10 * time.Second
)

var (
	// errClosed means that the process shuts down: ask another distributor.
	errClosed = errors.New("distributor is shutting down")
	// errBehind means that a member owes more answers than others while memory is short.
	errBehind = errors.New("too many bytes are unanswered")
	// errInflight means that too much is on its way to ingesters in all.
	errInflight = errors.New("too many bytes are on their way to ingesters")
	// errAgain means that the push has to begin anew, since the ring or the cache is another one. It stays in this package.
	errAgain = errors.New("the ring has changed")
)

// Config holds bounds that fit one another and are no settings: tests change them.
type Config struct {
	// SeriesCacheBytes limits the series caches of the replicator and of its distributor together.
	SeriesCacheBytes int64
	// MaxInflightBytes bounds the subrequests that wait for an answer, those of answered requests included. From half of it
	// on the slowest ingesters get nothing until they have caught up, and quorums are made by the others.
	MaxInflightBytes int64
	// PushTimeout is how long a request waits for a quorum; lateTimeout at most.
	PushTimeout time.Duration
}

// DefaultConfig returns what runs.
func DefaultConfig() Config {
	return Config{SeriesCacheBytes: 256 << 20, MaxInflightBytes: 512 << 20, PushTimeout: 2 * time.Second}
}

// Replicator stores batches on a quorum of the replicas of each series. To the distributor it looks like one ingester:
// the references that it gives are handles of its own caches. It is safe for concurrent use and starts no goroutine.
type Replicator struct {
	cfg    Config
	rings  Rings
	peers  Peers
	limits Limits
	now    func() time.Time

	budget      *tenantcache.Budget
	caches      *tenantcache.Caches[*seriesCache]
	pushes      sync.Pool // of *push
	subrequests sync.Pool // of *subrequest
	metrics     *metrics
	inflight    atomic.Int64 // bytes of subrequests without an answer

	staleRing chan struct{} // see StaleRing

	current    atomic.Pointer[snapshot]
	snapshotMu sync.Mutex // serialises changes of current and lastRun
	lastRun    uint32     // of a member

	mu      sync.RWMutex // held for reading while a push begins
	closed  bool
	working sync.WaitGroup // pushes, until their last answer
}

// New allocates; it starts nothing. A nil reg works.
func New(cfg Config, rings Rings, peers Peers, limits Limits, now func() time.Time, reg prometheus.Registerer) *Replicator {
	r := &Replicator{cfg: cfg, rings: rings, peers: peers, limits: limits, now: now, staleRing: make(chan struct{}, 1)}
	r.budget = tenantcache.NewBudget(cfg.SeriesCacheBytes)
	r.metrics = newMetrics(reg, r)
	r.caches = tenantcache.New(r.budget, func(tenantID string, account *tenantcache.Account) *seriesCache {
		return newSeriesCache(tenantID, rings.Ring().RF(), account)
	}, r.metrics.evictions.Add)
	return r
}

// SeriesCacheBudget returns the budget that the distributor shares with the replicator. The
// distributor reclaims it.
func (r *Replicator) SeriesCacheBudget() *tenantcache.Budget { return r.budget }

// Push stores b on a quorum of each series' replicas and fills res, which is complete when the error is nil: each sample
// is on a quorum of its replicas, or refused by name by so many that it never can be, or belongs to a stale series, which
// the caller must send again with labels. A series has no reference in res if the cache has no room for it.
//
// With an error nothing is known of the batch; sending it again is safe. Label sets and
// histograms are kept, nothing else of the batch is used once Push returned.
//
// It returns as soon as all samples are decided. Members that are slower get theirs all the same, within lateTimeout.
// Kinds of errors: Unavailable without a quorum, or when too much is on its way.
func (r *Replicator) Push(ctx context.Context, tenantID string, b *ingesterapi.Batch, res *ingesterapi.PushResult) error {
	ctx, span := tracing.Start(ctx, "replication.push")
	deadline := time.Now().Add(r.cfg.PushTimeout)
	err := errAgain
	for errors.Is(err, errAgain) {
		res.Reset()
		err = r.attempt(ctx, tenantID, b, deadline, res)
	}
	endSpan(span, tenantID, b, res, err)
	return err
}

// Close refuses pushes, and waits for those that run and until all late members have answered or lateTimeout is over.
func (r *Replicator) Close() error {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()
	r.working.Wait()
	return nil
}

// begin counts a push, for Close to wait for; false when the process shuts down.
func (r *Replicator) begin() bool {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if !r.closed {
		r.working.Add(1)
	}
	return !r.closed
}

func unavailable(err error) error { return errkind.Wrap(errkind.Unavailable, err) }

func endSpan(span tracing.Span, tenantID string, b *ingesterapi.Batch, res *ingesterapi.PushResult, err error) {
	if !span.Recording() {
		return
	}
	labelled := 0
	for i := range b.Series {
		if b.Series[i].Ref == 0 {
			labelled++
		}
	}
	span.String("tenant", tenantID)
	span.Int("series", int64(len(b.Series)))
	span.Int("series.labelled", int64(labelled))
	span.Int("samples", int64(len(b.Floats)+len(b.Histograms)))
	span.Int("samples.stored", int64(res.Floats+res.Histograms))
	span.Fail(err)
	span.End()
}

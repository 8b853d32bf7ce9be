// Package serieslimit decides which series of one tenant an ingester accepts. A Limiter enforces the limits on the
// active series of the tenant and of each metric, and the tenant's share of the ingester's memory. The tenant's
// limit also bounds the total size of the series.
package serieslimit

import (
	"context"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/ingester/head/activeseries"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/tenant"
)

const (
	// lateFactor multiplies the limits for a series whose sender is behind. Such a series looks inactive, so new
	// series can take its place. It must still not lose its samples.
	lateFactor = 2
	// A head holds at most inHeadFactor times the limit plus inHeadBase series, active or not. That is enough for a
	// tenant at its limit whose series live five minutes, because ended series usually leave within 50 minutes.
	inHeadFactor, inHeadBase = 10, 10_000
)

// Cluster relates the series of one ingester to those of the whole cluster. locallimits.Ingester implements it.
type Cluster interface {
	// Share returns the part of a configured series limit that this ingester enforces. 0 means no limit.
	Share(tenantID string, limit int) int
	Owner(tenantID string) locallimits.Owner
}

// singleNode is the Cluster of an ingester that holds all series.
type singleNode struct{}

func (singleNode) Share(_ string, limit int) int  { return limit }
func (singleNode) Owner(string) locallimits.Owner { return locallimits.Owner{} }

// Memory is the ingester's memory for the series of all tenants.
type Memory interface {
	// Share returns the value of Limiter.Bytes up to which a tenant may grow now.
	Share(tenantID string) int64
	// Allocated is called with the approximate bytes of each new series.
	Allocated(bytes int64)
	// SampleBudget returns the result of Limiter.SampleBudget for a tenant without a series limit.
	SampleBudget() int64
}

// Limiter holds the series of one open TSDB, whose tsdb.SeriesLifecycleCallback it must be. PostDeletion,
// Bytes, Count and EndedBefore are safe for concurrent use. The lock of the appends must guard all other calls.
type Limiter struct {
	tenantID string
	limits   tenant.LimitsSource
	cluster  Cluster
	memory   Memory

	// These are set by Start. Before that, the WAL replay creates series, which no limit may drop.
	head   *tsdb.Head
	active *activeseries.Tracker
	series int // in the head, active or not
	size   headSize
	bytes  atomic.Int64

	// deleted holds the series that have left the head, until ForgetDeleted. A head compaction would be slow if it
	// waited for the lock of the appends after each stripe of series.
	deletedMu  sync.Mutex
	deleted    []map[chunks.HeadSeriesRef]labels.Labels
	hasDeleted atomic.Bool

	// These are set by Begin. share and owner are updated only if they are needed.
	now                  time.Time
	perTenant, perMetric int
	share                int64
	owner                locallimits.Owner
	ownerIsCurrent       bool

	rejections rejections
}

// New returns a Limiter for one open of a tenant's TSDB. cluster is nil on a single node.
func New(tenantID string, limits tenant.LimitsSource, cluster Cluster, memory Memory) *Limiter {
	if cluster == nil {
		cluster = singleNode{}
	}
	return &Limiter{tenantID: tenantID, limits: limits, cluster: cluster, memory: memory}
}

// Start counts the series that the head has replayed. It must be called before the first append. Counting during
// the replay would be wrong, because the WAL is replayed twice after a repair.
func (l *Limiter) Start(ctx context.Context, head *tsdb.Head) (err error) {
	if l.active, err = activeseries.New(ctx, head); err != nil {
		return fmt.Errorf("count series per metric: %w", err)
	}
	if l.size, err = measureHead(ctx, head); err != nil {
		return fmt.Errorf("measure the size of the series: %w", err)
	}
	l.head, l.series, l.deleted = head, int(head.NumSeries()), nil
	l.publishBytes()
	return nil
}

// Begin must precede the calls for one batch of samples.
func (l *Limiter) Begin(now time.Time) {
	l.ForgetDeleted()
	l.active.SetTime(now)
	l.now, l.share, l.ownerIsCurrent = now, 0, false
	limits := l.limits.For(l.tenantID)
	l.perTenant = l.cluster.Share(l.tenantID, limits.MaxGlobalSeriesPerUser)
	l.perMetric = l.cluster.Share(l.tenantID, limits.MaxSeriesPerMetric)
}

// Admit returns an *Error if a sample must be rejected. ref is 0 if the head lacks its series. A sample of an
// active series is always admitted. The caller must pass each sample that the head accepts to Observe.
func (l *Limiter) Admit(ref storage.SeriesRef, series labels.Labels, t int64, stale bool) error {
	if ref != 0 && (stale || l.perTenant == 0 && l.perMetric == 0) {
		return nil
	}
	if ref == 0 {
		return l.admitNew(series, t, stale)
	}
	switch effect, metric := l.active.EffectOf(ref, t); effect {
	case activeseries.Continues:
		return l.checkActive(metric, t, lateFactor)
	case activeseries.Restarts:
		return l.checkActive(metric, t, 1)
	default:
		return nil
	}
}

// Observe records a sample that the head has accepted.
func (l *Limiter) Observe(ref storage.SeriesRef, t int64, stale bool) {
	l.active.Observe(ref, t, stale)
}

func (l *Limiter) admitNew(series labels.Labels, t int64, stale bool) error {
	l.ForgetDeleted()
	if l.perTenant > 0 || l.perMetric > 0 {
		if err := l.checkActive(series.Get(model.MetricNameLabel), t, 1); err != nil {
			return err
		}
	}
	if l.perTenant > 0 {
		// When a spike ends, its rejected series get stale markers too. These must not fill the head.
		if stale && l.series >= l.perTenant && l.now.Sub(l.rejections.lastAt).Abs() < activeseries.Window {
			return l.rejections.last
		}
		if (l.series-inHeadBase)/inHeadFactor >= l.perTenant {
			return l.reject(cause{kind: tooManyEnded, series: l.series, limit: l.perTenant})
		}
		if exceedsSize(l.size.bytes, l.series, l.perTenant) {
			return l.rejectSize()
		}
	}
	if l.memoryRoom(0) <= 0 {
		return l.rejectMemory()
	}
	return nil
}

// checkActive returns an *Error if one more active series of a metric would exceed factor times a limit.
func (l *Limiter) checkActive(metric string, t int64, factor int) error {
	c, exceeded := l.findExceeded(metric, factor)
	if exceeded {
		l.active.Expire(t)
		c, exceeded = l.findExceeded(metric, factor)
	}
	if exceeded {
		return l.reject(c)
	}
	return nil
}

func (l *Limiter) findExceeded(metric string, factor int) (c cause, exceeded bool) {
	c = cause{kind: tooManyOfMetric, metric: metric, limit: l.perMetric}
	if l.exceeds(&c, factor) {
		return c, true
	}
	c = cause{kind: tooManyOfTenant, limit: l.perTenant}
	return c, l.exceeds(&c, factor)
}

// exceeds reports whether the series that c describes have reached factor times their limit. It sets the numbers
// in c.
//
// In a cluster, a head can exceed its share of a limit although the tenant is below that limit. Series stay active
// for a while after a larger shard has moved them to other ingesters. Distributors can also apply a smaller shard
// before this ingester does. Only owned series therefore count toward the share. They are a random sample of the
// tenant's series with a known fraction, regardless of how distributors route.
func (l *Limiter) exceeds(c *cause, factor int) bool {
	totals := func() activeseries.Totals {
		if c.kind == tooManyOfMetric {
			return l.active.OfMetric(c.metric)
		}
		return l.active.Totals
	}
	if c.limit == 0 {
		return false
	}
	if c.series = totals().Active; c.series/factor < c.limit {
		return false
	}
	configured := l.configured(c.kind)
	if c.series/factor >= configured { // This always holds on a single node.
		return true
	}

	if !l.ownerIsCurrent {
		if owner := l.cluster.Owner(l.tenantID); !owner.Same(l.owner) {
			l.owner = owner
		}
		l.ownerIsCurrent = true
	}
	l.active.Place(l.owner)
	c.series, c.limit = totals().Owned, l.owner.Share(configured)
	return c.series/factor >= c.limit
}

// memoryRoom returns the bytes that the tenant may gain before it exceeds its share by extraPercent.
func (l *Limiter) memoryRoom(extraPercent int64) int64 {
	if l.share == 0 {
		l.share = min(l.memory.Share(l.tenantID), math.MaxInt64/4)
	}
	return l.share + l.share/100*extraPercent - l.Bytes()
}

// Count sets the owner of req, and counts the series. lock must be the lock of the TSDB's appends, and the caller
// must not hold it.
func (l *Limiter) Count(ctx context.Context, lock sync.Locker, req activeseries.Request) (activeseries.Counts, error) {
	req.Owner = l.cluster.Owner(l.tenantID)
	return l.active.Count(ctx, lock, req)
}

// EndedBefore calls activeseries.Tracker.EndedBefore.
func (l *Limiter) EndedBefore(
	ctx context.Context, lock sync.Locker, t int64, now time.Time, quiet time.Duration,
) (int, error) {
	return l.active.EndedBefore(ctx, lock, t, now, quiet)
}

// PreCreation implements tsdb.SeriesLifecycleCallback. Admit has already checked the series.
func (*Limiter) PreCreation(labels.Labels) error { return nil }

// PostCreation counts a new series.
func (l *Limiter) PostCreation(series labels.Labels) {
	if l.head == nil {
		return
	}
	l.series++
	l.size.addLabels(series, 1)
	l.publishBytes()
	l.memory.Allocated(seriesBytes + 2*int64(series.ByteSize())) // The series cache has another copy of the labels.
}

// PostDeletion queues the series that have left the head for ForgetDeleted.
func (l *Limiter) PostDeletion(deleted map[chunks.HeadSeriesRef]labels.Labels) {
	if len(deleted) == 0 {
		return
	}
	l.deletedMu.Lock()
	defer l.deletedMu.Unlock()
	l.deleted = append(l.deleted, deleted)
	l.hasDeleted.Store(true)
}

// ForgetDeleted stops counting the series that have left the head.
func (l *Limiter) ForgetDeleted() {
	if !l.hasDeleted.Load() {
		return
	}
	l.deletedMu.Lock()
	all := l.deleted
	l.deleted = nil
	l.hasDeleted.Store(false)
	l.deletedMu.Unlock()

	for _, deleted := range all {
		l.series -= len(deleted)
		for ref, series := range deleted {
			l.size.remove(storage.SeriesRef(ref), series)
			l.active.Remove(storage.SeriesRef(ref))
		}
	}
	l.publishBytes()
}

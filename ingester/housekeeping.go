package ingester

import (
	"context"
	"math"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// tidyInterval is how often heads are compacted and idle tenants closed. A push that fills a head wakes the loop earlier.
	tidyInterval = time.Minute
	// compactionRetry is the pause after a head compaction that failed, by a full disk for example.
	compactionRetry = time.Minute
	// shipConcurrency is how many tenants ship at a time; an upload is mostly waiting.
	shipConcurrency = 4
	// firstRetentionCheck is when after a start a tenant that was closed before is opened to look for old blocks.
	firstRetentionCheck = time.Hour
)

// every calls work at each tick, and when wake asks for it, until ctx ends.
func every(ctx context.Context, interval time.Duration, wake <-chan struct{}, work func(context.Context)) error {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-wake:
		case <-tick.C:
		}
		work(ctx)
	}
}

// tidy notes how many series there are, compacts heads that are due and closes idle tenants, one after the other, so that a thousand
// tenants do not take all cores at the same full hour.
func (i *Ingester) tidy(ctx context.Context) {
	i.noteSeries()
	for _, t := range i.tenants.all() {
		if ctx.Err() != nil {
			return
		}
		i.openForRetention(ctx, t)
		l := t.tryAcquire()
		if l == nil {
			continue
		}
		i.compactDue(ctx, l)
		l.release()
		if err := t.closeIdle(l, func() bool { return i.closable(l) }); err != nil {
			i.log.Error("idle tenant not closed", "tenant", t.id, "err", err)
		}
	}
}

// compactDue compacts the regular ranges, or everything when the tenant idles.
func (i *Ingester) compactDue(ctx context.Context, l *tsdbInstance) {
	now := i.now()
	idle := i.idle(l, now) && l.oldestInMemory() != everythingShipped
	if !idle && !l.needsCompaction() {
		l.compactionRetryAt.Store(0) // A flush may have done the work of a failed compaction.
		return
	}
	if now.UnixMilli() < l.compactionRetryAt.Load() {
		return
	}
	l.compactionWanted.Store(false) // before, for a push may fill the head anew
	var err error
	if idle {
		_, err = l.compactHead(ctx, l.flushEnd(now))
	}
	for err == nil && !idle && l.needsCompaction() {
		_, err = l.compactHead(ctx, rangeEnd(l.db.Head().MinTime()))
	}
	if err == nil {
		l.compactionRetryAt.Store(0)
		wake(i.shipWake)
		return
	}
	l.compactionRetryAt.Store(now.Add(compactionRetry).UnixMilli())
	if ctx.Err() == nil {
		i.log.Error("head not compacted", "tenant", l.tenant.id, "err", err)
	}
}

// idle reports whether nothing was pushed for the idle timeout. A tenant that was opened for a query counts as pushed to
// at that time, so that a dashboard does not open and close it all the time. A push in the future was before the clock was set.
func (i *Ingester) idle(l *tsdbInstance, now time.Time) bool {
	return now.Sub(time.UnixMilli(l.lastAppend.Load())).Abs() >= i.cfg.IdleTimeout
}

// closable reports whether nothing needs the open TSDB: all is in blocks, all blocks are in the bucket and none is about
// to be deleted. It is asked when no handle is out, so no push is under way. It notes when to open the tenant again, to
// delete the oldest block.
func (i *Ingester) closable(l *tsdbInstance) bool {
	blocks := l.db.Blocks()
	now := i.now()
	if !i.idle(l, now) || l.oldestInMemory() != everythingShipped || len(l.blocks.Unshipped(blocks)) > 0 {
		return false
	}
	due := int64(math.MaxInt64)
	for _, b := range blocks {
		due = min(due, b.MaxTime()+i.cfg.BlockRetention.Milliseconds())
	}
	if due <= now.UnixMilli() {
		return false // the block goes as soon as it is listed for an hour
	}
	l.tenant.retentionAt.Store(due)
	return true
}

// openForRetention opens a closed tenant whose oldest local block has become old enough to go. Prometheus deletes at its next
// reload; then the tenant idles and is closed again.
func (i *Ingester) openForRetention(ctx context.Context, t *tenantDB) {
	at := t.retentionAt.Load()
	if at == 0 || i.now().UnixMilli() < at {
		return
	}
	l, err := t.acquire(ctx)
	if err != nil {
		return // tried again at the next tick
	}
	t.retentionAt.Store(0)
	l.release()
}

// shipAll ships the tenants that are open and not in the pause after a failure. The shipper asks the manifest about every
// local block, which also tells which of them may be deleted; Prometheus deletes them at its next reload, within a minute.
func (i *Ingester) shipAll(ctx context.Context) {
	var g errgroup.Group
	g.SetLimit(shipConcurrency)
	for _, t := range i.tenants.all() {
		if ctx.Err() != nil {
			break
		}
		g.Go(func() error {
			l := t.tryAcquire()
			if l == nil {
				return nil
			}
			defer l.release()
			if i.now().Before(l.blocks.NextShip()) {
				return nil
			}
			if err := i.ship(ctx, l); err != nil && ctx.Err() == nil {
				i.log.Warn("blocks not shipped", "tenant", t.id, "err", err, "kind", errkind.Of(err).String())
			}
			return nil
		})
	}
	_ = g.Wait() // each has logged its error
}

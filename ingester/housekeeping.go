package ingester

import (
	"context"
	"math"
	"runtime"
	"sync"
	"time"

	"github.com/duramendb/duramen/internal/service"
)

const (
	// housekeepingInterval is the interval between checks for heads to compact and idle tenants to
	// close. A push that fills a head triggers an earlier check.
	housekeepingInterval = time.Minute
	// compactionRetryDelay is the delay after a failed head compaction, for example on a full disk.
	compactionRetryDelay = time.Minute
	// firstRetentionCheck is the delay after startup at which an idle tenant is opened to delete
	// its expired local blocks.
	firstRetentionCheck = time.Hour
)

// compactionConcurrency returns the number of heads that are compacted concurrently. Many heads
// become due together, and must not use all cores. With a single slot, one large head would
// delay all others.
func compactionConcurrency() int { return min(max(runtime.GOMAXPROCS(0)/2, 2), 4) }

// housekeepingLoop runs rounds of housekeeping until ctx is canceled. It does not wait for its head
// compactions, so that the shutdown can close the other tenants in the meantime.
func (i *Ingester) housekeepingLoop(ctx context.Context) error {
	for range service.Ticks(ctx, service.Schedule{Interval: housekeepingInterval, Wake: i.compactionWake}) {
		i.startHousekeeping(ctx, &i.compactions)
	}
	return ctx.Err()
}

// startHousekeeping records each tenant's series count, closes the TSDBs of idle tenants, and starts
// the head compactions that are due. It does not wait for them. Each tenant has at most one goroutine.
func (i *Ingester) startHousekeeping(ctx context.Context, compactions *sync.WaitGroup) {
	i.recordSeriesCounts()
	for _, t := range i.tenants.all() {
		if ctx.Err() != nil {
			return
		}

		t.metadata.Expire(i.now(), i.limits.MaxMetadata(t.id), i.storedMetadata.RefreshInterval(t.id))
		i.openForRetention(ctx, t)
		inst := t.tryAcquire()
		if inst == nil {
			continue
		}
		i.oldBlocks.recount(inst)
		due := i.compactionDue(inst, i.now())
		inst.release()

		if !due {
			i.closeIfIdle(inst)
		} else if t.compactionRequests.Add(1) == 1 {
			compactions.Go(func() { i.compactWhileDue(ctx, inst) })
		}
	}
}

// compactWhileDue serves the compaction requests of a tenant, including those that arrive meanwhile.
func (i *Ingester) compactWhileDue(ctx context.Context, inst *tsdbInstance) {
	t := inst.tenant
	for n := t.compactionRequests.Load(); n > 0; n = t.compactionRequests.Add(-n) {
		for more := true; more; {
			more = i.compactOneRange(ctx, t)
		}
		i.closeIfIdle(inst)
	}
}

// closeIfIdle closes the TSDB if its tenant is idle. The caller must have released inst.
func (i *Ingester) closeIfIdle(inst *tsdbInstance) {
	if err := inst.tenant.closeIdle(inst, func() bool { return i.canClose(inst) }); err != nil {
		i.log.Error("closing idle tenant's TSDB failed", "tenant", inst.tenant.id, "err", err)
	}
}

// compactionDue reports whether a head must be compacted now. That is the case if it spans more than
// three hours, if it holds samples of an idle tenant, or if its histograms use too much memory.
func (i *Ingester) compactionDue(inst *tsdbInstance, now time.Time) bool {
	idle := i.idle(inst, now) && inst.oldestInMemory() != everythingShipped
	if _, early := inst.reliefEnd(now); !early && !idle && !inst.needsCompaction() {
		inst.compactionRetryAt.Store(0) // A flush may have done the work of a failed compaction.
		return false
	}
	return now.UnixMilli() >= inst.compactionRetryAt.Load()
}

// compactOneRange waits for a compaction slot, and compacts the oldest block range of a tenant's head
// if that is due. It reports whether another range may be due. The tenant must then queue again, so
// that its backlog does not delay other tenants.
func (i *Ingester) compactOneRange(ctx context.Context, t *tenantDB) (more bool) {
	slot := &compactionSlot{pool: i.compactionSlots}
	if slot.acquire(ctx) != nil {
		return false
	}
	defer slot.release()
	inst := t.tryAcquire()
	if inst == nil {
		return false
	}
	defer inst.release()

	// Clear the flag first, because a push may fill the head again during the compaction. Read the
	// start of the head first, because a concurrent flush may advance it to a range that is not due.
	inst.compactionWanted.Store(false)
	now, oldest := i.now(), inst.db.Head().MinTime()
	if !i.compactionDue(inst, now) {
		return false
	}
	end := inst.maxTime.Load()
	if i.idle(inst, now) {
		end = inst.flushEnd(now)
	}
	upTo := end
	if oldest <= end {
		upTo = min(end, rangeEnd(oldest))
	}
	if !inst.needsCompaction() && !i.idle(inst, now) {
		var due bool
		if end, due = inst.reliefEnd(now); !due {
			return false
		}
		upTo = end
		i.log.Info("compacting the head early to free the memory of native histograms", "tenant", t.id)
	}

	if _, err := inst.compactHeadInSlot(ctx, upTo, slot); err != nil {
		inst.compactionRetryAt.Store(now.Add(compactionRetryDelay).UnixMilli())
		if ctx.Err() == nil {
			i.log.Error("head compaction failed", "tenant", t.id, "err", err)
		}
		return false
	}
	inst.compactionRetryAt.Store(0)
	wake(i.shipWake)
	return upTo < end
}

// idle reports whether the tenant has had no writes for Config.IdleTimeout. Opening the TSDB counts
// as a write. Otherwise, a TSDB that a query has just reopened would be closed again immediately.
func (i *Ingester) idle(inst *tsdbInstance, now time.Time) bool {
	// Use the absolute difference, because the clock may have been set back.
	return now.Sub(time.UnixMilli(inst.lastAppend.Load())).Abs() >= i.cfg.IdleTimeout
}

// canClose reports whether an idle tenant's TSDB can be closed to free memory. All of its samples
// and metadata must be in the bucket, and no local block may be due for deletion. The caller must
// ensure that no request uses the TSDB during the call.
//
// Before returning true, canClose schedules a reopening of the TSDB, so that its oldest block can
// be deleted when it expires.
func (i *Ingester) canClose(inst *tsdbInstance) bool {
	blocks := inst.db.Blocks()
	now := i.now()
	if !i.idle(inst, now) || inst.oldestInMemory() != everythingShipped || len(inst.blocks.Unshipped(blocks)) > 0 {
		return false
	}

	if unsaved, _ := inst.tenant.metadata.Unsaved(); unsaved != nil {
		return false
	}

	due := int64(math.MaxInt64)
	for _, b := range blocks {
		due = min(due, b.MaxTime()+i.cfg.LocalRetentionPeriod.Milliseconds())
	}
	if due <= now.UnixMilli() {
		return false // The block will be deleted once the manifest has listed it for an hour.
	}
	inst.tenant.retentionAt.Store(due)
	return true
}

// openForRetention reopens a tenant's closed TSDB if its oldest local block is past retention. The
// TSDB deletes that block when it next reloads its blocks. Later, the idle TSDB is closed again.
func (i *Ingester) openForRetention(ctx context.Context, t *tenantDB) {
	at := t.retentionAt.Load()
	if at == 0 || i.now().UnixMilli() < at {
		return
	}

	inst, err := t.acquire(ctx)
	if err != nil {
		return // The next housekeeping run retries.
	}
	t.retentionAt.Store(0)
	inst.release()
}

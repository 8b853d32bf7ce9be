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
func (m *maintenance) housekeepingLoop(ctx context.Context) error {
	for range service.Ticks(ctx, service.Schedule{Interval: housekeepingInterval, Wake: m.compactionWake}) {
		m.startHousekeeping(ctx, &m.compactions)
	}
	return ctx.Err()
}

// startHousekeeping records each tenant's series count, closes the TSDBs of idle tenants, and starts
// the head compactions that are due. It does not wait for them. Each tenant has at most one goroutine.
func (m *maintenance) startHousekeeping(ctx context.Context, compactions *sync.WaitGroup) {
	m.recordSeriesCounts()
	m.ing.descriptors.shed()
	m.gc.update(0, 0)
	for _, t := range m.ing.tenants.all() {
		if ctx.Err() != nil {
			return
		}

		t.metadata.Expire(m.ing.now(), m.ing.limits.For(t.id).MaxMetadataPerUser,
			m.storedMetadata.RefreshInterval(t.id))
		m.reopenIfDue(ctx, t)
		inst := t.tryAcquire()
		if inst == nil {
			continue
		}
		m.ing.oldBlocks.recount(inst)
		inst.trackDescriptors()
		inst.queriers.Expire(m.ing.now())
		_, due, _ := inst.compactor.nextStep(m.ing.now())
		inst.release()

		if !due {
			m.closeIfIdle(inst)
		} else if t.compactionRequests.Add(1) == 1 {
			compactions.Go(func() { m.compactWhileDue(ctx, inst) })
		}
	}
}

// compactWhileDue serves the compaction requests of a tenant, including those that arrive meanwhile.
func (m *maintenance) compactWhileDue(ctx context.Context, inst *tsdbInstance) {
	t := inst.tenant
	for n := t.compactionRequests.Load(); n > 0; n = t.compactionRequests.Add(-n) {
		for more := true; more; {
			more = m.compactOneRange(ctx, t)
		}
		m.closeIfIdle(inst)
	}
}

// closeIfIdle closes the TSDB if its tenant is idle. The caller must have released inst.
func (m *maintenance) closeIfIdle(inst *tsdbInstance) {
	if err := inst.tenant.closeIdle(inst, func() bool { return m.canClose(inst) }); err != nil {
		m.ing.log.Error("closing idle tenant's TSDB failed", "tenant", inst.tenant.id, "err", err)
	}
}

// compactOneRange waits for a compaction slot, and compacts the oldest block range of a tenant's head
// if that is due. It reports whether another range may be due. The tenant must then queue again, so
// that its backlog does not delay other tenants.
func (m *maintenance) compactOneRange(ctx context.Context, t *tenantDB) (more bool) {
	slot := &compactionSlot{pool: m.compactionSlots}
	if slot.acquire(ctx) != nil {
		return false
	}
	defer slot.release()
	inst := t.tryAcquire()
	if inst == nil {
		return false
	}
	defer inst.release()

	c, now := inst.compactor, m.ing.now()
	c.wanted.Store(false) // A push may fill the head again during the compaction.
	upTo, due, more := c.nextStep(now)
	if !due {
		return false
	}
	defer c.early.pending.end()

	if _, err := c.compactInSlot(ctx, upTo, slot); err != nil {
		c.retryAt.Store(now.Add(compactionRetryDelay).UnixMilli())
		if ctx.Err() == nil {
			m.ing.log.Error("head compaction failed", "tenant", t.id, "err", err)
		}
		return false
	}
	c.retryAt.Store(0)
	m.shipQueue.add(t)
	return more
}

// canClose reports whether an idle tenant's TSDB can be closed to free memory. All of its samples
// and metadata must be in the bucket, and no local block may be due for deletion. The caller must
// ensure that no request uses the TSDB during the call.
//
// Before returning true, canClose schedules a reopening of the TSDB, so that its oldest block can
// be deleted when it expires.
func (m *maintenance) canClose(inst *tsdbInstance) bool {
	blocks := inst.db.Blocks()
	now := m.ing.now()
	if !inst.appender.idle(now) || inst.oldestInMemory() != everythingShipped ||
		len(inst.blocks.Unshipped(blocks)) > 0 {
		return false
	}

	if unsaved, _ := inst.tenant.metadata.Unsaved(); unsaved != nil {
		return false
	}

	due := int64(math.MaxInt64)
	for _, b := range blocks {
		due = min(due, b.MaxTime()+m.ing.cfg.LocalRetentionPeriod.Milliseconds())
	}
	if due <= now.UnixMilli() {
		return false // The block will be deleted once the manifest has listed it for an hour.
	}
	inst.tenant.reopenAt.Store(due)
	return true
}

// reopenIfDue opens a tenant's closed TSDB if it has samples to upload, or if its oldest local block is past
// retention. The TSDB deletes that block when it next reloads its blocks. Later, the idle TSDB is closed again.
func (m *maintenance) reopenIfDue(ctx context.Context, t *tenantDB) {
	at := t.reopenAt.Load()
	if at == 0 || m.ing.now().UnixMilli() < at {
		return
	}

	inst, err := t.acquire(ctx)
	if err != nil {
		return // The next housekeeping run retries.
	}
	t.reopenAt.Store(0)
	inst.release()
}

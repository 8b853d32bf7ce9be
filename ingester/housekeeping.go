package ingester

import (
	"context"
	"math"
	"time"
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

// runPeriodically calls work at every interval and after every signal on wake, until ctx is
// canceled.
func runPeriodically(
	ctx context.Context, interval time.Duration, wake <-chan struct{}, work func(context.Context),
) error {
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

// housekeep records each tenant's series count, runs the head compactions that are due, and closes
// the TSDBs of idle tenants. It handles one tenant at a time, because many heads become due
// together and would otherwise use all cores.
func (i *Ingester) housekeep(ctx context.Context) {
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
		i.compactIfDue(ctx, inst)
		inst.release()

		if err := t.closeIdle(inst, func() bool { return i.canClose(inst) }); err != nil {
			i.log.Error("closing idle tenant's TSDB failed", "tenant", t.id, "err", err)
		}
	}
}

// compactIfDue compacts a tenant's TSDB head into blocks if necessary. If the tenant is idle, it
// compacts the whole head. Otherwise it compacts the oldest samples once the head spans more than
// three hours.
func (i *Ingester) compactIfDue(ctx context.Context, inst *tsdbInstance) {
	now := i.now()
	idle := i.idle(inst, now) && inst.oldestInMemory() != everythingShipped
	if !idle && !inst.needsCompaction() {
		inst.compactionRetryAt.Store(0) // A flush may have done the work of a failed compaction.
		return
	}
	if now.UnixMilli() < inst.compactionRetryAt.Load() {
		return
	}

	// Clear the flag first, because a push may fill the head again during the compaction.
	inst.compactionWanted.Store(false)
	var err error
	if idle {
		_, err = inst.compactHead(ctx, inst.flushEnd(now))
	}
	for err == nil && !idle && inst.needsCompaction() {
		_, err = inst.compactHead(ctx, rangeEnd(inst.db.Head().MinTime()))
	}

	if err == nil {
		inst.compactionRetryAt.Store(0)
		wake(i.shipWake)
		return
	}
	inst.compactionRetryAt.Store(now.Add(compactionRetryDelay).UnixMilli())
	if ctx.Err() == nil {
		i.log.Error("head compaction failed", "tenant", inst.tenant.id, "err", err)
	}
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

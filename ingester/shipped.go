package ingester

import (
	"context"
	"errors"
	"math"
	"slices"
	"time"
)

// everythingShipped is a sentinel for the timestamp of a tenant's oldest sample that is not
// uploaded yet. It means that all samples are in the bucket.
const everythingShipped = math.MaxInt64

// ShippedUpTo returns the time, in Unix milliseconds, before which all accepted samples have been
// uploaded to the bucket. If nothing is left to upload, that is the current time. The result can
// decrease when an old sample arrives. It is 0 until the WALs from the previous run have been
// opened.
//
// A call takes about one microsecond per tenant. Tenants whose TSDB is closed use their last known
// value.
func (f *flusher) ShippedUpTo() int64 {
	if errors.Is(f.tenants.checkServing(), errStarting) {
		return 0
	}
	lowest := f.now().UnixMilli()
	for _, t := range f.tenants.all() {
		lowest = min(lowest, t.refreshShippedUpTo())
	}
	return max(0, lowest)
}

// refreshShippedUpTo returns the timestamp of the tenant's oldest sample that has not been uploaded
// to the bucket. It recomputes the timestamp if the TSDB is open, and otherwise returns the last
// known value.
func (t *tenantDB) refreshShippedUpTo() int64 {
	if inst := t.tryAcquire(); inst != nil {
		oldest := inst.oldestUnshipped()
		t.mu.Lock()
		if t.state == tenantOpen { // Otherwise a write has failed in the meantime, and restart has reset the value.
			t.shippedUpTo.Store(oldest)
		}
		t.mu.Unlock()
		inst.release()
	}
	return t.shippedUpTo.Load()
}

// oldestUnshipped returns the timestamp of the tenant's oldest data that is not known to be in the
// bucket.
func (inst *tsdbInstance) oldestUnshipped() int64 {
	// Read the head before the blocks. A concurrent head compaction adds its block before it
	// truncates the head, so this order misses no sample.
	oldest := inst.oldestInMemory()
	for _, b := range inst.blocks.Unshipped(inst.db.Blocks()) {
		oldest = min(oldest, b.MinTime())
	}
	for _, q := range inst.blocks.Lost() {
		oldest = min(oldest, q.MinTime)
	}
	return oldest
}

// oldestInMemory returns a lower bound for the timestamps of the samples that exist only in the
// TSDB head and not yet in a block. If there are no such samples, it returns everythingShipped
// (math.MaxInt64).
func (inst *tsdbInstance) oldestInMemory() int64 {
	head, oldest := inst.db.Head(), int64(everythingShipped)
	// A head compaction clears oooPending before its block exists, and sets it again if it fails.
	// The second load catches a compaction that fails between the first two loads.
	if inst.appender.oooPending.Load() || inst.compactor.running.Load() || inst.appender.oooPending.Load() {
		oldest = head.MinOOOTime()
	}
	if mint := head.MinTime(); mint <= inst.appender.maxTime.Load() {
		oldest = min(oldest, mint)
	}
	return oldest
}

// SetReadOnly makes the ingester reject or accept new writes. Rejected writes fail with an
// errkind.Unavailable error. Queries, head compactions and uploads continue. A write that is
// already running may still succeed.
func (f *flusher) SetReadOnly(readOnly bool) { f.readOnly.Store(readOnly) }

// beginPush returns an error if the ingester is read-only. Otherwise the caller must call endPush.
func (f *flusher) beginPush() error {
	// Count the push before reading readOnly. If readOnly is set and the count is zero, no further
	// push can then succeed.
	f.pushing.Add(1)
	if f.readOnly.Load() {
		f.endPush()
		return unavailable(errReadOnly, time.Second)
	}
	return nil
}

func (f *flusher) endPush() { f.pushing.Add(-1) }

// Unshipped returns the sorted IDs of the tenants that may have samples that are not uploaded to
// the bucket yet. It also returns the number of write requests in progress, whose tenants may be
// missing from the list.
func (f *flusher) Unshipped() (tenants []string, pushes int) {
	// Read the count first. The samples of a push that has finished by then are visible in its
	// tenant.
	pushes = int(f.pushing.Load())
	for _, t := range f.tenants.all() {
		if t.refreshShippedUpTo() != everythingShipped {
			tenants = append(tenants, t.id)
		}
	}
	slices.Sort(tenants)
	return tenants, pushes
}

// UnshippedAtStop returns the tenants that had samples to upload when the service stopped. The result is valid
// only if StoppedCleanly is true.
func (f *flusher) UnshippedAtStop() (tenants []string) {
	for _, t := range f.tenants.all() {
		if !t.inventory.showsAllShipped() {
			tenants = append(tenants, t.id)
		}
	}
	return tenants
}

// FlushAll writes the in-memory samples of all tenants to blocks and uploads them to the bucket. If
// one tenant fails, FlushAll continues with the next, and returns all errors joined.
//
// Samples with timestamps slightly in the future are not flushed. A tenant can therefore still have
// data to upload (see Unshipped) after a successful call.
func (f *flusher) FlushAll(ctx context.Context) error {
	tenants, _ := f.Unshipped()
	_, errs := f.flushEach(ctx, tenants, true)
	return errors.Join(slices.CompactFunc(errs, errors.Is)...) // Report a cancellation only once.
}

// newestSample returns the timestamp of the newest sample, or math.MinInt64. After a reset of the head, that
// sample can be in a block.
func (inst *tsdbInstance) newestSample() int64 {
	inHead := max(inst.appender.maxTime.Load(), inst.db.Head().MaxOOOTime())
	newest := inHead
	for _, b := range inst.db.Blocks() {
		// The end of an out-of-order block is rounded up to that of its block range.
		if last := b.MaxTime() - 1; inHead == math.MinInt64 || last != rangeEnd(inHead) {
			newest = max(newest, last)
		}
	}
	return newest
}

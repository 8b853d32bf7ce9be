package ingester

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"slices"
)

// everythingShipped is the ShippedUpTo of a tenant of which the bucket has everything.
const everythingShipped = math.MaxInt64

// ShippedUpTo returns a time in milliseconds since the Unix epoch: of all samples that were accepted so far, none with an
// earlier timestamp is outside the bucket. It is the present when the bucket has everything, and 0 while a tenant of an
// earlier instance is yet to be opened. A sample that arrives late makes it fall again.
//
// What a tenant holds is looked at anew when its TSDB is open, and else is what was known last. The tick of a cluster
// asks, every few seconds; it costs about a microsecond a tenant.
func (i *Ingester) ShippedUpTo() int64 {
	if errors.Is(i.serving(), errStarting) {
		return 0
	}
	lowest := i.now().UnixMilli()
	for _, t := range i.tenants.all() {
		lowest = min(lowest, t.refreshShippedUpTo())
	}
	return max(0, lowest)
}

func (t *tenantDB) refreshShippedUpTo() int64 {
	if l := t.tryAcquire(); l != nil {
		oldest := l.oldestUnshipped()
		t.mu.Lock()
		if t.state == tenantOpen { // else a write has failed meanwhile, see fail
			t.shippedUpTo.Store(oldest)
		}
		t.mu.Unlock()
		l.release()
	}
	return t.shippedUpTo.Load()
}

// oldestUnshipped is the lowest timestamp that the bucket is not known to have. Memory is looked at before blocks: a cut
// that runs meanwhile adds its block before memory lets go, so that nothing is missed.
func (l *tsdbInstance) oldestUnshipped() int64 {
	oldest := l.oldestInMemory()
	for _, b := range l.blocks.Unshipped(l.db.Blocks()) {
		oldest = min(oldest, b.MinTime())
	}
	for _, q := range l.blocks.Lost() {
		oldest = min(oldest, q.MinTime)
	}
	return oldest
}

// oldestInMemory is the lowest timestamp that may be in no block, everythingShipped when there is none.
func (l *tsdbInstance) oldestInMemory() int64 {
	head, oldest := l.db.Head(), int64(everythingShipped)
	// A cut takes the mark of what is out of order before its block is there, and puts it back when it fails.
	if l.oooPending.Load() || l.compacting.Load() || l.oooPending.Load() {
		oldest = head.MinOOOTime()
	}
	if mint := head.MinTime(); mint <= l.maxTime.Load() {
		oldest = min(oldest, mint)
	}
	return oldest
}

// UnshippedOnDisk names the tenants in an ingester's folder of which the bucket is not known to have everything, for
// those who have to decide before an ingester runs. A folder that does not exist holds none.
func UnshippedOnDisk(dir string) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list tenants: %w", err)
	}
	return slices.DeleteFunc(tenantFolders(entries), func(id string) bool { return isIdle(filepath.Join(dir, id)) }), nil
}

// SetReadOnly makes every later push fail with Unavailable, or ends that. Queries, compaction and shipping go on. A push that is
// under way may still succeed; Unshipped counts it.
func (i *Ingester) SetReadOnly(readOnly bool) { i.readOnly.Store(readOnly) }

// Unshipped names the tenants of which the bucket is not known to have everything, in order. While pushes are under way
// it may miss what they store; pushes is their number.
func (i *Ingester) Unshipped() (tenants []string, pushes int) {
	pushes = int(i.pushing.Load()) // before the tenants: a push that is over by then is seen in its tenant
	for _, t := range i.tenants.all() {
		if t.refreshShippedUpTo() != everythingShipped {
			tenants = append(tenants, t.id)
		}
	}
	slices.Sort(tenants)
	return tenants, pushes
}

// FlushAll cuts and ships once everything that the bucket has not, up to the present. What is a little ahead of the clock stays
// for later; Unshipped says whether something is left. The error joins those of single tenants, which do not stop the others.
func (i *Ingester) FlushAll(ctx context.Context) error {
	var errs []error
	tenants, _ := i.Unshipped()
	for _, id := range tenants {
		if err := ctx.Err(); err != nil {
			return errors.Join(append(errs, err)...)
		}
		if _, err := i.Flush(ctx, id, true); err != nil {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// LeaveFloor returns a time in milliseconds that is above the timestamp of every sample that this ingester holds, and not before
// the present: it is the floor of one that leaves. Tenants that were closed because they idled are older than that. Samples far
// ahead of a trusted clock do not count: leaving cannot wait for their time.
func (i *Ingester) LeaveFloor() int64 {
	now := i.now()
	end, trusted := now.UnixMilli(), i.cfg.ClockCheck.Trusts(now)
	for l := range i.tenants.open() {
		for _, t := range []int64{l.maxTime.Load(), l.db.Head().MaxOOOTime()} {
			if !trusted || !isFarFuture(t, now) {
				end = max(end, t+1)
			}
		}
	}
	return end
}

package ingester

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/internal/service"
)

// uploadPollInterval is how often UploadAccepted checks its tenants. After a failure, it waits for
// uploadRetryInterval instead.
const (
	uploadPollInterval  = 250 * time.Millisecond
	uploadRetryInterval = 5 * time.Second
)

// tenantUpload is the progress of UploadAccepted for one tenant.
type tenantUpload struct {
	tenant    *tenantDB
	notBefore time.Time
	newest    int64       // of the required samples, or math.MaxInt64 until the TSDB has been open
	logged    bool        // true once a delay has been logged
	flushed   bool        // true once the required samples are in local blocks
	blocks    []ulid.ULID // the local blocks after the flush
}

// UploadAccepted blocks until all samples that were accepted before the call are in the bucket and in the
// manifests. It returns a time, in Unix milliseconds, that is after all these samples. It passes the
// result of each attempt to observe, retries until ctx ends, and flushes each tenant only once.
//
// A flush must not make the ingester reject current samples. It therefore waits until the timestamps of
// future samples have passed. If receivesWrites is true, it also waits for the late samples that a
// tenant's out-of-order window would not cover afterwards, which takes up to 1 hour.
func (f *flusher) UploadAccepted(ctx context.Context, receivesWrites bool, observe func(error)) (int64, error) {
	if err := f.tenants.checkServing(); err != nil {
		return 0, err
	}
	var pending []*tenantUpload
	for _, t := range f.tenants.all() {
		u := &tenantUpload{tenant: t, newest: math.MaxInt64}
		if receivesWrites {
			u.notBefore = time.Now().Add(blockRange/2 - f.limits.For(t.id).OutOfOrderTimeWindow)
		}
		pending = append(pending, u)
	}

	var floor int64
	for {
		var errs []error
		pending = slices.DeleteFunc(pending, func(u *tenantUpload) bool {
			done, err := u.advance(ctx)
			if err != nil {
				errs = append(errs, fmt.Errorf("tenant %s: %w", u.tenant.id, err))
			} else if done {
				floor = max(floor, u.floor())
			}
			return done
		})
		if err := ctx.Err(); err != nil {
			return 0, err
		}
		observe(cmp.Or(errs...))
		if len(pending) == 0 {
			return floor, nil
		}

		pause := uploadPollInterval
		if len(errs) > 0 {
			pause = uploadRetryInterval
		}
		if err := service.Wait(ctx, pause); err != nil {
			return 0, err
		}
	}
}

// floor returns a time after the required samples.
func (u *tenantUpload) floor() int64 {
	if u.newest == math.MaxInt64 { // A closed tenant has received no samples for a long time.
		return u.tenant.ing.now().UnixMilli()
	}
	return u.newest + 1
}

// advance flushes the tenant if that is due, and reports whether the shipper has uploaded the blocks.
func (u *tenantUpload) advance(ctx context.Context) (done bool, _ error) {
	t, i := u.tenant, u.tenant.ing
	deleted := i.tenants.get(t.id) != t || i.tenantDeletions.predatesDeletion(t)
	if deleted || t.currentState() == tenantClosed && t.shippedUpTo.Load() == everythingShipped {
		return true, nil
	}
	inst, err := t.acquire(ctx)
	if err != nil {
		return false, err
	}
	defer inst.release()

	if u.newest == math.MaxInt64 {
		u.newest = inst.newestSample()
	}
	if inst.oldestUnshipped() == everythingShipped {
		return true, nil
	}
	if !u.flushed {
		return false, u.flushIfDue(ctx, inst)
	}
	if err := inst.uploader.reportQuarantine(); err != nil {
		return false, err
	}
	return !slices.ContainsFunc(inst.blocks.Unshipped(inst.db.Blocks()),
		func(b *tsdb.Block) bool { return slices.Contains(u.blocks, b.Meta().ULID) }), nil
}

func (u *tenantUpload) flushIfDue(ctx context.Context, inst *tsdbInstance) error {
	i := u.tenant.ing
	upTo := min(u.newest, inst.appender.maxTime.Load()) // A reset of the head lowers its newest time.
	switch {
	case time.Now().Before(u.notBefore):
		u.logDelay("its out-of-order window is less than 1 hour")
		return nil
	case inst.appender.flushEnd(i.now()) < upTo:
		u.logDelay("it has samples with future timestamps")
		return nil
	case inst.db.Head().MinTime() < i.now().Add(-backfillAge).UnixMilli():
		u.logDelay("its old samples can need many blocks")
	}

	defer inst.appender.recordFlush()
	if _, err := inst.compactor.compact(ctx, upTo); err != nil {
		return err
	}
	u.flushed = true
	for _, b := range inst.db.Blocks() {
		u.blocks = append(u.blocks, b.Meta().ULID)
	}
	i.maintenance.shipQueue.add(inst.tenant)
	return nil
}

func (u *tenantUpload) logDelay(reason string) {
	if !u.logged {
		u.logged = true
		u.tenant.ing.log.Warn("tenant delays the upload for a change of the ring", "tenant", u.tenant.id,
			"reason", reason)
	}
}

package membership

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/tenant"
)

// unflushedReceipt is the name of a receipt that exists while the disk of a single node may hold the only copy of
// samples. The node deletes it at a clean stop if it has uploaded all samples.
//
// A receipt with the opposite meaning would report a false loss after release 0.2.0, which writes neither.
const unflushedReceipt = "single-node-unflushed"

// SingleIngester is the ingester of a single node. See package ingester for the documentation of the methods.
type SingleIngester interface {
	Unshipped() (tenants []string, pushes int)
	StoppedCleanly() bool
	UnshippedAtStop() (tenants []string)
}

// lacksSamples reports whether the single node in rec may have had samples that are neither in the bucket nor in
// this data directory. The result is valid only until this process has written unflushedReceipt.
func (r *Reservation) lacksSamples(ctx context.Context, rec *record.Record) (bool, error) {
	// Another ID alone is no evidence, because a directory also gets a new ID if instance.json is corrupt.
	replaced := r.startedEmpty && rec.Find(r.storageID) == nil
	if rec.Phase != record.Reserved || !replaced && !r.lostInventory {
		return false, nil
	}
	return receipt.Exists(ctx, r.bucket, unflushedReceipt)
}

// recordLostDisk adds a lost range to next if lacksSamples is true. It reports whether it has changed next.
func (r *Reservation) recordLostDisk(ctx context.Context, next *record.Record) (bool, error) {
	lost, err := r.lacksSamples(ctx, next)
	if lost {
		r.log.Error("data directory was replaced or lacks files, samples that were not uploaded may be lost")
		next.LoseBefore(time.Now().UnixMilli())
	}
	return lost, err
}

// markUnflushed writes unflushedReceipt as soon as the ingester has samples to upload. A node that has only served
// queries leaves no receipt, even if it is killed.
func (r *Reservation) markUnflushed(ctx context.Context) {
	for range service.Ticks(ctx, service.Schedule{Interval: tickInterval}) {
		if r.Ingester == nil || !r.mayMark.Load() {
			continue
		}
		if tenants, _ := r.Ingester.Unshipped(); !hasUserTenant(tenants) {
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, bucketTimeout)
		err := receipt.Put(attempt, r.bucket, unflushedReceipt)
		cancel()
		if err == nil { // The health check "bucket writes" reports a lasting failure.
			return
		}
	}
}

// markStop writes or deletes unflushedReceipt after a clean stop of the ingester.
func (r *Reservation) markStop(ctx context.Context) error {
	if r.Ingester == nil || !r.mayMark.Load() || !r.Ingester.StoppedCleanly() {
		return nil
	}
	if hasUserTenant(r.Ingester.UnshippedAtStop()) {
		return receipt.Put(ctx, r.bucket, unflushedReceipt)
	}
	if err := r.bucket.Delete(ctx, receipt.Prefix+unflushedReceipt); err != nil {
		return fmt.Errorf("delete the receipt %s: %w", unflushedReceipt, err)
	}
	return nil
}

// hasUserTenant ignores the tenant of self-monitoring, which keeps writing after a flush.
func hasUserTenant(tenantIDs []string) bool {
	return slices.ContainsFunc(tenantIDs, func(id string) bool { return id != tenant.System })
}

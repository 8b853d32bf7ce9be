package membership

import (
	"cmp"
	"context"
	"time"

	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/ring/record"
)

// uploadReceiptTimeout limits how long an upload waits for its receipt.
const uploadReceiptTimeout = 10 * time.Second

// noteOtherDisk makes queries read the blocks that were uploaded while this disk was not in use. Queries otherwise
// expect all recent samples on the disk. It must succeed once before this process writes a numbered receipt.
//
// Another disk was in use if rec does not name this disk. That includes a missing record, because an operator
// deletes the record to accept a loss. A restored backup has the ID of the original, but an earlier receipt.
func (r *Reservation) noteOtherDisk(ctx context.Context, rec *record.Record) (err error) {
	if r.Ingester == nil || r.otherDiskNoted.Load() || r.bucket.FormatLevel() < version.RecordLevel {
		return nil
	}
	other := rec.Find(r.storageID) == nil
	if !other {
		other, err = r.receipts.IsAhead(ctx, r.storageID)
	}
	if other && !r.otherDiskNoted.Load() { // After a concurrent call, the later receipt can be this process's own.
		if !r.startedEmpty {
			r.log.Info("another disk may have used the bucket, reading the samples before this start from it")
		}
		err = r.Ingester.ResetFirstUse()
	}
	if err == nil {
		r.otherDiskNoted.Store(true)
	}
	return err
}

// BeforeUpload writes a numbered receipt. Call it after a block is on disk and before its upload. Each backup of
// the disk then has either the samples of that block or an earlier receipt, even if the node crashes.
//
// A failure is only logged, because the upload protects samples against the loss of the disk.
func (r *Reservation) BeforeUpload(ctx context.Context) {
	attempt, cancel := context.WithTimeout(ctx, uploadReceiptTimeout)
	defer cancel()
	if err := r.appendReceipt(attempt); err != nil && ctx.Err() == nil {
		r.log.Warn("writing a receipt before an upload failed", "err", err)
	}
}

func (r *Reservation) appendReceipt(ctx context.Context) error {
	if r.checkOnce(ctx, bucketTimeout); r.conflict.Load() == nil {
		return cmp.Or(ctx.Err(), r.Check())
	}
	if !r.otherDiskNoted.Load() { // The format level of the bucket has no receipts.
		return nil
	}

	started := r.appendsStarted.Load()
	return r.withReceipts(ctx, func() error {
		if r.lastAppend > started { // A receipt was written while this call waited.
			return nil
		}
		attempt := r.appendsStarted.Add(1)
		err := r.receipts.Append(ctx, r.storageID)
		if err == nil {
			r.lastAppend = attempt
		}
		return err
	})
}

// withReceipts calls write when no other goroutine writes a numbered receipt.
func (r *Reservation) withReceipts(ctx context.Context, write func() error) error {
	if err := r.receiptWriter.Acquire(ctx, 1); err != nil {
		return err
	}
	defer r.receiptWriter.Release(1)
	return write()
}

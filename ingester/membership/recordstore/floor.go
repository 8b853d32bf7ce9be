package recordstore

import (
	"context"
	"fmt"
	"path"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/ring/record"
)

// receiptName identifies the uploads on which the floor of rec relies.
func receiptName(rec *record.Record) string {
	return fmt.Sprintf("%s-%d-%d", path.Base(rec.Cluster), rec.FloorEpoch, rec.Floor)
}

// HasUploads reports whether the bucket has the uploads on which the floor of rec relies. A copy of the
// bucket that was made before these uploads does not.
func HasUploads(ctx context.Context, bkt bucket.Bucket, rec *record.Record) (bool, error) {
	if rec.FloorEpoch == 0 || rec.Floor == 0 {
		return true, nil
	}
	return receipt.Exists(ctx, bkt, receiptName(rec))
}

// writeNext writes the successor of latest together with the receipt of its floor. complete is the result
// of HasUploads for latest. Missing uploads become a lost range, unless an operator has accepted a new bucket.
func writeNext(ctx context.Context, bkt bucket.Bucket, latest, next *record.Record, complete bool) error {
	if !complete && next.Bucket == latest.Bucket {
		next.LoseBefore(latest.Floor)
		if next.FloorEpoch == latest.FloorEpoch { // An early receipt would hide the loss if the write failed.
			if err := write(ctx, bkt, next); err != nil {
				return err
			}
			return receipt.Put(ctx, bkt, receiptName(next))
		}
	}

	if !complete || next.FloorEpoch != latest.FloorEpoch {
		if err := receipt.Put(ctx, bkt, receiptName(next)); err != nil {
			return err
		}
	}
	return write(ctx, bkt, next)
}

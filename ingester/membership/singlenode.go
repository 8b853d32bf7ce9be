package membership

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/chunkstore/bucket/identity"
	"github.com/duramendb/duramen/chunkstore/receipt"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/ring/record"
)

// singleNode is the instance ID of a single node in the record.
const singleNode = "single-node"

// reserveInterval is the time between the attempts of a Reservation.
const reserveInterval = 30 * time.Second

var errClusterUsesBucket = errors.New("a cluster uses this bucket, so neither this single node nor the cluster " +
	"returns the recent samples of the other; see docs/how-to/change-replication.md")

var errLostRange = errors.New("the cluster that used this bucket has lost samples, and a single node does not " +
	"warn of that in queries; to accept this, delete " + recordstore.Prefix + " in the bucket")

var errOutdatedBucket = errors.New("the bucket is an outdated copy, so queries can miss uploaded samples; see " +
	"docs/how-to/backup-and-restore.md")

// Reservation records in the background that a single node uses the bucket. No cluster can then start
// without the samples of that node. It is safe for concurrent use.
type Reservation struct {
	storageID string
	bucket    *identity.Guard
	receipts  *receipt.Sequence
	log       *slog.Logger
	conflict  atomic.Pointer[error] // see Check
}

// NewReservation prepares a data directory for a single node. It returns an error if the directory holds
// the samples of a cluster member, unless that member has always been the only ingester.
func NewReservation(dir *datadir.Dir, bkt *identity.Guard, log *slog.Logger) (*Reservation, error) {
	s, err := readState(dir)
	if err != nil {
		return nil, err
	}
	legacy, err := readLegacyRing(dir)
	if err != nil {
		return nil, err
	}

	hadPeers := dir.IsInRing() // Assume the worst if the state files are missing.
	if s.Generation != 0 {
		hadPeers = s.HadPeers || s.Losses > 0 // Only a member can record these losses.
	} else if legacy != nil {
		hadPeers = len(legacy.others) > 0 || legacy.floor != 0
	}
	if hadPeers && dir.HoldsSamples() {
		return nil, fmt.Errorf("cannot start as a single node: data directory %s holds the samples of a cluster "+
			"member, and queries would miss those of the other members. Set -memberlist.join, or drain all ingesters "+
			"and then use an empty directory with the same bucket. See docs/how-to/change-replication.md", dir.Path())
	}
	r := &Reservation{storageID: dir.StorageID(), bucket: bkt, receipts: newReceipts(dir, bkt), log: log}
	return r, dir.RemoveRingState()
}

// Run writes the record once, and then checks the receipts in the bucket until ctx is done.
func (r *Reservation) Run(ctx context.Context) error {
	reserved := false
	for range service.Ticks(ctx, service.Schedule{Interval: reserveInterval, AtStart: true}) {
		if r.bucket.FormatLevel() < version.RecordLevel { // The level itself keeps new clusters out.
			continue
		}
		attempt, cancel := context.WithTimeout(ctx, bucketTimeout)
		var err error
		if !reserved {
			_, err = recordstore.Update(attempt, r.bucket, nil, r.reserve)
		}
		if reserved = err == nil; reserved {
			err = r.receipts.Advance(attempt, func() error { return errOutdatedBucket })
		}
		cancel()

		if err == nil || slices.Contains([]error{errClusterUsesBucket, errLostRange, errOutdatedBucket}, err) {
			r.conflict.Store(&err)
		} else if ctx.Err() == nil {
			r.log.Warn("recording this single node in the bucket failed, retrying", "err", err)
		}
	}
	finishReceipts(r.receipts, func(context.Context) error { return nil }, r.log) //nolint:contextcheck // ctx is done.
	return ctx.Err()
}

func (r *Reservation) reserve(next *record.Record) error {
	isOther := func(d record.Disk) bool { return d.StorageID != r.storageID }
	switch {
	case next.Phase == record.Reserved && next.Find(r.storageID) != nil:
		return recordstore.ErrUnchanged
	case next.Phase != record.Reserved && slices.ContainsFunc(next.Disks, isOther):
		return errClusterUsesBucket
	case next.Lost != record.Range{}:
		return errLostRange
	}
	err := prepareRecord(next, r.bucket)
	next.Reserve(r.storageID, singleNode)
	return err
}

// Check is a health check that fails if the record lists the ingesters or the losses of a cluster, or if the
// bucket is an outdated copy.
func (r *Reservation) Check() error {
	if err := r.conflict.Load(); err != nil {
		return *err
	}
	return nil
}

package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/internal/datadir"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/ring/record"
)

// singleNode is the instance ID of a single node in the record.
const singleNode = "single-node"

// reserveInterval is the time between the attempts of a Reservation.
const reserveInterval = 30 * time.Second

// recentCheckTimeout limits the check of the bucket by a query of recent samples, which must work without the bucket.
const recentCheckTimeout = 5 * time.Second

var errClusterUsesBucket = errors.New("a cluster uses this bucket, so neither this single node nor the cluster " +
	"returns the recent samples of the other; see docs/how-to/change-replication.md")

var errLostRange = errors.New("a single node or cluster that used this bucket has lost samples, or cannot prove " +
	"that it has not; to accept this, delete " + recordstore.Prefix + " in the bucket")

var errOutdatedBucket = errors.New("the bucket is an outdated copy, so it can lack samples and deletions; see " +
	"docs/how-to/backup-and-restore.md")

var errUnchecked = errors.New("the first check of the bucket has not finished")

func isConflict(err error) bool {
	return slices.Contains([]error{errClusterUsesBucket, errLostRange, errOutdatedBucket}, err)
}

// Reservation records in the background that a single node uses the bucket. No cluster can then start
// without the samples of that node, and a later single node detects their loss. It is safe for concurrent use.
type Reservation struct {
	// Ingester must be set before Run. If it is nil, a later node cannot detect the loss of this node's disk.
	Ingester SingleIngester

	storageID string
	bucket    *identity.Guard
	receipts  *receipt.Sequence
	log       *slog.Logger
	conflict  atomic.Pointer[error] // result of the last complete check, which can be a nil error
	failure   atomic.Pointer[error] // why checkOnce could not check the bucket; ignored after a complete check
	reserved  bool                  // only Run uses it
	mayMark   atomic.Bool           // true once no call of lacksSamples can affect the result of a check

	// These fields describe the data directory before the ingester has started.
	startedEmpty, lostInventory bool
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
	r.startedEmpty, r.lostInventory = !dir.HoldsSamples(), dir.LacksInventoryRecords()
	return r, dir.RemoveRingState()
}

// Run writes the record once, and then checks the receipts in the bucket until ctx is done.
func (r *Reservation) Run(ctx context.Context) error {
	var marking sync.WaitGroup
	marking.Go(func() { r.markUnflushed(ctx) })
	for range service.Ticks(ctx, service.Schedule{Interval: reserveInterval, AtStart: true}) {
		attempt, cancel := context.WithTimeout(ctx, bucketTimeout)
		err := r.raiseLevelAndAdvance(attempt)
		cancel()

		if err == nil || isConflict(err) {
			r.conflict.Store(&err)
			r.mayMark.Store(r.reserved)
		} else if ctx.Err() == nil {
			r.log.Warn("recording this single node in the bucket failed, retrying", "err", err)
			if r.failure.Load() != nil { // Queries of recent samples do not retry, and the check needs no writes.
				r.checkOnce(ctx, bucketTimeout)
			}
		}
	}
	marking.Wait()
	r.finish() //nolint:contextcheck // ctx is done.
	return ctx.Err()
}

// finish updates the receipts at a stop. Each detects another fault, so neither must depend on the other.
func (r *Reservation) finish() {
	var marking sync.WaitGroup
	marking.Go(func() {
		ctx, cancel := context.WithTimeout(context.Background(), callTimeout)
		defer cancel()
		if err := r.markStop(ctx); err != nil {
			r.log.Warn("recording whether this single node has samples to upload failed", "err", err)
		}
	})
	finishReceipts(r.receipts, func(context.Context) error { return nil }, r.log)
	marking.Wait()
}

// raiseLevelAndAdvance keeps the format level of a bucket that a cluster uses, because a higher level would
// lock out that cluster.
func (r *Reservation) raiseLevelAndAdvance(ctx context.Context) error {
	if r.bucket.FormatLevel() < r.bucket.SupportedLevel() {
		err := r.findConflict(ctx)
		id, _ := r.bucket.State()
		if id == "" || errors.Is(err, errClusterUsesBucket) || err != nil && !isConflict(err) {
			return err
		}
		if err := r.bucket.RaiseLevel(ctx); err != nil {
			return err
		}
	}
	return r.advance(ctx)
}

func (r *Reservation) advance(ctx context.Context) error {
	if !r.reserved {
		rec, err := recordstore.Update(ctx, r.bucket, nil, func(next *record.Record) error {
			return r.reserve(ctx, next)
		})
		if err == nil {
			err = r.checkRecord(rec) // Update itself can add a lost range.
		}
		if err != nil {
			return r.preferOutdated(ctx, err)
		}
		r.reserved = true
	}
	return r.receipts.Advance(ctx, r.storageID, func() error { return errOutdatedBucket })
}

func (r *Reservation) reserve(ctx context.Context, next *record.Record) error {
	if err := r.checkRecord(next); err != nil {
		return err
	}
	lost, err := r.recordLostDisk(ctx, next)
	if err != nil {
		return err
	}
	if !lost && next.Phase == record.Reserved && next.Find(r.storageID) != nil {
		return recordstore.ErrUnchanged
	}
	err = prepareRecord(next, r.bucket)
	next.Reserve(r.storageID, singleNode)
	return err
}

func (r *Reservation) checkRecord(rec *record.Record) error {
	isOther := func(d record.Disk) bool { return d.StorageID != r.storageID }
	switch {
	case rec.Phase != record.Reserved && slices.ContainsFunc(rec.Disks, isOther):
		return errClusterUsesBucket
	case rec.Lost != record.Range{}:
		return errLostRange
	}
	return nil
}

// Check is a health check that fails if the record lists the ingesters of a cluster or a lost range, or if the
// bucket is an outdated copy. It also fails while queries warn because the first check of the bucket has failed.
func (r *Reservation) Check() error {
	if err := cmp.Or(r.conflict.Load(), r.failure.Load()); err != nil {
		return *err
	}
	return nil
}

// Gap returns the warning for a query while Check fails, or nil. Until the first check of the bucket has completed,
// Gap makes that check itself. If readsBlocks is false, it waits only briefly, and does not repeat a failed check.
func (r *Reservation) Gap(ctx context.Context, readsBlocks bool) (warning, err error) {
	switch {
	case readsBlocks:
		r.checkOnce(ctx, bucketTimeout)
	case r.conflict.Load() == nil && r.failure.Load() == nil:
		r.checkBriefly(ctx)
	}
	checked := r.conflict.Load() != nil
	problem := r.Check()
	if !checked {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		problem = cmp.Or(problem, errUnchecked)
	}
	// The loss of an earlier disk does not affect the samples on this one.
	if problem != nil && (readsBlocks || !errors.Is(problem, errLostRange)) {
		warning = incomplete.Warning("samples", problem.Error())
	}
	return warning, nil
}

// checkBriefly calls checkOnce, and leaves the query at least half of its time.
func (r *Reservation) checkBriefly(ctx context.Context) {
	if deadline, ok := ctx.Deadline(); ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, time.Until(deadline)/2)
		defer cancel()
	}
	r.checkOnce(ctx, recentCheckTimeout)
}

// checkOnce stores the result of findConflict, unless a check has already completed or ctx ends first.
func (r *Reservation) checkOnce(ctx context.Context, timeout time.Duration) {
	if r.conflict.Load() != nil {
		return
	}
	attempt, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if found := r.findConflict(attempt); found == nil || isConflict(found) {
		r.conflict.CompareAndSwap(nil, &found)
	} else if ctx.Err() == nil { // This is only a warning, so that a corrupt record does not fail all queries.
		r.failure.Store(new(fmt.Errorf("the check of the bucket failed: %w", found)))
	}
}

// Verify returns an error if the bucket is an outdated copy, is used by a cluster, or cannot be checked. It does
// not wait for Run. A lost range is no error, because missing samples must not prevent a series deletion.
func (r *Reservation) Verify(ctx context.Context) error {
	if _, err := r.Gap(ctx, true); err != nil {
		return err
	}
	if err := r.Check(); !errors.Is(err, errLostRange) {
		return err
	}
	return nil
}

// findConflict makes the checks of Run without writing to the bucket.
func (r *Reservation) findConflict(ctx context.Context) error {
	rec, err := recordstore.Latest(ctx, r.bucket, nil)
	if err != nil {
		return err
	}
	complete, err := recordstore.HasUploads(ctx, r.bucket, rec)
	if err != nil {
		return err
	}
	lost, err := r.lacksSamples(ctx, rec)
	switch {
	case err != nil:
		return err
	case !complete:
		err = errOutdatedBucket
	case lost:
		err = errLostRange
	}
	return r.preferOutdated(ctx, cmp.Or(r.checkRecord(rec), err))
}

// preferOutdated returns errOutdatedBucket if the bucket lacks the node's receipt, and "found" would permit a
// series deletion. Otherwise it returns "found" or an error of the bucket.
func (r *Reservation) preferOutdated(ctx context.Context, found error) error {
	if found != nil && !errors.Is(found, errLostRange) {
		return found
	}
	outdated, err := r.receipts.IsOutdated(ctx)
	if outdated {
		return errOutdatedBucket
	}
	return cmp.Or(err, found)
}

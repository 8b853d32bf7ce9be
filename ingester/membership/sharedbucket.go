package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/incomplete"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/record"
)

// errOtherBucket means that members use different copies of the bucket.
var errOtherBucket = errors.New("members use different copies of the bucket, so queries can miss uploaded samples; " +
	"see docs/how-to/backup-and-restore.md")

// sharedBucketInterval is the time between the checks of SharedBucketCheck.Run.
const sharedBucketInterval = 5 * time.Second

var errBucketCopy = incomplete.Warning("samples and deletions", "members use different copies of the bucket")

// SharedBucketCheck detects that this process uses another copy of the bucket than the ingesters. A copy has
// the same identity, but lacks the run IDs and receipts that were stored after it was made. Each object is read
// only until it has been found. A SharedBucketCheck is safe for concurrent use.
type SharedBucketCheck struct {
	Bucket *identity.Guard
	Node   *gossip.Node
	// Since excludes the reports with an earlier heartbeat, which may precede a move of the bucket. It is optional.
	Since time.Time

	found    atomic.Pointer[[]record.StoredRun]
	uploaded atomic.Pointer[record.Record] // the latest record whose uploads were found
	receipt  atomic.Pointer[foundReceipt]  // the highest number that was found
	problem  atomic.Pointer[error]
}

// Run repeats the check until ctx is done. An unavailable bucket does not change the result, because it has
// its own health check.
func (c *SharedBucketCheck) Run(ctx context.Context) error {
	for range service.Ticks(ctx, service.Schedule{Interval: sharedBucketInterval, AtStart: true}) {
		if err := c.check(ctx); err == nil || errors.Is(err, errOtherBucket) {
			c.problem.Store(&err)
		}
	}
	return ctx.Err()
}

// Problem is a health check that fails if Run has detected another bucket.
func (c *SharedBucketCheck) Problem() error {
	if err := c.problem.Load(); err != nil {
		return *err
	}
	return nil
}

// Gap returns the warning for a query, or nil. If readsBlocks is true, it needs the bucket once for each floor.
func (c *SharedBucketCheck) Gap(ctx context.Context, readsBlocks bool) (warning, err error) {
	if err = c.Problem(); err == nil && readsBlocks {
		err = c.findUploads(ctx)
	}
	if errors.Is(err, errOtherBucket) {
		return errBucketCopy, nil
	}
	return nil, err
}

// Verify returns an error if the bucket is another copy, or cannot be checked. It does not need Run.
func (c *SharedBucketCheck) Verify(ctx context.Context) error {
	err := c.check(ctx)
	if errors.Is(err, errOtherBucket) {
		return errOtherBucket // The names of the bucket and the ingester are only for operators.
	}
	return err
}

// check returns an error that wraps errOtherBucket, or comes from the bucket.
func (c *SharedBucketCheck) check(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	if err := c.findUploads(ctx); err != nil {
		return err
	}
	if err := c.findRuns(ctx); err != nil {
		return err
	}
	return c.findReceipt(ctx)
}

type foundReceipt struct {
	cluster string
	number  uint64
}

// findReceipt looks for the latest numbered receipt that the oldest ingesters know.
func (c *SharedBucketCheck) findReceipt(ctx context.Context) error {
	r := c.Node.Ring()
	cluster, found := r.Record().Cluster, uint64(0)
	if last := c.receipt.Load(); last != nil && last.cluster == cluster {
		found = last.number
	}
	for _, d := range r.Record().Witnesses("") {
		number := r.MemberOf(d).Report.Receipt
		if number <= found || !c.isCurrent(r, d) {
			continue
		}
		if ok, err := receipt.Reached(ctx, c.Bucket, cluster, number); !ok || err != nil {
			return cmp.Or(err, c.lacksObjectOf(d))
		}
		found = number
		c.receipt.Store(&foundReceipt{cluster, number})
	}
	return nil
}

func (c *SharedBucketCheck) isCurrent(r *ring.Ring, d record.Disk) bool {
	return r.Running(d) && r.MemberOf(d).Heartbeat >= c.Since.UnixMilli()
}

func (c *SharedBucketCheck) lacksObjectOf(d record.Disk) error {
	return fmt.Errorf("%s lacks an object that %s has written: %w", c.Bucket.Name(), d.Instance, errOtherBucket)
}

func (c *SharedBucketCheck) findUploads(ctx context.Context) error {
	rec, before := c.Node.Ring().Record(), c.uploaded.Load()
	if before != nil && before.Cluster == rec.Cluster && before.FloorEpoch == rec.FloorEpoch {
		return nil
	}
	if ok, err := recordstore.HasUploads(ctx, c.Bucket, rec); !ok || err != nil {
		if id, _ := c.Bucket.State(); err == nil && id != rec.Bucket {
			return nil // An operator has accepted a new bucket.
		}
		return cmp.Or(err, fmt.Errorf("%s lacks the uploads for epoch %d: %w",
			c.Bucket.Name(), rec.FloorEpoch, errOtherBucket))
	}
	c.uploaded.Store(rec)
	return nil
}

// findRuns looks for the current run ID of the oldest ingester of each zone.
func (c *SharedBucketCheck) findRuns(ctx context.Context) error {
	r, before := c.Node.Ring(), c.found.Load()
	var found []record.StoredRun
	for _, d := range r.Record().Witnesses("") {
		run := r.MemberOf(d).Report.Run
		if run.ID == "" || !c.isCurrent(r, d) {
			continue
		}
		if before == nil || !slices.Contains(*before, run) {
			if ok, err := recordstore.HasRun(ctx, c.Bucket, d.StorageID, run); !ok || err != nil {
				return cmp.Or(err, c.lacksObjectOf(d))
			}
		}
		found = append(found, run)
	}
	c.found.Store(&found)
	return nil
}

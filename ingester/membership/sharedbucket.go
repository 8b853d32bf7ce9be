package membership

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/record"
)

// ErrOtherBucket means that members use different copies of the bucket.
var ErrOtherBucket = errors.New("members use different copies of the bucket, so queries can miss uploaded samples; " +
	"see docs/how-to/backup-and-restore.md")

// SharedBucketCheck detects that this process uses another copy of the bucket than the ingesters. A copy has
// the same identity, but lacks the run IDs that were stored after it was made. It is safe for concurrent use.
type SharedBucketCheck struct {
	Bucket bucket.Bucket
	Node   *gossip.Node

	found atomic.Pointer[[]record.StoredRun]
}

// Run looks for the current run ID of the oldest ingester of each zone. It reads each run ID only until it
// has found it. The error wraps ErrOtherBucket, or comes from the bucket.
func (c *SharedBucketCheck) Run(ctx context.Context) error {
	r, before := c.Node.Ring(), c.found.Load()
	var found []record.StoredRun
	for _, d := range r.Record().Witnesses("") {
		run := r.MemberOf(d).Report.Run
		if run.ID == "" || !r.Running(d) {
			continue
		}
		if before == nil || !slices.Contains(*before, run) {
			if ok, err := recordstore.HasRun(ctx, c.Bucket, d.StorageID, run); !ok || err != nil {
				return cmp.Or(err, fmt.Errorf("%s lacks an object that %s has written: %w",
					c.Bucket.Name(), d.Instance, ErrOtherBucket))
			}
		}
		found = append(found, run)
	}
	c.found.Store(&found)
	return nil
}

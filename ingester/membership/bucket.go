package membership

import (
	"cmp"
	"context"
	cryptorand "crypto/rand"
	"errors"
	"math/rand/v2"
	"sync"

	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/tenant"
)

// recordLevel is the format level from which a bucket has a membership record.
const recordLevel = 2

// previousRelease is the instance ID that stands for an unknown deployment of release 0.1.0.
const previousRelease = "release-0.1.0"

// recordClient reads and changes the record in the bucket, and passes each new epoch to the disk and to the other
// members. It is safe for concurrent use.
type recordClient struct {
	*process

	shared *SharedBucketCheck
}

// refresh reads the latest record from the bucket, and stores it.
func (c *recordClient) refresh(ctx context.Context) (*record.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	rec, err := recordstore.Latest(ctx, c.opts.Bucket, c.knownRecord())
	// Queries through the other record would miss the samples of this disk, and the reverse.
	if errors.Is(err, recordstore.ErrDiverged) && !c.disk.state.Load().Diverged {
		err = errors.Join(err, c.disk.update(func(s *diskstate.State) { s.Diverged = true }))
	}
	if err != nil {
		return nil, err
	}
	return rec, c.adopt(rec)
}

// endDivergence lets the ingester serve again once the other record is gone. The samples of the other
// cluster are only in the bucket, so the floor must cover them first.
func (c *recordClient) endDivergence(ctx context.Context) error {
	if err := c.update(ctx, func(next *record.Record) error {
		next.RaiseFloor(c.sampleHorizon())
		return nil
	}); err != nil {
		return err
	}
	return c.disk.update(func(s *diskstate.State) { s.Diverged = false })
}

// knownRecord returns the record from which the bucket's record must descend, or nil. An ingester that has
// not joined follows the bucket, unless members of the cluster have a newer record.
func (c *recordClient) knownRecord() *record.Record {
	if r := c.node.Ring(); c.disk.Record() != nil || len(r.Reports()) > 0 {
		return r.Record()
	}
	return nil
}

func (c *recordClient) adopt(rec *record.Record) error {
	if rec.Epoch == 0 {
		return nil
	}
	c.node.SetRecord(rec)
	return c.disk.store(rec)
}

// put creates the next epoch. See recordstore.Update for change. The caller must pass the result to spread.
func (c *recordClient) put(ctx context.Context, change func(*record.Record) error) (*record.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	err := c.shared.findUploads(ctx)
	if errors.Is(err, errOtherBucket) { // Update would add a lost range.
		err = c.confirmOutdatedBucket(ctx)
	}
	if err != nil {
		return nil, err
	}

	return recordstore.Update(ctx, c.opts.Bucket, c.knownRecord(), func(next *record.Record) error {
		if err := prepareRecord(next, c.opts.Bucket); err != nil {
			return err
		}
		return change(next)
	})
}

// confirmOutdatedBucket is called if a receipt is missing. It returns an error if the other ingesters use
// another bucket, because the cluster has then lost nothing.
func (c *recordClient) confirmOutdatedBucket(ctx context.Context) error {
	if err := cmp.Or(c.shared.findRuns(ctx), c.shared.findReceipt(ctx)); err != nil {
		return err
	}
	c.log.Error("the bucket lacks earlier uploads of this cluster; see docs/how-to/backup-and-restore.md",
		"bucket", c.opts.Bucket.Name())
	return nil
}

// prepareRecord fills in the identity of the bucket, and initializes the first epoch.
func prepareRecord(next *record.Record, bkt *identity.Guard) (err error) {
	if next.Bucket, err = bkt.State(); next.Bucket == "" || err != nil {
		return cmp.Or(err, errkind.New(errkind.Unavailable, "the bucket has no object %s yet", identity.Key))
	}
	if next.Epoch == 1 {
		next.Cluster, next.Phase, next.Factor = record.NewClusterID(next.Bucket, cryptorand.Text()[:10]), record.Open, 1
		if bkt.FormatLevel() < recordLevel {
			next.Reserve(previousRelease, previousRelease)
		}
	}
	return nil
}

// spread stores a new record, and sends it to one ingester of each zone, in case this process exits
// before the other members have fetched it.
func (c *recordClient) spread(ctx context.Context, rec *record.Record) error {
	if err := c.adopt(rec); err != nil {
		return err
	}
	c.announce()
	c.exchangePerZone(ctx, func(d record.Disk) bool { return d.StorageID != c.disk.dir.StorageID() })
	return nil
}

// exchangePerZone exchanges the ring with one random, running and matching ingester of each zone. It
// returns the storage IDs of the ingesters that have responded.
func (c *recordClient) exchangePerZone(ctx context.Context, matches func(record.Disk) bool) map[string]bool {
	r := c.node.Ring()
	disks, zones := r.Record().Disks, map[string]bool{}
	var selected []ring.Member
	for _, i := range rand.Perm(len(disks)) {
		if d := disks[i]; !zones[d.Zone] && matches(d) && r.Running(d) {
			zones[d.Zone] = true
			selected = append(selected, r.MemberOf(d))
		}
	}

	errs := make([]error, len(selected))
	var calls sync.WaitGroup
	for i, peer := range selected {
		calls.Go(func() { errs[i] = c.opts.Peers.Exchange(ctx, peer) })
	}
	calls.Wait()

	responded := map[string]bool{}
	for i, peer := range selected {
		responded[peer.StorageID] = errs[i] == nil
	}
	return responded
}

// update combines put and spread.
func (c *recordClient) update(ctx context.Context, change func(*record.Record) error) error {
	rec, err := c.put(ctx, change)
	if err != nil {
		return err
	}
	return c.spread(ctx, rec)
}

// sampleHorizon returns a time after all accepted samples. It relies on no single clock being fast enough.
func (c *recordClient) sampleHorizon() int64 {
	now := c.opts.Now().UnixMilli()
	for _, member := range c.node.Ring().All() {
		now = max(now, member.Heartbeat)
	}
	return now + tenant.MaxFutureTolerance.Milliseconds() + 1
}

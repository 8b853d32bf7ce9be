package membership

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"

	"github.com/duramendb/duramen/chunkstore/bucket/identity"
	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ring/record"
	"github.com/duramendb/duramen/tenant"
)

// recordLevel is the format level from which a bucket has a membership record.
const recordLevel = 2

// previousRelease is the instance ID that stands for an unknown deployment of release 0.1.0.
const previousRelease = "release-0.1.0"

// refresh reads the latest record from the bucket, and stores it.
func (m *Membership) refresh(ctx context.Context) (*record.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	rec, err := recordstore.Latest(ctx, m.opts.Bucket, m.knownRecord())
	// Queries through the other record would miss the samples of this disk, and the reverse.
	if errors.Is(err, recordstore.ErrDiverged) && !m.disk.state.Load().Diverged {
		err = errors.Join(err, m.disk.update(func(s *state) { s.Diverged = true }))
	}
	if err != nil {
		return nil, err
	}
	return rec, m.adopt(rec)
}

// endDivergence lets the ingester serve again once the other record is gone. The samples of the other
// cluster are only in the bucket, so the floor must cover them first.
func (m *Membership) endDivergence(ctx context.Context) error {
	if err := m.update(ctx, func(next *record.Record) error {
		next.RaiseFloor(m.sampleHorizon())
		return nil
	}); err != nil {
		return err
	}
	return m.disk.update(func(s *state) { s.Diverged = false })
}

// knownRecord returns the record from which the bucket's record must descend, or nil. An ingester that has
// not joined follows the bucket, unless members of the cluster have a newer record.
func (m *Membership) knownRecord() *record.Record {
	if r := m.node.Ring(); m.disk.Record() != nil || len(r.Reports()) > 0 {
		return r.Record()
	}
	return nil
}

func (m *Membership) adopt(rec *record.Record) error {
	if rec.Epoch == 0 {
		return nil
	}
	m.node.SetRecord(rec)
	return m.disk.store(rec)
}

// put creates the next epoch. See recordstore.Update for change. The caller must pass the result to spread.
func (m *Membership) put(ctx context.Context, change func(*record.Record) error) (*record.Record, error) {
	ctx, cancel := context.WithTimeout(ctx, bucketTimeout)
	defer cancel()
	err := m.shared.findUploads(ctx)
	if errors.Is(err, errOtherBucket) { // Update would add a lost range.
		err = m.confirmOutdatedBucket(ctx)
	}
	if err != nil {
		return nil, err
	}

	return recordstore.Update(ctx, m.opts.Bucket, m.knownRecord(), func(next *record.Record) error {
		if err := prepareRecord(next, m.opts.Bucket); err != nil {
			return err
		}
		return change(next)
	})
}

// prepareRecord fills in the identity of the bucket, and initializes the first epoch.
func prepareRecord(next *record.Record, bkt *identity.Guard) (err error) {
	if next.Bucket, err = bkt.State(); next.Bucket == "" || err != nil {
		return cmp.Or(err, errkind.New(errkind.Unavailable, "the bucket has no object %s yet", identity.Key))
	}
	if next.Epoch == 1 {
		next.Cluster, next.Phase, next.Factor = record.NewClusterID(next.Bucket, rand.Text()[:10]), record.Open, 1
		if bkt.FormatLevel() < recordLevel {
			next.Reserve(previousRelease, previousRelease)
		}
	}
	return nil
}

// spread stores a new record, and sends it to one ingester of each zone, in case this process exits
// before the other members have fetched it.
func (m *Membership) spread(ctx context.Context, rec *record.Record) error {
	if err := m.adopt(rec); err != nil {
		return err
	}
	m.announce()
	m.exchangePerZone(ctx, func(d record.Disk) bool { return d.StorageID != m.disk.dir.StorageID() })
	return nil
}

// update combines put and spread.
func (m *Membership) update(ctx context.Context, change func(*record.Record) error) error {
	rec, err := m.put(ctx, change)
	if err != nil {
		return err
	}
	return m.spread(ctx, rec)
}

// sampleHorizon returns a time after all accepted samples. It relies on no single clock being fast enough.
func (m *Membership) sampleHorizon() int64 {
	now := m.opts.Now().UnixMilli()
	for _, member := range m.node.Ring().All() {
		now = max(now, member.Heartbeat)
	}
	return now + tenant.MaxFutureTolerance.Milliseconds() + 1
}

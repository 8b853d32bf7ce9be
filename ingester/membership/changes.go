package membership

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/duramendb/duramen/ingester/membership/recordstore"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/diskstate"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/ring/record"
)

const (
	// pollInterval is how often an ingester repeats its run ID, and a coordinator reads the record.
	pollInterval = time.Minute
	// retireAfter is how long a disk may be down before the other zones replace it. Queries cannot use
	// its zone meanwhile, but each retirement makes the other zones upload small blocks.
	retireAfter = time.Hour
)

// maintain runs the periodic steps, and completes the pending changes of the record.
func (m *Membership) maintain(ctx context.Context) error {
	due := time.Since(m.lastPoll) >= pollInterval
	if due && m.disk.state.Load().Phase == diskstate.Running {
		m.lastPoll = time.Now()
		m.witnesses.repeatRun(ctx)
	}

	r := m.node.Ring()
	rec, s := r.Record(), m.disk.state.Load()
	if rec.Epoch == 0 || s.Writable() && m.firstEpoch != nil && !m.coordinates(r) {
		m.deadSince = nil
		m.node.SetProblem(gossip.ProblemRecord, nil)
		return nil
	}
	dead := m.longDead(r)
	completable := rec.Pending() && len(rec.Next().Advance(r.Reports(), 0)) > 0
	if !due && !completable && len(r.Ahead()) == 0 && s.Writable() {
		return nil
	}

	err := m.completeChanges(ctx, dead)
	if errors.Is(err, recordstore.ErrDiverged) {
		_, err = m.records.refresh(ctx) // If a second read agrees, the ingester stops serving.
	}
	if err == nil || m.opts.Bucket.Verify(ctx) == nil {
		m.node.SetProblem(gossip.ProblemRecord, err) // The health check of the bucket reports an outage.
	}
	return err
}

// coordinates reports whether this is the oldest active ingester of its zone. Any ingester could complete
// the changes, but their requests would conflict.
func (m *Membership) coordinates(r *ring.Ring) bool {
	zone := m.zone()
	for _, d := range r.Record().Disks {
		if d.Zone == zone && r.Running(d) && r.MemberOf(d).Report.Active {
			return d.StorageID == m.disk.dir.StorageID()
		}
	}
	return true
}

// longDead returns the storage IDs of the disks that this process has seen down for retireAfter.
func (m *Membership) longDead(r *ring.Ring) (dead []string) {
	since := map[string]time.Time{}
	for _, d := range r.Record().Disks {
		if r.Running(d) {
			continue
		}
		since[d.StorageID] = cmp.Or(m.deadSince[d.StorageID], time.Now())
		if time.Since(since[d.StorageID]) >= retireAfter {
			dead = append(dead, d.StorageID)
		}
	}
	m.deadSince = since
	return dead
}

// completeChanges reads the record, and writes the next epoch if the reports allow a change.
func (m *Membership) completeChanges(ctx context.Context, dead []string) error {
	var changes []string
	rec, err := m.records.put(ctx, func(next *record.Record) error {
		if m.firstEpoch == nil {
			m.firstEpoch = new(next.Epoch - 1)
		}
		changes = nil
		if r := m.node.Ring(); next.Cluster == r.Record().Cluster { // Reports are valid only for their cluster.
			changes = next.Advance(r.Reports(), m.opts.Now().UnixMilli())
			changes = append(changes, next.RetireDead(dead, r.Running)...)
			if next.Epoch == r.Epoch()+1 && next.Bucket != r.Record().Bucket {
				changes = append(changes, "accept the new bucket")
			}
		}
		if len(changes) == 0 {
			return recordstore.ErrUnchanged
		}
		return nil
	})
	if err != nil {
		return err
	}

	// The level keeps earlier releases from starting again. Until the record opens, prepareRecord needs the old level.
	if rec.Phase == record.Open {
		raise, cancel := context.WithTimeout(ctx, bucketTimeout)
		defer cancel()
		err = m.opts.Bucket.RaiseLevel(raise)
	}
	if len(changes) == 0 {
		return errors.Join(err, m.records.adopt(rec))
	}
	m.log.Info("membership record changed", "epoch", rec.Epoch, "changes", changes)
	return errors.Join(err, m.records.spread(ctx, rec))
}

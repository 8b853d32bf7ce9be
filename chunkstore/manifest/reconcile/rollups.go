package reconcile

import (
	"context"
	"fmt"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/internal/errkind"
)

// dropIncompleteRollups removes rollups with missing or truncated objects from the manifest, so that
// the compactor rebuilds them.
func (s *scan) dropIncompleteRollups(ctx context.Context, p *plan) error {
	for i := range p.manifest.Rollups {
		r := &p.manifest.Rollups[i]
		if o := p.listing.rollups[r.ULID]; o != nil && blockcheck.CheckRollupSizes(o.Files, r) == nil {
			continue
		}
		// The rollup may be newer than the listing.
		files, err := blockcheck.RollupInBucket(s.bkt, s.tenant, r.ULID).List(ctx)
		if err != nil {
			return fmt.Errorf("list rollup %s: %w", r.ULID, errkind.Transient(err))
		}
		if fault := blockcheck.CheckRollupSizes(files, r); fault != nil {
			if err := s.owner.DropRollup(ctx, s.tenant, r.ULID); err != nil {
				return err
			}
			s.metrics.incompleteRollups.Inc()
			s.log.Warn("incomplete rollup dropped", "tenant", s.tenant, "rollup", r.ULID, "err", fault)
		}
	}
	return nil
}

// deleteUnlistedRollups deletes the rollups that have been unlisted and unchanged for the deletion delay.
// The delay protects running queries and unfinished jobs. The manifest does not record when a rollup was
// dropped, so the delay starts at the first scan that finds it unlisted. A restart starts the delay again.
func (s *scan) deleteUnlistedRollups(ctx context.Context, p *plan) error {
	previous := s.t.unlistedRollups
	s.t.unlistedRollups = map[ulid.ULID]time.Time{}
	var due []ulid.ULID
	for id, o := range p.listing.rollups {
		if p.manifest.HasRollup(id) {
			continue
		}
		if p.clockSkewed {
			p.withheld = true
			continue
		}
		since, known := previous[id]
		if !known {
			since = p.now
		}
		s.t.unlistedRollups[id] = since
		if delay := max(p.deleteDelay, markLead); p.reachedAge(since, delay) && p.reachedAge(o.Newest, delay) {
			due = append(due, id)
		}
	}

	for _, id := range due {
		if err := s.deleteRollup(ctx, id, p.listing.rollups[id]); err != nil {
			return fmt.Errorf("delete rollup %s: %w", id, err)
		}
	}
	return nil
}

// deleteRollup deletes the objects of a rollup, unless the newest manifest lists it.
func (s *scan) deleteRollup(ctx context.Context, id ulid.ULID, o *blockcheck.Objects) error {
	m, err := s.owner.Refresh(ctx, s.tenant)
	if err != nil || m.HasRollup(id) {
		return err
	}
	keys := make([]string, 0, len(o.Files))
	for name := range o.Files {
		keys = append(keys, block.RollupPrefix(s.tenant, id)+name)
	}
	if err := s.bkt.Delete(ctx, keys...); err != nil {
		return errkind.Transient(err)
	}
	s.metrics.deletedRollups.Inc()
	s.log.Info("rollup deleted from the bucket", "tenant", s.tenant, "rollup", id)
	return nil
}

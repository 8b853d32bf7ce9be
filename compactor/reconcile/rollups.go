package reconcile

import (
	"context"
	"fmt"
	"strings"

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

// unlistedMarkName is the name of an empty object in the directory of a rollup that the manifest does not
// list. Its modification time starts the deletion delay, which therefore continues after a restart.
const unlistedMarkName = "unlisted"

// deleteUnlistedRollups deletes unlisted rollups in two phases. It marks a rollup that has been unchanged
// for the deletion delay, which protects unfinished jobs. It deletes the rollup after another delay, which
// protects running queries.
func (s *scan) deleteUnlistedRollups(ctx context.Context, p *plan) error {
	delay := max(p.deleteDelay, markLead)
	for id, o := range p.listing.rollups {
		var err error
		switch _, marked := o.Files[unlistedMarkName]; {
		case p.manifest.HasRollup(id):
		case p.clockSkewed:
			p.withheld = true
		case !p.reachedAge(o.Newest, delay):
		case marked:
			err = s.deleteRollup(ctx, id, o)
		default:
			key := block.RollupPrefix(s.tenant, id) + unlistedMarkName
			err = errkind.Transient(s.bkt.Put(ctx, key, strings.NewReader(""), 0))
			p.reachedAge(p.now, delay) // schedules the scan that deletes the rollup
		}
		if err != nil {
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

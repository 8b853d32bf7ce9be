package reconcile

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// planAttempts is the maximum number of attempts to reconcile a tenant's manifest in one scan.
	// An attempt fails if another process changes the manifest concurrently.
	planAttempts = 3

	// deletionsPerScan limits how many blocks one scan deletes from the bucket per tenant, so that
	// one tenant cannot delay the rest. It applies separately to blocks removed from the manifest
	// and to leftovers of failed uploads or compactions.
	deletionsPerScan = 1000
)

// scan holds the state for comparing a tenant's manifest with the objects in the bucket and resolving
// the differences. The tenant's lock, t.mu, must be held during the scan.
type scan struct {
	*Reconciler

	tenant string
	now    scanTime
	t      *tenantState
}

// run updates the tenant's manifest to match the bucket, and then deletes obsolete and orphaned blocks.
// The result includes the updated manifest.
func (s *scan) run(ctx context.Context) (*plan, error) {
	p, err := s.updateManifest(ctx)
	if err != nil || p.listing.isBlock {
		return p, err
	}
	// Run all steps even if one fails. The next scan retries failed steps.
	return p, errors.Join(
		s.annotate(ctx, p),
		s.owner.RepairRecords(ctx, p.manifest, p.listing.hasRecords),
		s.writeDeletionMarks(ctx, p.unmarked),
		s.deleteRemoved(ctx, p.obsolete),
		s.deleteOrphans(ctx, p.orphans),
		s.dropIncompleteRollups(ctx, p),
		s.deleteUnlistedRollups(ctx, p),
	)
}

// updateManifest updates the tenant's manifest to match the blocks that are in the bucket. If another
// writer changes the manifest in the meantime, updateManifest lists the bucket again and retries.
func (s *scan) updateManifest(ctx context.Context) (*plan, error) {
	for attempt := 1; ; attempt++ {
		in, err := s.gather(ctx)
		if err != nil {
			return nil, err
		}
		if in.listing.isBlock {
			return &plan{planInput: in}, nil
		}

		p, err := s.makePlan(ctx, in)
		if err != nil || !p.changesManifest() {
			return p, err
		}
		if err := s.confirmGone(ctx, &p.change); err != nil {
			return nil, err
		}
		// A plan for an existing manifest omits its blocks, so it is incomplete if that manifest was just lost.
		p.change.FromScan = in.manifest.Version == 0
		_, err = s.owner.Swap(ctx, s.tenant, p.change)
		if errors.Is(err, manifest.ErrConflict) && attempt < planAttempts {
			continue
		}
		if err != nil {
			return nil, err
		}

		s.report(p.manifest, &p.change)
		p.manifest, err = s.owner.Current(ctx, s.tenant)
		return p, err
	}
}

// gather collects the data needed to compare a tenant's manifest with the bucket. It lists the tenant's
// directory, reloads the manifest, and inspects the blocks that are not in the manifest.
//
// The directory must be listed before the manifest is reloaded. Otherwise, a block added between
// the two steps would wrongly appear to be missing from the manifest.
func (s *scan) gather(ctx context.Context) (*planInput, error) {
	l, err := listBlocks(ctx, s.bkt, s.tenant, s.tenant+"/")
	if err != nil {
		return nil, err
	}
	in := &planInput{listing: l, now: s.now.Time, clockSkewed: s.now.clockSkewed, deleteDelay: s.cfg.DeletionDelay}
	if l.isBlock {
		return in, nil
	}
	in.manifest, err = s.owner.Refresh(ctx, s.tenant)
	if err == nil && in.manifest.Version == 0 && l.hasRecords {
		in.manifest, err = s.owner.WithRecords(ctx, in.manifest)
	}
	if err != nil {
		return nil, err
	}

	// Inspect the blocks that are neither listed nor removed. Reuse the previous result for
	// unchanged directories.
	known := map[ulid.ULID]struct{}{}
	for i := range in.manifest.Blocks {
		known[in.manifest.Blocks[i].ULID] = struct{}{}
	}
	for _, r := range in.manifest.Removed {
		known[r.ULID] = struct{}{}
	}

	unchanged, changed := map[ulid.ULID]*candidate{}, map[ulid.ULID]*blockDir{}
	for id, f := range l.dirs {
		if _, ok := known[id]; ok {
			continue
		}
		if c := s.t.candidates[id]; c != nil && c.inspectedAs == f.fingerprint() {
			unchanged[id] = c
		} else {
			changed[id] = f
		}
	}

	if in.candidates, err = inspectBlocks(ctx, s.bkt, s.tenant, changed); err != nil {
		return nil, err
	}
	maps.Copy(in.candidates, unchanged)
	s.t.candidates = in.candidates

	if in.reports, err = readReports(ctx, s.bkt, l, s.t.reports); err != nil {
		return nil, err
	}
	s.t.reports = in.reports
	return in, errors.Join(s.loadSources(ctx, in), s.loadConversions(ctx, in))
}

// makePlan decides how to bring a tenant's manifest and the bucket into agreement. A bucket listing can
// omit objects that exist, so makePlan verifies each block that appears incomplete with direct requests
// to the bucket.
func (s *scan) makePlan(ctx context.Context, in *planInput) (*plan, error) {
	p := makePlan(in)
	in.gone = map[ulid.ULID]time.Time{}
	corrupt := map[ulid.ULID]string{}
	for _, id := range p.suspects {
		err := block.Verify(ctx, s.bkt, s.tenant, id)
		switch {
		case errors.Is(err, block.ErrNoMeta):
			since, known := s.t.gone[id]
			if !known && s.t.gone != nil { // The file existed during this process' previous scan.
				since = s.now.Time
			}
			in.gone[id] = since
		case err != nil && errkind.Of(err) != errkind.Corrupt:
			return nil, err
		}
		if err != nil {
			corrupt[id] = err.Error()
		}
	}

	s.t.gone = in.gone
	// The first plan assumed that these blocks still exist. Plan again, now that their meta.json is
	// confirmed to be missing.
	if len(in.gone) > 0 {
		p = makePlan(in)
	}
	for _, id := range p.change.Replace {
		delete(corrupt, id)
	}
	p.corrupt = corrupt
	p.orphans = slices.DeleteFunc(p.orphans, p.mayReplaceCorrupt)
	return p, nil
}

// confirmGone checks that the blocks in c.Forget no longer exist in the bucket. These are deleted
// blocks that the tenant's manifest is about to stop tracking. A block that still has a meta.json is
// taken out of c.Forget. For the other blocks, confirmGone deletes the leftover files under
// <tenant>/markers/.
func (s *scan) confirmGone(ctx context.Context, c *manifest.Change) error {
	var forget []ulid.ULID
	for _, id := range c.Forget {
		_, err := block.FetchConfirmedMeta(ctx, s.bkt, s.tenant, id)
		switch {
		case errors.Is(err, block.ErrNoMeta):
			forget = append(forget, id)
		case err != nil && !errors.Is(err, bucket.ErrChecksum) && errkind.Of(err) != errkind.Corrupt:
			return err
		}
	}
	c.Forget = forget
	for _, id := range forget {
		// Once the block is forgotten, nothing else would delete its marks.
		err := s.bkt.Delete(ctx, block.MarkKey(s.tenant, id, block.DeletionMarkName),
			block.MarkKey(s.tenant, id, block.NoCompactMarkName))
		if err != nil {
			return fmt.Errorf("failed to delete marker files of block %s: %w", id, errkind.Transient(err))
		}
	}
	return nil
}

// report logs the blocks that a scan added to or removed from the manifest, and counts the added
// blocks in a metric.
func (s *scan) report(before *manifest.Manifest, c *manifest.Change) {
	for i := range c.Add {
		b := &c.Add[i]
		writer := "foreign"
		if b.Writer != "" {
			writer = "duramen"
		}
		s.metrics.adopted.WithLabelValues(writer).Inc()
		s.log.Info("block adopted: found in the bucket and added to the manifest (the tenant's block list)",
			"tenant", s.tenant, "block", b.ULID, "writer", b.Writer, "level", b.Level, "mint", b.MinTime,
			"maxt", b.MaxTime, "bytes", b.SizeBytes)
		if d := before.DeletionsIn(b.MinTime, b.MaxTime); len(d) > 0 && d[0].ID <= b.DeletedThrough &&
			!b.FromIngester() {
			s.log.Warn("an earlier series deletion does not cover an adopted block; repeat the deletion if it should",
				"tenant", s.tenant, "block", b.ULID, "deletion", d[0].ID)
		}
	}
	for action, ids := range map[string][]ulid.ULID{"replaced": c.Replace, "unlisted": c.Unlist} {
		for _, id := range ids {
			s.log.Info(
				"block removed from the manifest (the tenant's block list): another system marked the block for "+
					"deletion, or its objects are missing",
				"tenant", s.tenant, "block", id, "action", action)
		}
	}
}

// annotate records in the tenant's manifest which blocks are newly excluded from compaction by a
// no-compact marker file in the bucket.
func (s *scan) annotate(ctx context.Context, p *plan) error {
	var annotations []manifest.Annotation
	for _, id := range p.noCompact {
		reason, err := noCompactReason(ctx, s.bkt, p.listing.dirs[id].noCompact)
		if err != nil {
			return err
		}
		annotations = append(annotations, manifest.Annotation{ULID: id, NoCompact: &reason})
		s.log.Info("block excluded from compaction", "tenant", s.tenant, "block", id, "reason", reason)
	}
	return s.owner.Annotate(ctx, s.tenant, annotations...)
}

// writeDeletionMarks writes deletion marks for removed blocks, so that other readers of the bucket
// stop using them.
func (s *scan) writeDeletionMarks(ctx context.Context, removed []manifest.RemovedBlock) error {
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(metaFetches)
	for _, r := range removed {
		g.Go(func() error {
			err := markDeleted(ctx, s.bkt, s.tenant, r)
			if err != nil {
				s.metrics.peerFailures.Inc()
			}
			return err
		})
	}
	return g.Wait()
}

// deleteRemoved deletes the files of blocks that were removed from the tenant's manifest. It skips a
// block if the newest manifest no longer records that removal.
func (s *scan) deleteRemoved(ctx context.Context, ids []ulid.ULID) error {
	return s.deleteBlocks(ctx, ids, deletedRemoved, func(m *manifest.Manifest, id ulid.ULID) (bool, error) {
		return slices.ContainsFunc(m.Removed, func(r manifest.RemovedBlock) bool { return r.ULID == id }), nil
	})
}

// deleteOrphans deletes blocks that are leftovers of failed uploads or compactions. It lists and
// inspects each block again first, in case an upload has resumed.
func (s *scan) deleteOrphans(ctx context.Context, ids []ulid.ULID) error {
	return s.deleteBlocks(ctx, ids, deletedOrphan, func(m *manifest.Manifest, id ulid.ULID) (bool, error) {
		l, err := listBlocks(ctx, s.bkt, s.tenant, block.Prefix(s.tenant, id))
		if err != nil {
			return false, err
		}
		in := &planInput{manifest: m, listing: l, now: s.now.Time}
		in.candidates, err = inspectBlocks(ctx, s.bkt, s.tenant, l.dirs)
		if c := in.candidates[id]; err == nil && c != nil && c.verdict == verdictComplete {
			in.manifest, err = m.WithSources(ctx, s.bkt, c.block.MayShareSources)
		} else if err == nil && c != nil && l.dirs[id].files[block.MetaName].Key == "" {
			err = bucket.ConfirmAbsent(ctx, s.bkt, block.Key(s.tenant, id, block.MetaName))
		}
		return err == nil && slices.Contains(makePlan(in).orphans, id), err
	})
}

// deleteBlocks deletes the given blocks from the bucket, at most deletionsPerScan per call. Before each
// deletion, it reloads the tenant's manifest. A block is skipped if it is listed there, or if canDelete
// returns false. The "reason" argument is used in metrics and logs.
func (s *scan) deleteBlocks(
	ctx context.Context, ids []ulid.ULID, reason string, canDelete func(*manifest.Manifest, ulid.ULID) (bool, error),
) error {
	for _, id := range ids[:min(len(ids), deletionsPerScan)] {
		m, err := s.owner.Refresh(ctx, s.tenant)
		if err != nil {
			return err
		}
		if _, isListed := m.Find(id); isListed {
			continue
		}
		if ok, err := canDelete(m, id); err != nil {
			return err
		} else if !ok {
			continue
		}

		if err := block.Delete(ctx, s.bkt, s.tenant, id); err != nil {
			return err
		}
		s.metrics.deleted.WithLabelValues(reason).Inc()
		s.log.Info("block deleted from the bucket", "tenant", s.tenant, "block", id, "reason", reason)
	}
	return nil
}

package ingester

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/ingester/deletions"
	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/head/tsdbquery"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// A correction is a sample in a range that an earlier series deletion covers. This file keeps the deletion from
// hiding it. Package deletions has the invariant.

const (
	// lateSampleAge is the age from which a sample makes a newly opened TSDB read the manifest first.
	lateSampleAge = time.Minute
	// manifestWait limits that read, because writes must continue during a bucket outage.
	manifestWait = time.Second
	// sealWait is how long other requests wait for a TSDB that is being sealed. It must be limited, because a
	// query can hold the TSDB open while it waits.
	sealWait = 5 * time.Second
)

// errDeletedSamples means that a correction must wait until the deleted samples have left the head.
var errDeletedSamples = errors.New("samples in a deleted time range must wait until the head is compacted; retry later")

// LearnDeletions reads the tenant's newest manifest. If it returns nil, the deletions in that manifest hide no
// sample that this ingester receives afterwards.
func (i *Ingester) LearnDeletions(ctx context.Context, tenantID string) error {
	m, err := i.catalog.Refresh(ctx, tenantID)
	t := i.tenants.get(tenantID)
	if err != nil || t == nil {
		return err
	}
	inst := t.tryAcquire()
	if inst == nil {
		return nil // The next write finds the manifest in the catalog.
	}
	defer inst.release()
	return t.deletions.Learn(m)
}

// openDeletions loads t.deletions, unless an earlier open has done so.
func (t *tenantDB) openDeletions() error {
	if t.deletions != nil {
		return nil
	}
	tracker, err := deletions.Open(t.dir)
	if errors.Is(err, fsutil.ErrCorrupt) {
		t.ing.log.Error("file with the order of series deletions is corrupt; deletions now also hide later samples",
			"tenant", t.id, "err", err)
	} else if err != nil {
		return fmt.Errorf("open tenant %s: %w", t.id, err)
	}
	t.deletions = tracker
	return nil
}

// corrections orders the series deletions and the samples of one open TSDB. It is safe for concurrent use.
type corrections struct {
	inst   *tsdbInstance
	tenant *tenantDB

	// manifestRead and checkedDeletion keep learnBefore from repeating its bucket requests.
	manifestRead    atomic.Bool
	checkedDeletion atomic.Int64
}

// learnBefore finds the deletions that may cover samples of b. It reads the bucket only if this ingester
// may have missed a call of LearnDeletions.
func (c *corrections) learnBefore(ctx context.Context, b *ingesterapi.Batch) error {
	t, ing := c.tenant, c.tenant.ing
	if !c.manifestRead.Load() && b.HasSampleUpTo(ing.now().Add(-lateSampleAge).UnixMilli()) {
		wait, cancel := context.WithTimeout(ctx, manifestWait)
		_, _ = ing.catalog.Current(wait, t.id) // After a failure, the stored deletions and the other replicas remain.
		cancel()
		c.manifestRead.Store(ctx.Err() == nil)
	}
	if err := t.deletions.Learn(ing.catalog.Summary(t.id)); err != nil {
		return unavailable(err, time.Second)
	}

	known := max(t.deletions.State().Newest.CreatedAt, c.checkedDeletion.Load())
	if b.LastDeletion <= known || !b.HasSampleUpTo(b.LastDeletion) {
		return nil
	}
	if err := ing.LearnDeletions(ctx, t.id); err != nil {
		return unavailable(fmt.Errorf("another replica reports a series deletion: %w", err), time.Second)
	}
	c.checkedDeletion.Store(b.LastDeletion) // The deletion may have been canceled.
	return nil
}

// admit advances the cursor of the head if a deletion would otherwise hide a sample of b. If deleted
// samples prevent that, it starts to seal the TSDB and returns errDeletedSamples. The caller must hold appender.mu.
func (c *corrections) admit(ctx context.Context, b *ingesterapi.Batch, s *deletions.State) error {
	pending, until := s.Pending()
	if pending.Empty() || !b.HasSampleUpTo(until) {
		return nil
	}
	if covered, err := c.covers(ctx, b, pending); err != nil || !covered {
		return err
	}

	if !c.tenant.sealing.Load() {
		held, err := c.holdsDeletedSamples(ctx, s)
		if err != nil {
			return errkind.Wrap(errkind.Unavailable, err)
		}
		if !held {
			return errkind.Transient(c.tenant.deletions.Advance(s))
		}
		if n, limit := len(c.inst.db.Blocks()), c.tenant.ing.blockLimit; n >= limit {
			return unavailable(fmt.Errorf("%w: a write into a deleted time range needs a new block, but the tenant "+
				"has %d of %d; import the samples instead", errBlockLimit, n, limit), blockLimitRetry)
		}
		c.beginSeal()
	}
	return unavailable(errDeletedSamples, time.Second)
}

// covers reports whether the deletions cover a sample of b.
func (c *corrections) covers(ctx context.Context, b *ingesterapi.Batch, set *tombstone.Set) (bool, error) {
	index, _ := c.inst.db.Head().Index() // The index of a head cannot fail to open, and needs no Close.
	var builder labels.ScratchBuilder
	for n, s := range b.Series {
		if err := ctx.Err(); err != nil { // Regular expressions can be slow.
			return false, err
		}
		lset := s.Labels
		if s.Ref != 0 {
			if b.TSDBEpoch != c.inst.tsdbEpoch || index.Series(storage.SeriesRef(s.Ref), &builder, nil) != nil {
				continue // The client must resend the series with its labels.
			}
			lset = builder.Labels()
		}

		f, h, _ := b.Start(n)
		for _, deleted := range set.Intervals(lset) {
			if slices.ContainsFunc(b.Floats[f:s.FloatsEnd],
				func(f ingesterapi.Float) bool { return deleted.InBounds(f.T) }) ||
				slices.ContainsFunc(b.Histograms[h:s.HistogramsEnd],
					func(h ingesterapi.Histogram) bool { return deleted.InBounds(h.T) }) {
				return true, nil
			}
		}
	}
	return false, nil
}

// holdsDeletedSamples reports whether the head or an unsealed block has a chunk that a pending deletion overlaps.
func (c *corrections) holdsDeletedSamples(ctx context.Context, s *deletions.State) (bool, error) {
	unsealed := func(_ context.Context, block ulid.ULID, set storage.ChunkSeriesSet) storage.ChunkSeriesSet {
		if _, sealed := s.Sealed[block]; sealed {
			return storage.EmptyChunkSeriesSet()
		}
		return set
	}
	pending, _ := s.Pending()
	for d, matchers := range pending.Selectors() {
		q, err := c.inst.queriers.Open(c.inst.db, d.MinTime, d.MaxTime, unsealed)
		if err != nil {
			return false, err
		}
		found, err := hasChunkIn(q.Select(ctx, false, nil, slices.Clone(matchers)...),
			tombstones.Interval{Mint: d.MinTime, Maxt: d.MaxTime})
		if err = errors.Join(err, q.Close()); found || err != nil {
			return found, err
		}
	}
	return false, nil
}

func hasChunkIn(set storage.ChunkSeriesSet, times tombstones.Interval) (bool, error) {
	for set.Next() {
		it := set.At().Iterator(nil)
		for it.Next() {
			if chunk := it.At(); chunk.OverlapsClosedInterval(times.Mint, times.Maxt) {
				return true, nil
			}
		}
		if err := it.Err(); err != nil {
			return false, err
		}
	}
	return false, set.Err()
}

// beginSeal moves all samples into sealed blocks in the background, and reopens the TSDB with an empty head.
// All replicas do this at the same time, so most of the compaction runs while the TSDB still serves requests.
func (c *corrections) beginSeal() {
	t, inst := c.tenant, c.inst
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.instance != inst || t.state != tenantOpen || t.stopped {
		return
	}
	t.handles++
	t.sealing.Store(true)
	t.ing.log.Info("samples arrived in a deleted time range, compacting the head", "tenant", t.id)

	t.ing.tenants.spawn(func(ctx context.Context) {
		// closeAndSeal repeats a failed compaction.
		_, _ = inst.compactor.compact(ctx, inst.appender.flushEnd(t.ing.now()))
		t.mu.Lock()
		defer t.mu.Unlock()
		t.handles--
		t.sealing.Store(t.restart(inst, c.closeAndSeal))
		t.broadcast()
	})
}

// closeAndSeal closes the TSDB. After an error or a crash, the blocks stay unsealed, and the next correction
// starts another attempt.
func (c *corrections) closeAndSeal(ctx context.Context) error {
	t, inst := c.tenant, c.inst
	_, err := inst.compactor.compact(ctx, inst.appender.maxTime.Load())
	if err = errors.Join(err, inst.closeClean()); err != nil {
		return err
	}
	// Without an out-of-order window, the new blocks would make the TSDB reject the samples that are in transit.
	if t.ing.limits.For(t.id).OutOfOrderTimeWindow == 0 {
		if err := markOutOfOrder(t.dir, t.ing.now().Add(-blockRange/2).UnixMilli()); err != nil {
			return err
		}
	}
	if err := t.discardWAL(); err != nil {
		return err
	}
	blocks, err := recovery.BlockDirs(t.dir)
	if err != nil {
		return err
	}
	return t.deletions.Seal(slices.Collect(maps.Keys(blocks)))
}

// withoutDeleted returns the filter that applies the deletions of a query to each part of the TSDB, or nil if there
// are none. The filter reads the cursors when the query selects series, which is after the querier has opened.
func (c *corrections) withoutDeleted(pinned ingesterapi.PinnedManifest) (tsdbquery.Filter, error) {
	if pinned.Deletions == "" {
		return nil, nil
	}
	tracker := c.tenant.deletions
	all, err := tracker.Parse(pinned.Deletions)
	return func(ctx context.Context, block ulid.ULID, set storage.ChunkSeriesSet) storage.ChunkSeriesSet {
		return all.Only(tracker.State().CursorOf(block).Precedes).FilterChunks(ctx, set)
	}, err
}

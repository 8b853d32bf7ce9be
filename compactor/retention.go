package compactor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/fsutil"
)

// expirySteps is how many times per grace period the compactor saves the expiry timers of blocks. A
// block's timer starts when the block exceeds the retention period, and the block is deleted when
// the timer reaches the grace period. A restart sets the timers back to the last save, which only
// delays the deletion.
const expirySteps = 12

// expirer enforces retention for the scanner. It drops whole blocks, and maintains the grace periods of
// retention by selector, whose rewrites are jobs.
type expirer struct {
	*env

	tenants *tenantTable

	mu sync.Mutex
	// freedBytes is the total size of the blocks that were dropped early because the disk was
	// nearly full. Their objects may still exist until freedUntil.
	freedBytes int64
	freedUntil time.Time
}

// expire enforces the tenant's retention period in two steps. First it marks a block as expired if all
// of its samples are too old. After a grace period, it removes the block from the tenant's manifest. It
// returns the latest known manifest, even on error.
//
// If the bucket is on a nearly full local disk, blocks marked by an earlier call may be removed
// before the grace period ends. This does not apply to a tenant with retention rules, because one
// mistyped keep can expire all of its old blocks.
func (e *expirer) expire(ctx context.Context, t *tenantState, before *manifest.Manifest) (*manifest.Manifest, error) {
	retained, grace := int64(math.MinInt64), e.limits.For(t.id).RetentionGracePeriod
	if retention := e.limits.For(t.id).RetentionPeriod; retention > 0 {
		retained = e.now().Add(-retention).UnixMilli()
	}
	mayDropEarly := e.opts.BucketDir != "" && e.limits.For(t.id).RetentionRules == nil
	m, err := e.markExpired(ctx, t, before, retained, grace)
	if err != nil {
		return m, err
	}
	e.reportSuddenExpiries(t, m)

	var expired, early []*manifest.Block
	limit := max(1, grace.Milliseconds())
	for i := range m.Blocks {
		switch b := &m.Blocks[i]; {
		case b.ExpiredFor == 0 || b.MaxTime > retained:
		case b.ExpiredFor >= limit:
			expired = append(expired, b)
		default:
			if old, known := before.Find(b.ULID); known && old.ExpiredFor > 0 {
				early = append(early, b)
			}
		}
	}

	m, err = e.drop(ctx, m, expired, limit)
	if err != nil || len(early) == 0 || !mayDropEarly {
		return m, err
	}

	free, _, err := fsutil.Space(e.opts.BucketDir)
	if err != nil {
		return m, err
	}
	if early = e.makeRoom(m, early, e.opts.BucketMinFreeBytes-free); len(early) == 0 {
		return m, nil
	}

	e.log.Warn("bucket disk is nearly full, dropping expired blocks before the end of limits.retention_grace_period",
		"tenant", m.Tenant, "blocks", len(early), "free_bytes", free, "needed_bytes", e.opts.BucketMinFreeBytes)
	e.metrics.expiredEarly.Add(float64(len(early)))
	return e.drop(ctx, m, early, 1)
}

// markExpired marks blocks that are past the retention period in the tenant's manifest. The blocks are
// removed later, after a grace period, so each mark records how long its block has been expired.
// markExpired clears the mark of a block that is no longer expired, for example after a clock
// correction. It maintains the marks of retention by selector in the same way.
func (e *expirer) markExpired(
	ctx context.Context, t *tenantState, m *manifest.Manifest, retained int64, grace time.Duration,
) (*manifest.Manifest, error) {
	now := e.now()
	// Count at most one scan interval, so that a clock jump cannot end the grace period.
	if !t.expiryCheckedAt.IsZero() {
		t.expiryElapsed += max(0, min(now.Sub(t.expiryCheckedAt), cmp.Or(e.cfg.Interval, 24*time.Hour)))
	}
	t.expiryCheckedAt = now

	notes, due := expiry(m, retained, t.expiryElapsed, grace)
	seriesNotes, seriesDue := seriesExpiry(m, e.limits.For(t.id).RetentionRules, now, t.expiryElapsed, grace)
	notes, due = append(notes, seriesNotes...), due || seriesDue
	if len(notes) > 0 && !due {
		return m, nil
	}
	if err := e.manifests.Annotate(ctx, m.Tenant, notes...); err != nil {
		return m, fmt.Errorf(
			"failed to mark blocks as past the retention period in the tenant's manifest (block list): %w", err)
	}
	t.expiryElapsed = 0
	e.logSeriesExpiry(t.id, notes, grace)
	return e.known(m), nil
}

// expiry computes new values for Block.ExpiredFor, which records how long a block has been past
// retention. The "retained" argument is the oldest timestamp to keep, and "elapsed" is the time
// since the values were last saved.
//
// The "notes" result lists the values that have changed. The "due" result is true if the caller
// must save them now.
func expiry(
	m *manifest.Manifest, retained int64, elapsed, grace time.Duration,
) (notes []manifest.Annotation, due bool) {
	// A write is due after every 1/expirySteps of the grace period. It is also due if a block has
	// just expired, is no longer expired, or has reached the end of the grace period.
	due = elapsed >= grace/expirySteps
	limit := max(1, grace.Milliseconds())
	for i := range m.Blocks {
		b := &m.Blocks[i]
		next := b.ExpiredFor
		switch {
		case b.MaxTime > retained:
			next = 0
		case next == 0:
			next = 1
		case next < limit:
			next = min(limit, next+elapsed.Milliseconds())
		}
		if next != b.ExpiredFor {
			notes = append(notes, manifest.Annotation{ULID: b.ULID, WasExpiredFor: b.ExpiredFor, ExpiredFor: next})
			due = due || b.ExpiredFor == 0 || next == 0 || next == limit
		}
	}
	return notes, due
}

// makeRoom chooses blocks to delete when the disk that holds the bucket is nearly full. The
// candidates, in the "early" argument, are past retention but still in their grace period. makeRoom
// takes the longest-expired blocks first, until it has covered the number of bytes in the "missing"
// argument.
func (e *expirer) makeRoom(m *manifest.Manifest, early []*manifest.Block, missing int64) []*manifest.Block {
	now := e.now()
	e.mu.Lock()
	defer e.mu.Unlock()
	// Blocks of any tenant that were already removed to make room count as free space, although
	// their objects are deleted only later.
	if now.After(e.freedUntil) {
		e.freedBytes = 0
	}

	slices.SortFunc(early, func(a, b *manifest.Block) int {
		return cmp.Or(cmp.Compare(b.ExpiredFor, a.ExpiredFor), cmp.Compare(a.MaxTime, b.MaxTime))
	})
	// After a restart, the sizes of these blocks are unknown. Assume that each recently dropped
	// block of this tenant is as large as the first candidate.
	for i := range m.Removed {
		if r := &m.Removed[i]; e.freedBytes == 0 && r.Dropped &&
			now.Sub(time.UnixMilli(r.RemovedAt)) < e.opts.ObjectDeleteDelay {
			missing -= early[0].SizeBytes
		}
	}

	n := 0
	for ; n < len(early) && missing > e.freedBytes; n++ {
		e.freedBytes += early[n].SizeBytes
		e.freedUntil = now.Add(e.opts.ObjectDeleteDelay)
	}
	return early[:n]
}

// drop removes blocks that are past retention from the tenant's manifest m, and returns the latest
// known manifest. If any of the blocks has been expired for less than minExpiredFor milliseconds, none
// is removed.
func (e *expirer) drop(
	ctx context.Context, m *manifest.Manifest, expired []*manifest.Block, minExpiredFor int64,
) (*manifest.Manifest, error) {
	if len(expired) == 0 {
		return m, nil
	}
	change := manifest.Change{ExpiredFor: minExpiredFor}
	for _, b := range expired {
		change.Drop = append(change.Drop, b.ULID)
	}

	_, err := e.manifests.Swap(ctx, m.Tenant, change)
	if errors.Is(err, manifest.ErrConflict) {
		return e.known(m), nil // A block was merged or removed concurrently. The next scan tries again.
	}
	if err != nil {
		return m, fmt.Errorf("failed to drop %d expired blocks: %w", len(expired), err)
	}

	for _, b := range expired {
		e.log.Info("block expired", "tenant", m.Tenant, "block", b.ULID, "min_time", time.UnixMilli(b.MinTime).UTC(),
			"max_time", time.UnixMilli(b.MaxTime).UTC(), "retention", e.limits.For(m.Tenant).RetentionPeriod)
	}
	e.metrics.expired.Add(float64(len(expired)))
	return e.known(m), nil
}

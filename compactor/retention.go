package compactor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/fsutil"
)

// expirySteps is the number of times per grace period that the elapsed time of expired blocks is
// written to the manifest. A restart loses at most one step.
const expirySteps = 12

// expire enforces retention. It marks blocks whose samples are all older than the tenant's
// retention, and drops blocks that have been marked for the whole grace period. If the disk of the
// bucket is nearly full, it also drops blocks early, provided that an earlier scan marked them. It
// returns the latest known manifest, even on error.
func (c *Compactor) expire(ctx context.Context, t *tenantState, before *manifest.Manifest) (*manifest.Manifest, error) {
	retained, grace := int64(math.MinInt64), c.limits.RetentionGracePeriod(t.id)
	if retention := c.limits.RetentionPeriod(t.id); retention > 0 {
		retained = c.now().Add(-retention).UnixMilli()
	}
	m, err := c.markExpired(ctx, t, before, retained, grace)
	if err != nil {
		return m, err
	}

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

	m, err = c.drop(ctx, m, expired, limit)
	if err != nil || len(early) == 0 || c.cfg.BucketDir == "" {
		return m, err
	}

	free, _, err := fsutil.Space(c.cfg.BucketDir)
	if err != nil {
		return m, err
	}
	if early = c.makeRoom(m, early, c.cfg.BucketMinFreeBytes-free); len(early) == 0 {
		return m, nil
	}

	c.log.Warn("bucket disk is nearly full, dropping expired blocks before the end of limits.retention_grace_period",
		"tenant", m.Tenant, "blocks", len(early), "free_bytes", free, "needed_bytes", c.cfg.BucketMinFreeBytes)
	c.metrics.expiredEarly.Add(float64(len(early)))
	return c.drop(ctx, m, early, 1)
}

// markExpired updates the expiry marks of the blocks to match the retention. It removes no blocks.
// It clears a mark as soon as the block is within the retention again, for example after a clock
// correction.
func (c *Compactor) markExpired(
	ctx context.Context, t *tenantState, m *manifest.Manifest, retained int64, grace time.Duration,
) (*manifest.Manifest, error) {
	now := c.now()
	// Count at most one scan interval, so that a clock jump cannot end the grace period.
	if !t.expiryCheckedAt.IsZero() {
		t.expiryElapsed += max(0, min(now.Sub(t.expiryCheckedAt), cmp.Or(c.cfg.Interval, 24*time.Hour)))
	}
	t.expiryCheckedAt = now

	notes, due := expiry(m, retained, t.expiryElapsed, grace)
	if len(notes) > 0 && !due {
		return m, nil
	}
	if err := c.manifests.Annotate(ctx, m.Tenant, notes...); err != nil {
		return m, fmt.Errorf("mark expired blocks: %w", err)
	}
	t.expiryElapsed = 0
	return c.known(m), nil
}

// expiry computes the changes to the expiry marks of a manifest. Samples before retained are
// expired, and elapsed is the time since the marks were last written. due is true if the changes
// must be written now: a mark is added, is cleared or reaches the grace period, or 1/expirySteps of
// that period has elapsed.
func expiry(m *manifest.Manifest, retained int64, elapsed, grace time.Duration) (notes []manifest.Annotation, due bool) {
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

// makeRoom selects enough of the expired blocks in early to free the missing number of bytes,
// starting with the blocks that expired first. Blocks of any tenant that were already dropped early
// count as freed space until their objects are deleted. If this process has no record of such
// blocks, for example after a restart, it assumes that each recently dropped block of the tenant is
// as large as the first candidate.
func (c *Compactor) makeRoom(m *manifest.Manifest, early []*manifest.Block, missing int64) []*manifest.Block {
	now := c.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if now.After(c.freedUntil) {
		c.freedBytes = 0
	}

	slices.SortFunc(early, func(a, b *manifest.Block) int {
		return cmp.Or(cmp.Compare(b.ExpiredFor, a.ExpiredFor), cmp.Compare(a.MaxTime, b.MaxTime))
	})
	for i := range m.Removed {
		if r := &m.Removed[i]; c.freedBytes == 0 && r.Dropped && now.Sub(time.UnixMilli(r.RemovedAt)) < c.cfg.ObjectDeleteDelay {
			missing -= early[0].SizeBytes
		}
	}

	n := 0
	for ; n < len(early) && missing > c.freedBytes; n++ {
		c.freedBytes += early[n].SizeBytes
		c.freedUntil = now.Add(c.cfg.ObjectDeleteDelay)
	}
	return early[:n]
}

// drop removes expired blocks from the manifest. The update succeeds only if each block has been
// marked as expired for at least minExpiredFor milliseconds.
func (c *Compactor) drop(
	ctx context.Context, m *manifest.Manifest, expired []*manifest.Block, minExpiredFor int64,
) (*manifest.Manifest, error) {
	if len(expired) == 0 {
		return m, nil
	}
	change := manifest.Change{ExpiredFor: minExpiredFor}
	for _, b := range expired {
		change.Drop = append(change.Drop, b.ULID)
	}

	_, err := c.manifests.Swap(ctx, m.Tenant, change)
	if errors.Is(err, manifest.ErrConflict) {
		return c.known(m), nil // A block was merged or removed concurrently. The next scan tries again.
	}
	if err != nil {
		return m, fmt.Errorf("drop %d expired blocks: %w", len(expired), err)
	}

	for _, b := range expired {
		c.log.Info("block expired", "tenant", m.Tenant, "block", b.ULID, "min_time", time.UnixMilli(b.MinTime).UTC(),
			"max_time", time.UnixMilli(b.MaxTime).UTC(), "retention", c.limits.RetentionPeriod(m.Tenant))
	}
	c.metrics.expired.Add(float64(len(expired)))
	return c.known(m), nil
}

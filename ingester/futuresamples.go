package ingester

import (
	"context"
	"errors"
	"fmt"
	"math"
	"path/filepath"
	"time"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// maxClockSkew is how far in the future a sample can be if all clocks are correct. It is the
// maximum of limits.creation_grace_period, plus ten minutes of skew between two machines.
const maxClockSkew = tenant.MaxFutureTolerance + 10*time.Minute

// farFutureQuietPeriod is how long the ingester must receive no samples with timestamps far in the
// future before it assumes that the wrong clock that caused them has been corrected.
const farFutureQuietPeriod = 2 * time.Minute

// isFarFuture reports whether the timestamp t is more than maxClockSkew after now.
func isFarFuture(t int64, now time.Time) bool { return t > now.Add(maxClockSkew).UnixMilli() }

// flushEnd returns the timestamp up to which a flush writes the TSDB head to blocks. This is
// normally the timestamp of the newest sample. If that sample is slightly in the future, the flush
// ends at the current time instead, because more samples will still arrive for the time in between.
func (a *appender) flushEnd(now time.Time) int64 {
	// Samples far in the future are flushed too, because they would otherwise stay in memory for a
	// long time.
	if highest := a.maxTime.Load(); isFarFuture(highest, now) || highest < now.UnixMilli() {
		return highest
	}
	return now.UnixMilli()
}

// checkFuture returns an error if the sample timestamp t is far in the future. Such a timestamp
// indicates that the distributor's clock is wrong. The check is skipped while the ingester's own
// clock is known to be skewed.
func (p *pusher) checkFuture(t int64) error {
	if t <= p.futureLimit {
		return nil
	}

	ing := p.appender.tenant.ing
	now := ing.now()
	if !ing.opts.ClockCheck.Trusts(now) {
		p.futureLimit = math.MaxInt64
		p.appender.lastFarFuture = now
		return nil
	}
	return unavailable(fmt.Errorf("sample timestamp %s is far ahead of this ingester's clock (%s); check the "+
		"distributor's clock", time.UnixMilli(t).UTC().Format(time.RFC3339),
		now.UTC().Format(time.RFC3339)), time.Minute)
}

// blockedByFutureSamples reports whether the TSDB rejected a sample at time t as too old only
// because the head contains samples far in the future. This can happen because the TSDB measures
// age relative to its newest sample. The caller must hold appender.mu.
func (a *appender) blockedByFutureSamples(t int64, appendErr error) bool {
	if !errors.Is(appendErr, storage.ErrTooOldSample) && !errors.Is(appendErr, storage.ErrOutOfBounds) &&
		!errors.Is(appendErr, storage.ErrOutOfOrderSample) {
		return false
	}

	now, window := a.tenant.ing.now(), a.tenant.ing.limits.For(a.tenant.id).OutOfOrderTimeWindow
	return isFarFuture(max(a.maxTime.Load(), a.minValidTime), now) &&
		t >= now.Add(-max(window, blockRange/2)).UnixMilli()
}

// resetHead recovers a tenant from samples with timestamps far in the future. Such samples raise
// the maximum time of the TSDB head, so that current samples are rejected as too old. That time
// never decreases, so resetHead compacts the head into blocks and reopens the TSDB with an empty
// head. The caller must hold appender.mu.
func (t *tenantDB) resetHead(inst *tsdbInstance) {
	now := t.ing.now()
	// A reset deletes no samples, so it may run while clock skew is suspected, which can last for
	// hours after a clock correction on a single node. It is skipped only if future samples are
	// also still arriving. The local clock may then be behind, and the next such sample would cause
	// the same problem again.
	if now.Sub(inst.appender.lastFarFuture).Abs() < farFutureQuietPeriod && !t.ing.opts.ClockCheck.Trusts(now) {
		return
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.restart(inst, inst.flushAndClose) {
		t.ing.log.Warn(
			"samples with far-future timestamps cause current samples to be rejected as too old, compacting the TSDB "+
				"head to recover", "tenant", t.id, "newest", time.UnixMilli(inst.appender.maxTime.Load()).UTC())
	}
}

// flushAndClose compacts the whole head into blocks, closes the TSDB and discards the WAL. This
// recovers from a deleted WAL, and from far-future samples that make the head reject current
// samples.
//
// An error or a crash during the call loses no samples, because the WAL is discarded only after the
// blocks are written.
func (inst *tsdbInstance) flushAndClose(ctx context.Context) error {
	_, err := inst.compactor.compact(ctx, inst.appender.maxTime.Load())
	if err = errors.Join(err, inst.closeClean()); err != nil {
		return err
	}
	// Let the reopened TSDB accept in-order samples that are up to one hour old. If this or another
	// step fails, the next rejected sample triggers another attempt.
	if err := markOutOfOrder(inst.tenant.dir, inst.tenant.ing.now().Add(-blockRange/2).UnixMilli()); err != nil {
		return err
	}
	return inst.tenant.discardWAL()
}

// markOutOfOrder flags every block in dir that ends after the "from" timestamp as an out-of-order
// block. Prometheus rejects in-order samples that are older than the end of its newest unflagged
// block. Without the flag, a block with future timestamps would therefore cause current samples to
// be rejected.
func markOutOfOrder(dir string, from int64) error {
	blocks, err := recovery.BlockDirs(dir)
	if err != nil {
		return err
	}

	for id, blockDir := range blocks {
		name := filepath.Join(blockDir, block.MetaName)
		var meta tsdb.BlockMeta
		err := fsutil.ReadJSON(name, &meta)
		if err == nil && meta.MaxTime > from && !meta.Compaction.FromOutOfOrder() {
			meta.Compaction.SetOutOfOrder()
			err = fsutil.WriteJSON(name, meta)
		}
		if err != nil {
			return fmt.Errorf("failed to mark block %s, which has future timestamps, as out-of-order: %w", id, err)
		}
	}
	return nil
}

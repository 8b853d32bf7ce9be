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
	"github.com/duramendb/duramen/ingester/recovery"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/tenant"
)

// maxClockSkew is how far ahead of the clock no sample can be unless a clock was wrong: the most that limits.future_tolerance
// allows, and ten minutes between the clocks of two machines.
const maxClockSkew = tenant.MaxFutureTolerance + 10*time.Minute

// farFutureQuiet is the time without samples far ahead of the clock after which they count as stopped.
const farFutureQuiet = 2 * time.Minute

func isFarFuture(t int64, now time.Time) bool { return t > now.Add(maxClockSkew).UnixMilli() }

// flushEnd returns up to where a flush cuts. What is a little ahead of the clock stays in memory, for others of its time are
// yet to come; what is far ahead would stay there for long.
func (l *tsdbInstance) flushEnd(now time.Time) int64 {
	if highest := l.maxTime.Load(); isFarFuture(highest, now) || highest < now.UnixMilli() {
		return highest
	}
	return now.UnixMilli()
}

// checkFuture returns an error when a sample is far ahead of a clock that is trusted: whoever let it pass has a wrong one. While
// ours is in doubt, all samples are taken.
func (p *pusher) checkFuture(t int64) error {
	if t <= p.futureLimit {
		return nil
	}
	ing := p.instance.tenant.ing
	now := ing.now()
	if !ing.cfg.ClockCheck.Trusts(now) {
		p.futureLimit = math.MaxInt64
		p.instance.lastFarFuture = now
		return nil
	}
	return unavailable(fmt.Errorf("a sample of %s is far ahead of this ingester's clock, which says %s: is the distributor's right?",
		time.UnixMilli(t).UTC().Format(time.RFC3339), now.UTC().Format(time.RFC3339)), time.Minute)
}

// blockedByFutureSamples reports whether Prometheus refused a sample only because others are far ahead of the clock: it
// measures age from the newest one. The caller holds appendMu.
func (l *tsdbInstance) blockedByFutureSamples(t int64, refusal error) bool {
	if !errors.Is(refusal, storage.ErrTooOldSample) && !errors.Is(refusal, storage.ErrOutOfBounds) &&
		!errors.Is(refusal, storage.ErrOutOfOrderSample) {
		return false
	}
	now, window := l.tenant.ing.now(), l.tenant.ing.limits.OutOfOrderWindow(l.tenant.id)
	return isFarFuture(max(l.maxTime.Load(), l.minValidTime), now) && t >= now.Add(-max(window, blockRange/2)).UnixMilli()
}

// emptyHead compacts the head into blocks and reopens the tenant with an empty head, because the
// maximum time of a head never decreases. The caller holds appendMu.
//
// It deletes no sample, so it does not need a trusted clock. After a correction, a single node may
// distrust its clock for hours. There is one exception: if samples far ahead of an untrusted clock
// are still arriving, the clock may be behind, and the next such sample would block the head again.
func (t *tenantDB) emptyHead(l *tsdbInstance) {
	now := t.ing.now()
	if now.Sub(l.lastFarFuture).Abs() < farFutureQuiet && !t.ing.cfg.ClockCheck.Trusts(now) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.restart(l, l.flushAndClose) {
		t.ing.log.Warn("samples far in the future block current ones, compacting the head", "tenant", t.id,
			"newest", time.UnixMilli(l.maxTime.Load()).UTC())
	}
}

// flushAndClose cuts all that is held and closes the TSDB so that the next one begins at the clock, or an hour before, as a
// head does. After an error, or a crash at any point, the logs or the blocks have everything, and the next sample that is kept
// out leads here again.
func (l *tsdbInstance) flushAndClose(ctx context.Context) error {
	_, err := l.compactHead(ctx, l.maxTime.Load())
	if err = errors.Join(err, l.closeClean()); err != nil {
		return err
	}
	if err := markOutOfOrder(l.tenant.dir, l.tenant.ing.now().Add(-blockRange/2).UnixMilli()); err != nil {
		return err
	}
	return l.tenant.discardLogs()
}

// markOutOfOrder has Prometheus take samples in order from a time on, whatever blocks reach beyond: it begins at the end of
// the newest block that is not marked as one of late samples.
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
			return fmt.Errorf("mark block %s as ahead of the clock: %w", id, err)
		}
	}
	return nil
}

package ingester

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	// startTimestampsFile exists in a tenant's directory while the limit start_timestamps is enabled. It
	// reveals a change of the limit across a restart.
	startTimestampsFile = "start_timestamps"
	// disabledSTFile replaces startTimestampsFile after a change to false, until the head is flushed.
	disabledSTFile = "start_timestamps.disabled"
	// disableSTRetry is the delay after a failure of flushStartTimestamps. Each attempt interrupts writes and reads,
	// whereas storing start timestamps for longer does no harm.
	disableSTRetry = 10 * time.Minute
)

var errSwitchingST = errors.New("tenant's TSDB is being reopened because the limit start_timestamps has changed")

// applyStartTimestamps reopens the tenant's TSDB if the limit start_timestamps has changed, because
// Prometheus cannot change the encodings of an open TSDB. It waits briefly for the reopening, so
// that the writes of a small tenant do not fail.
func (t *tenantDB) applyStartTimestamps(ctx context.Context) {
	enabled := t.ing.limits.For(t.id).StartTimestamps
	t.mu.Lock()
	defer t.mu.Unlock()
	inst := t.instance
	if inst == nil || inst.storesST == enabled {
		return
	}

	closeOld := func(context.Context) error { return inst.closeClean() }
	if !enabled {
		if t.ing.now().Sub(time.UnixMilli(t.disableSTFailedAt.Load())).Abs() < disableSTRetry {
			return
		}
		closeOld = inst.flushStartTimestamps
	}
	if !t.restart(inst, closeOld) {
		return
	}
	t.switchingST.Store(true)
	t.ing.log.Info("limit start_timestamps changed, reopening tenant's TSDB", "tenant", t.id, "enabled", enabled)

	ctx, cancel := context.WithTimeout(ctx, truncationWait)
	defer cancel()
	_ = t.await(ctx, func() bool { return t.state != tenantReopening }) // The next acquire reports any error.
}

// flushStartTimestamps closes the TSDB so that it can be opened without start timestamps. A WAL replay would then
// drop those of acknowledged samples, but blocks keep them. After a failure, a later write repeats the attempt.
func (inst *tsdbInstance) flushStartTimestamps(ctx context.Context) (err error) {
	t := inst.tenant
	defer func() {
		if err != nil {
			t.disableSTFailedAt.Store(t.ing.now().UnixMilli())
		}
	}()
	t.trackStartTimestamps(false)
	if err := inst.flushAndClose(ctx); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(t.dir, disabledSTFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// needsStartTimestamps reports whether the TSDB must be opened with start timestamps. That is the case if the
// limit is enabled, or if the WAL may still contain samples from that time.
func (t *tenantDB) needsStartTimestamps() bool {
	return t.ing.limits.For(t.id).StartTimestamps || fsutil.Exists(filepath.Join(t.dir, startTimestampsFile)) ||
		fsutil.Exists(filepath.Join(t.dir, disabledSTFile))
}

// trackStartTimestamps records the value of the limit start_timestamps. It reports each change to false once.
func (t *tenantDB) trackStartTimestamps(enabled bool) {
	name := filepath.Join(t.dir, startTimestampsFile)
	var err error
	if enabled {
		if !fsutil.Exists(name) {
			err = fsutil.WriteFile(name, nil)
		}
	} else if err = os.Rename(name, filepath.Join(t.dir, disabledSTFile)); err == nil {
		t.ing.log.Warn("limit start_timestamps was disabled, so new samples lose their start timestamps",
			"tenant", t.id)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.ing.log.Warn("recording the limit start_timestamps failed", "tenant", t.id, "err", err)
	}
}

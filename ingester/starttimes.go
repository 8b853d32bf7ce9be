package ingester

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
)

const (
	// startTimestampsFile exists in a tenant's directory while the limit start_timestamps is enabled. It
	// reveals a change of the limit across a restart.
	startTimestampsFile = "start_timestamps"
	// disabledSTFile replaces startTimestampsFile after a change to false, until the head is flushed.
	disabledSTFile = "start_timestamps.disabled"
	// disableSTRetry is the delay after a failed flush. Each attempt interrupts writes and reads,
	// whereas storing start timestamps for longer does no harm.
	disableSTRetry = 10 * time.Minute
)

var errSwitchingST = errors.New("tenant's TSDB is being reopened because the limit start_timestamps has changed")

// startTimestampSwitch applies the changes of one tenant's limit start_timestamps to its TSDB.
type startTimestampSwitch struct {
	tenant *tenantDB
	// switching is set while the TSDB is reopened to apply the limit, until the first attempt has ended.
	switching atomic.Bool
	// disableFailedAt is when flush last failed, in milliseconds.
	disableFailedAt atomic.Int64
}

// apply reopens the tenant's TSDB if the limit start_timestamps has changed, because
// Prometheus cannot change the encodings of an open TSDB. It waits briefly for the reopening, so
// that the writes of a small tenant do not fail.
func (s *startTimestampSwitch) apply(ctx context.Context) {
	t := s.tenant
	enabled := t.ing.limits.For(t.id).StartTimestamps
	t.mu.Lock()
	defer t.mu.Unlock()
	inst := t.instance
	if inst == nil || inst.storesST == enabled {
		return
	}

	closeOld := func(context.Context) error { return inst.closeClean() }
	if !enabled {
		if t.ing.now().Sub(time.UnixMilli(s.disableFailedAt.Load())).Abs() < disableSTRetry {
			return
		}
		closeOld = func(ctx context.Context) error { return s.flush(ctx, inst) }
	}
	if !t.restart(inst, closeOld) {
		return
	}
	s.switching.Store(true)
	t.ing.log.Info("limit start_timestamps changed, reopening tenant's TSDB", "tenant", t.id, "enabled", enabled)

	ctx, cancel := context.WithTimeout(ctx, truncationWait)
	defer cancel()
	_ = t.await(ctx, func() bool { return t.state != tenantReopening }) // The next acquire reports any error.
}

// flush closes the TSDB so that it can be opened without start timestamps. A WAL replay would then
// drop those of acknowledged samples, but blocks keep them. After a failure, a later write repeats the attempt.
func (s *startTimestampSwitch) flush(ctx context.Context, inst *tsdbInstance) (err error) {
	t := s.tenant
	defer func() {
		if err != nil {
			s.disableFailedAt.Store(t.ing.now().UnixMilli())
		}
	}()
	s.track(false)
	if err := inst.flushAndClose(ctx); err != nil {
		return err
	}
	if err := os.Remove(filepath.Join(t.dir, disabledSTFile)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// isNeeded reports whether the TSDB must be opened with start timestamps. That is the case if the
// limit is enabled, or if the WAL may still contain samples from that time.
func (s *startTimestampSwitch) isNeeded() bool {
	t := s.tenant
	return t.ing.limits.For(t.id).StartTimestamps || fsutil.Exists(filepath.Join(t.dir, startTimestampsFile)) ||
		fsutil.Exists(filepath.Join(t.dir, disabledSTFile))
}

// track records the value of the limit start_timestamps. It reports each change to false once.
func (s *startTimestampSwitch) track(enabled bool) {
	t := s.tenant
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

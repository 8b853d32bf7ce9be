package ingester

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/health"
)

const (
	// startTimestampsFile exists in a tenant's directory while the limit start_timestamps is enabled. It
	// reveals a change of the limit across a restart.
	startTimestampsFile = "start_timestamps"
	// disabledSTWarning is how long CheckStartTimestamps warns after a change.
	disabledSTWarning = time.Hour
)

var (
	errSwitchingST = errors.New("tenant's TSDB is being reopened because the limit start_timestamps has changed")
	errRequiresST  = errors.New("deltas require the limit start_timestamps, which is not enabled for the tenant " +
		"on this ingester; if the error persists, check that all processes have the same overrides file")
)

// applyStartTimestamps reopens the tenant's TSDB if the limit start_timestamps has changed, because
// Prometheus cannot change the encodings of an open TSDB. It waits briefly for the reopening, so
// that the writes of a small tenant do not fail.
func (t *tenantDB) applyStartTimestamps(ctx context.Context) {
	enabled := t.ing.limits.StartTimestamps(t.id)
	t.mu.Lock()
	defer t.mu.Unlock()
	inst := t.instance
	if inst == nil || inst.storesST == enabled {
		return
	}

	closeOld := func(context.Context) error { return inst.closeClean() }
	if !enabled {
		// A WAL replay would now drop the start timestamps of acknowledged samples. Blocks keep them.
		closeOld = inst.flushAndClose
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

// trackStartTimestamps records the value of the limit start_timestamps. It reports each change to false once.
func (t *tenantDB) trackStartTimestamps(enabled bool) {
	name := filepath.Join(t.dir, startTimestampsFile)
	var err error
	if enabled {
		if !fsutil.Exists(name) {
			err = fsutil.WriteFile(name, nil)
		}
	} else if err = os.Remove(name); err == nil {
		t.disabledSTAt.Store(t.ing.now().UnixMilli())
		t.ing.log.Warn("limit start_timestamps was disabled, so rate and increase over stored deltas are wrong",
			"tenant", t.id)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.ing.log.Warn("recording the limit start_timestamps failed", "tenant", t.id, "err", err)
	}
}

// CheckStartTimestamps is the health check that warns after the limit start_timestamps was disabled for a
// tenant. It does not name the tenants, because every tenant can see the result.
func (i *Ingester) CheckStartTimestamps() error {
	// Only a write reopens the TSDB after a change, but queries are affected at once.
	for inst := range i.tenants.openInstances() {
		if inst.storesST {
			inst.tenant.trackStartTimestamps(i.limits.StartTimestamps(inst.tenant.id))
		}
	}

	affected := 0
	for _, t := range i.tenants.all() {
		recent := i.now().Sub(time.UnixMilli(t.disabledSTAt.Load())) <= disabledSTWarning
		if recent && !i.limits.StartTimestamps(t.id) {
			affected++
		}
	}
	if affected == 0 {
		return nil
	}
	return health.AsWarning(fmt.Errorf("the limit start_timestamps was disabled, so rate and increase over stored "+
		"deltas are wrong (affected tenants: %d); search the log for start_timestamps", affected))
}

package ingester

import (
	"context"
	"errors"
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

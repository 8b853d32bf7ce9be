package ingester

import (
	"errors"
	"fmt"

	"github.com/duramendb/duramen/ingester/disk/recovery"
)

// minSnapshotBytes is the size of the logs from which a head is saved at shutdown. Smaller logs are replayed faster
// than a snapshot is written, verified and loaded.
const minSnapshotBytes = 128 << 10

// snapshotBytesPerSeries is a generous estimate for the labels and the newest chunk of a series.
const snapshotBytesPerSeries = 1 << 10

// These are the values of the outcome label of duramen_ingester_head_snapshots_total.
const (
	snapshotLoaded    = "loaded"
	snapshotDiscarded = "discarded"
)

// writeSnapshot saves the head of a cleanly closed TSDB if the ingester is shutting down. It returns
// the value for inventoryRecord.Snapshot. A failure is only logged, because the WAL has all samples.
func (inst *tsdbInstance) writeSnapshot(logBytes int64) (digest string) {
	t := inst.tenant
	// An idle close can overlap the shutdown, and discards the files that a snapshot needs.
	shuttingDown := t.ing.tenants.ctx.Err() != nil && t.currentState() != tenantClosing
	// With out-of-order samples, the next open drops the head chunk files that a snapshot needs.
	useful := inst.db.Head().NumSeries() > 0 && logBytes >= t.ing.minSnapshotBytes && !inst.appender.oooPending.Load()

	var err error
	if shuttingDown && useful {
		if err = inst.checkSnapshotSpace(); err == nil {
			digest, err = recovery.WriteSnapshot(inst.db)
		}
	}
	if digest == "" {
		err = errors.Join(err, recovery.RemoveSnapshots(t.dir)) // See recovery.Close.
	}
	if err != nil {
		t.ing.log.Warn("head snapshot failed, the next start replays the WAL", "tenant", t.id, "err", err)
	}
	return digest
}

// checkSnapshotSpace returns an error if a snapshot could use the volume's minimum free space. Closing
// the other tenants and the next start need that space.
func (inst *tsdbInstance) checkSnapshotSpace() error {
	guard := inst.tenant.ing.free
	free, size, err := guard.space(guard.root)
	needed := guard.requiredFree(size) + int64(inst.db.Head().NumSeries())*snapshotBytesPerSeries
	if err == nil && free < needed {
		return fmt.Errorf("volume of %s has %d bytes free, a snapshot needs at least %d", guard.root, free, needed)
	}
	return err
}

// reportSnapshot records whether an open has used the snapshot of the last shutdown.
func (t *tenantDB) reportSnapshot(opened *recovery.Result) {
	if opened.SnapshotErr == nil {
		t.ing.metrics.snapshots.WithLabelValues(snapshotLoaded).Inc()
		return
	}
	t.ing.metrics.snapshots.WithLabelValues(snapshotDiscarded).Inc()
	t.ing.log.Info("head snapshot discarded, replayed the WAL instead", "tenant", t.id, "reason", opened.SnapshotErr)
}

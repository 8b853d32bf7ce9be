package ingester

import "github.com/duramendb/duramen/ingester/recovery"

// minSnapshotSeries is the size from which a head is saved at shutdown. A snapshot needs several
// syncs, which would delay the shutdown of an ingester with thousands of tiny tenants.
const minSnapshotSeries = 100

// These are the values of the outcome label of duramen_ingester_head_snapshots_total.
const (
	snapshotLoaded    = "loaded"
	snapshotDiscarded = "discarded"
)

// writeSnapshot saves the head of a cleanly closed TSDB if the ingester is shutting down. It returns
// the value for inventoryRecord.Snapshot. A failure is only logged, because the WAL has all samples.
func (inst *tsdbInstance) writeSnapshot() (digest string) {
	t := inst.tenant
	shuttingDown := t.ing.tenants.ctx.Err() != nil
	// With out-of-order samples, the next open drops the head chunk files that a snapshot needs.
	useful := inst.db.Head().NumSeries() >= t.ing.minSnapshotSeries && !inst.oooPending.Load()

	var err error
	if shuttingDown && useful {
		digest, err = recovery.WriteSnapshot(inst.db)
	} else {
		err = recovery.RemoveSnapshots(t.dir) // See recovery.Close.
	}
	if err != nil {
		t.ing.log.Warn("head snapshot failed, the next start replays the WAL", "tenant", t.id, "err", err)
	}
	return digest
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

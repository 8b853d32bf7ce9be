package ingester

import (
	"context"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/ingester/head/serieslimit"
	"github.com/duramendb/duramen/ingester/head/tsdbquery"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/internal/fsutil"
)

// tsdbInstance is a tenant's TSDB between one open and the following close. It is reference
// counted. Callers must obtain it from tenantDB.acquire or tenantDB.tryAcquire and release it after
// use. Its own fields do not change.
type tsdbInstance struct {
	tenant    *tenantDB
	db        *tsdb.DB
	tsdbEpoch uint64

	// A sample passes these three in order. Each has its own lock.
	appender  *appender
	compactor *headCompactor
	uploader  *uploader

	corrections corrections
	queriers    *tsdbquery.Opener
	reads       openReads
	blocks      *shipper.LocalBlocks
	report      recovery.Report
	// blocksAtOpen holds the blocks that the inventory (the list of expected files) contained when
	// the TSDB was opened. It shows which blocks were already uploaded, until the manifest has been
	// read.
	blocksAtOpen []inventoryBlock
	logID        string // see inventoryRecord.LogID
	storesST     bool   // result of startTimestampSwitch.isNeeded when the TSDB was opened

	// closing is canceled by beginClose when the TSDB must close. That aborts uploads, so that they
	// release their handles and writes can resume.
	closing    context.Context //nolint:containedctx // It has the lifetime of the instance.
	beginClose context.CancelFunc
}

// openTSDB prepares the tenant's directory, checks it for lost data, and opens the TSDB.
func (t *tenantDB) openTSDB(ctx context.Context) (*tsdbInstance, error) {
	ing, limits := t.ing, t.ing.limits.For(t.id)
	if err := ing.tenantDeletions.createDir(t); err != nil {
		return nil, fmt.Errorf("open tenant %s: %w", t.id, err)
	}
	if err := createWALDir(t.dir); err != nil {
		return nil, err
	}

	if t.blocks == nil {
		blocks, err := shipper.OpenLocalBlocks(t.dir, ing.now, ing.opts.ClockCheck, ing.cfg.LocalRetentionPeriod)
		if err != nil {
			return nil, fmt.Errorf("open the TSDB of tenant %s: %w", t.id, err)
		}
		if err := blocks.Corruption(); err != nil {
			ing.log.Warn(
				"file that tracks deleted local blocks is corrupt; queries will read older samples from the bucket "+
					"instead of this ingester",
				"tenant", t.id, "err", err)
		}
		t.blocks = blocks
	}

	if err := t.openDeletions(); err != nil {
		return nil, err
	}

	walID, err := logID(t.dir)
	if err != nil {
		return nil, fmt.Errorf("open the TSDB of tenant %s: %w", t.id, err)
	}
	recorded, err := t.inventory.check(walID)
	if err != nil {
		return nil, fmt.Errorf("failed to check the directory of tenant %s for missing files: %w", t.id, err)
	}

	unsynced := t.unsynced.Swap(false)
	if unsynced {
		// Clear the error before the open, so that a sync that fails during the open is not
		// forgotten.
		ing.wal.Forget(t.dir)
	}

	inst := &tsdbInstance{
		tenant: t, blocks: t.blocks, blocksAtOpen: recorded.Blocks, logID: walID,
		queriers: tsdbquery.NewOpener(ing.opts.Accounts, t.id),
		reads:    openReads{tenant: t}, storesST: t.startTimestamps.isNeeded(),
		appender: &appender{
			tenant: t, limitsEpoch: limits.Epoch, window: limits.OutOfOrderTimeWindow,
			limiter: serieslimit.New(t.id, ing.limits, ing.opts.Cluster, &ing.memory),
		},
	}
	options := ing.cfg.tsdbOptions(inst.appender.window, limits.MaxExemplarsPerUser, t.blocks.Deletable,
		inst.appender.limiter, inst.storesST)
	options.BlockChunkQuerierFunc = inst.queriers.OpenBlock
	inst.compactor = newHeadCompactor(t, options)
	if ing.descriptors.tenants() > largeTenants && recorded.logBytes() < largeLogBytes {
		options.StripeSize = smallStripeSize
	}
	if bytes := recorded.logBytes(); bytes >= largeLogBytes {
		ing.log.Info("replaying the WAL", "tenant", t.id, "bytes", bytes)
	}
	opened, err := recovery.Open(ctx, recovery.Options{
		Dir: t.dir, Log: ing.log.With("tenant", t.id), SyncFailed: unsynced, TSDB: options,
		Snapshot: recorded.Snapshot, DeferOutOfOrder: true,
	})
	if err != nil {
		if unsynced {
			t.unsynced.Store(true)
		}
		return nil, fmt.Errorf("open tenant %s: %w", t.id, err)
	}
	if recorded.Snapshot != "" {
		t.reportSnapshot(opened)
	}

	t.blocks.SetQuarantined(opened.Report.Quarantined)

	inst.db, inst.tsdbEpoch, inst.report = opened.DB, opened.Epoch, opened.Report
	inst.closing, inst.beginClose = context.WithCancel(context.Background())
	inst.uploader = newUploader(inst)
	inst.corrections.inst, inst.corrections.tenant = inst, t
	err = errors.Join(inst.compactor.open(inst), inst.appender.open(ctx, inst, opened))
	if err == nil {
		err = errors.Join(inst.uploader.reportLoss(), t.inventory.recordOpen(inst))
	}
	if err != nil {
		inst.appender.close()
		t.inventory.detach()
		inst.beginClose()
		return nil, errors.Join(fmt.Errorf("open tenant %s: %w", t.id, err), opened.DB.Close())
	}

	t.startTimestamps.track(inst.storesST && limits.StartTimestamps)
	ing.oldBlocks.recount(inst)
	ing.descriptors.recount(&t.descriptors, inst.appender.hasFullChunks())
	ing.descriptors.beginTurn(&t.descriptors)
	ing.metrics.openTenants.Inc()
	ing.maintenance.gc.update(0, 1)
	if inst.report.HasCorruption() {
		ing.metrics.corruptTenants.Inc()
	}
	return inst, nil
}

// close closes the TSDB without marking the shutdown as clean, so the next open checks the WAL and
// the blocks as it does after a crash.
func (inst *tsdbInstance) close() error {
	inst.tenant.inventory.detach()
	inst.beginClose()
	inst.tenant.ing.oldBlocks.set(inst, oldBlocks{})
	inst.appender.close()
	inst.queriers.Close()
	inst.tenant.ing.metrics.openTenants.Dec()
	inst.tenant.ing.maintenance.gc.update(0, -1)
	if inst.report.HasCorruption() {
		inst.tenant.ing.metrics.corruptTenants.Dec()
	}
	return recovery.Close(inst.db)
}

// closeClean closes the TSDB and records on disk that the shutdown was clean, which speeds up the
// next start. It also saves a list of the tenant's files, so that missing files can be detected
// later. Both records are skipped if a write or sync has failed.
func (inst *tsdbInstance) closeClean() error {
	record, recordErr := inst.tenant.inventory.finalRecord(inst)
	err := inst.close()
	if err == nil && inst.appender.broken == nil && !inst.tenant.unsynced.Load() {
		err = recovery.MarkClean(inst.tenant.dir)
		if recordErr == nil {
			record.Snapshot = inst.writeSnapshot(record.logBytes())
			recordErr = fsutil.WriteJSON(inst.tenant.inventory.path, record)
		}
	}

	inst.tenant.inventory.logRefreshFailure(recordErr)
	if err != nil {
		return fmt.Errorf("close the TSDB of tenant %s: %w", inst.tenant.id, err)
	}
	return nil
}

// interruptUsers cancels all uploads and reads, because the TSDB must close. The caller must not hold
// tenantDB.mu.
func (inst *tsdbInstance) interruptUsers() {
	inst.beginClose()
	inst.reads.cancel(0, "TSDB is closing")
}

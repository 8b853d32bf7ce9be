package ingester

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
)

// InventoryCounter durably counts the records of the inventory, outside of the inventory. Otherwise the
// check for lost files would pass if a tenant's record was removed together with its files.
//
// Like a record, the count may lag. If it is ahead, it causes a false report.
type InventoryCounter interface {
	InventoryRecords() int
	AddInventoryRecords(delta int) error
}

// inventory counts and refreshes the records of all tenants. Each record belongs to a tenantInventory.
type inventory struct {
	ing *Ingester

	uncountedRecords atomic.Int64 // the change that count has failed to save

	// toRefresh and refreshFailing are used only by prepareRefresh.
	toRefresh      []*tenantDB
	refreshFailing bool
}

// checkCount compares the number of records that exist at startup with the saved count.
func (v *inventory) checkCount(found int) error {
	if v.ing.opts.InventoryCounter == nil {
		return nil
	}
	expected := v.ing.opts.InventoryCounter.InventoryRecords()
	if found < expected {
		reason := fmt.Sprintf("%d of %d files in %s are missing", expected-found, expected, v.ing.opts.InventoryDir)
		if err := v.reportUnverifiedDisk(reason); err != nil {
			return err
		}
		// A tenant may have lost its directory too. A new time of first use makes queries read its uploaded blocks.
		if err := v.ing.firstUse.reset(); err != nil {
			return err
		}
	}
	v.count(found - expected)
	return nil
}

// reportUnverifiedDisk reports that the inventory cannot show whether samples were lost.
func (v *inventory) reportUnverifiedDisk(reason string) error {
	v.ing.log.Error("cannot check the ingester's files, acknowledged samples may be lost", "reason", reason)
	if v.ing.opts.ReportLoss == nil {
		return nil
	}
	return v.ing.opts.ReportLoss(reason)
}

// count only logs a failure, because a full disk must prevent neither a start nor the
// deletion of a tenant. The next call repeats the failed change, so a delta of 0 is a retry. The next start
// corrects the count, and reports a loss if it is too high.
func (v *inventory) count(delta int) {
	if v.ing.opts.InventoryCounter == nil {
		return
	}
	delta += int(v.uncountedRecords.Swap(0))
	if err := v.ing.opts.InventoryCounter.AddInventoryRecords(delta); err != nil {
		v.uncountedRecords.Add(int64(delta))
		v.ing.log.Warn("failed to update the count that is used to detect removed files", "err", err)
	}
}

// prepareRefresh starts to update the inventories of up to maxRefreshes tenants. An
// inventory lists the files that a tenant must have on disk, so that data loss can be detected. The
// caller must fsync the returned directories, and then call the returned function to save the
// inventories.
//
// Only the wal.Syncer goroutine may call this method, which is its Observe callback.
func (v *inventory) prepareRefresh() (dirs []string, write func()) {
	if len(v.toRefresh) == 0 {
		v.toRefresh = slices.DeleteFunc(v.ing.tenants.all(),
			func(t *tenantDB) bool { return t.currentState() != tenantOpen })
	}
	batch := v.toRefresh[:min(len(v.toRefresh), maxRefreshes)]
	v.toRefresh = v.toRefresh[len(batch):]

	var writes []func() error
	var errs []error
	for _, t := range batch {
		write, err := t.inventory.prepareRefresh()
		errs = append(errs, err)
		if write != nil {
			dirs, writes = append(dirs, t.dir), append(writes, write)
		}
	}

	return dirs, func() {
		for _, write := range writes {
			errs = append(errs, write())
		}
		// A full disk fails every refresh, so only the first of consecutive failures is logged.
		err := errors.Join(errs...)
		if err != nil && !v.refreshFailing {
			v.ing.log.Warn("failed to update the list of WAL segments and blocks that is used to detect lost files",
				"err", err)
		}
		v.refreshFailing = err != nil
	}
}

package ingester

import (
	"fmt"

	"github.com/duramendb/duramen/internal/fsutil"
)

// InventoryCounter durably counts the records of the inventory, outside of the inventory. Otherwise the
// check for lost files would pass if a tenant's record was removed together with its files.
//
// Like a record, the count may lag. If it is ahead, it causes a false report.
type InventoryCounter interface {
	InventoryRecords() int
	AddInventoryRecords(delta int) error
}

// checkInventoryCount compares the number of records that exist at startup with the saved count.
func (i *Ingester) checkInventoryCount(found int) error {
	if i.opts.InventoryCounter == nil {
		return nil
	}
	expected := i.opts.InventoryCounter.InventoryRecords()
	if found < expected {
		reason := fmt.Sprintf("%d of %d files in %s are missing", expected-found, expected, i.opts.InventoryDir)
		if err := i.reportUnverifiedDisk(reason); err != nil {
			return err
		}
		// A tenant may have lost its directory too. A new time of first use makes queries read its uploaded blocks.
		if err := i.firstUse.reset(); err != nil {
			return err
		}
	}
	i.countInventoryRecords(found - expected)
	return nil
}

// reportUnverifiedDisk reports that the inventory cannot show whether samples were lost.
func (i *Ingester) reportUnverifiedDisk(reason string) error {
	i.log.Error("cannot check the ingester's files, acknowledged samples may be lost", "reason", reason)
	if i.opts.ReportLoss == nil {
		return nil
	}
	return i.opts.ReportLoss(reason)
}

// countInventoryRecords only logs a failure, because a full disk must prevent neither a start nor the
// deletion of a tenant. The next call repeats the failed change, so a delta of 0 is a retry. The next start
// corrects the count, and reports a loss if it is too high.
func (i *Ingester) countInventoryRecords(delta int) {
	if i.opts.InventoryCounter == nil {
		return
	}
	delta += int(i.uncountedRecords.Swap(0))
	if err := i.opts.InventoryCounter.AddInventoryRecords(delta); err != nil {
		i.uncountedRecords.Add(int64(delta))
		i.log.Warn("failed to update the count that is used to detect removed files", "err", err)
	}
}

// removeInventoryRecord removes the record of a tenant whose TSDB is closed.
func (t *tenantDB) removeInventoryRecord() error {
	if fsutil.Exists(t.inventory.path) {
		t.ing.countInventoryRecords(-1)
	}
	return fsutil.Remove(t.inventory.path)
}

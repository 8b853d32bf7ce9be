package ingester

import (
	"fmt"

	"github.com/duramendb/duramen/internal/fsutil"
)

// InventoryCounter durably counts the records of the inventory, outside of the inventory. Otherwise the
// check for lost files would pass if a tenant's record was removed together with its files.
//
// Like a record, the count may lag, but must never be ahead.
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
	}
	return i.countInventoryRecords(found - expected)
}

// reportUnverifiedDisk reports that the inventory cannot show whether samples were lost.
func (i *Ingester) reportUnverifiedDisk(reason string) error {
	i.log.Error("cannot check the ingester's files, acknowledged samples may be lost", "reason", reason)
	if i.opts.ReportSoftLoss == nil {
		return nil
	}
	return i.opts.ReportSoftLoss()
}

func (i *Ingester) countInventoryRecords(delta int) error {
	if i.opts.InventoryCounter == nil || delta == 0 {
		return nil
	}
	return i.opts.InventoryCounter.AddInventoryRecords(delta)
}

// removeInventoryRecord removes the record of a tenant whose TSDB is closed.
func (t *tenantDB) removeInventoryRecord() error {
	if fsutil.Exists(t.inventory.path) {
		if err := t.ing.countInventoryRecords(-1); err != nil {
			return err
		}
	}
	return fsutil.Remove(t.inventory.path)
}

package ingester

import (
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// fullDiskCounter is an InventoryCounter whose updates fail while full is set.
type fullDiskCounter struct {
	full    atomic.Bool
	records atomic.Int64
}

func (c *fullDiskCounter) InventoryRecords() int { return int(c.records.Load()) }

func (c *fullDiskCounter) AddInventoryRecords(delta int) error {
	if c.full.Load() {
		return syscall.ENOSPC
	}
	c.records.Add(int64(delta))
	return nil
}

// An operator may delete a tenant to free a full disk. The next start must not report a loss.
func TestTenantDeletionOnFullDiskIsCounted(t *testing.T) {
	f, counter := newStoppedFixture(t), &fullDiskCounter{}
	f.counter = counter
	f.start()
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.restart()
	require.Equal(t, 1, counter.InventoryRecords())

	counter.full.Store(true)
	finished := requested
	finished.FinishedAt = finished.GraceUntil
	f.mark(finished, func() bool { return missing(f.tenantDir()) && !f.isRejected() })
	counter.full.Store(false)
	f.restart()
	require.Zero(t, f.lossReports.Load())
}

package compactor

import (
	"sync"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/test/faketime"
)

// deletions is a ProblemSource that reports blocks deleted by another system.
type deletions struct {
	mu    sync.Mutex
	found map[ulid.ULID]string
}

func (d *deletions) IncompleteBlocks(string) map[ulid.ULID]string { return nil }

func (d *deletions) ForeignDeletions(string) map[ulid.ULID]string {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.found
}

func (d *deletions) set(found map[ulid.ULID]string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.found = found
}

// TestForeignDeletionPausesCompaction checks that compaction pauses and reports a lag while another
// system deletes a block.
func TestForeignDeletionPausesCompaction(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.add("acme", 3, midnight(), midnight().Add(4*time.Hour))
		d := &deletions{}
		d.set(map[ulid.ULID]string{w.manifest("acme").Blocks[0].ULID: "it bears a mark"})
		w.opts.Problems = d
		w.start()
		time.Sleep(time.Hour)
		require.Empty(t, w.merger.done())
		require.Len(t, w.manifest("acme").Blocks, 6)
		require.Equal(t, plan.SkipForeignCompactor, w.status("acme").Skips[0].Reason)
		require.Positive(t, w.lag(), "the alert fires")

		d.set(nil)
		time.Sleep(time.Hour)
		require.Len(t, w.merger.done(), 2)
		require.Empty(t, w.status("acme").Skips)
	})
}

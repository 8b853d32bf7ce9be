package compactor

import (
	"context"
	"encoding/json"
	"errors"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faketime"
)

// TestInventoryFromCompactorView checks that another process can reproduce the owner's plan from
// its View and explain why a block is not compacted.
func TestInventoryFromCompactorView(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		day := time.Now().UTC().Truncate(24 * time.Hour).Add(-48 * time.Hour)
		w.add("acme", 2, day, day.Add(4*time.Hour))
		w.merger.setFault(func(context.Context, string, merge.Job) error { return errors.New("disk full") })
		require.Nil(t, w.View("acme"), "not scanned yet")
		w.start()
		time.Sleep(10 * time.Minute)
		synctest.Wait()

		text, err := json.Marshal(w.View("acme"))
		require.NoError(t, err)
		var view *View
		require.NoError(t, json.Unmarshal(text, &view))
		require.Equal(t, w.View("acme"), view)
		v := NewInventory(InventoryInput{Manifest: w.manifest("acme"), Now: time.Now(), View: view},
			math.MinInt64, math.MaxInt64)
		require.Len(t, v.Blocks, 4)
		require.Len(t, v.Jobs, 1)
		require.Equal(t, w.status("acme").Jobs, v.Jobs)
		for _, b := range v.Blocks {
			require.Equal(t, plan.DispositionPlanned, b.State)
			require.Equal(t, v.Jobs[0].ID, b.Job)
			require.Contains(t, b.Reason, "disk full")
		}
	})
}

// listedBlock returns a block that covers [from, to), in units of two hours.
func listedBlock(n byte, from, to int64) manifest.Block {
	id := ulid.ULID{15: n}
	return manifest.Block{
		ULID:      id,
		MinTime:   from * slotMillis,
		MaxTime:   to * slotMillis,
		Level:     1,
		Sources:   []ulid.ULID{id},
		Samples:   10,
		SizeBytes: 100,
		Writer:    "ingester/a",
	}
}

func slots(from, to int64) ingesterapi.TimeRange {
	return ingesterapi.TimeRange{MinTime: from * slotMillis, MaxTime: to * slotMillis}
}

func TestInventory(t *testing.T) {
	merged := listedBlock(3, 12, 24)
	merged.Writer, merged.AddedAt, merged.Level, merged.Sources = "compactor/a", 30*slotMillis, 3,
		[]ulid.ULID{{15: 1}, {15: 2}}
	m := &manifest.Manifest{
		Tenant: "acme", Version: 7, Blocks: []manifest.Block{listedBlock(9, 0, 6), merged, listedBlock(4, 24, 25)},
		Removed: []manifest.RemovedBlock{
			{ULID: ulid.ULID{15: 1}, RemovedAt: merged.AddedAt},
			{ULID: ulid.ULID{15: 7}, RemovedAt: merged.AddedAt},
			{ULID: ulid.ULID{15: 8}, RemovedAt: 5, Dropped: true},
		},
	}
	k := InventoryInput{
		Manifest:      m,
		Now:           time.UnixMilli(31 * slotMillis),
		DeletionDelay: 2 * time.Hour,
		View:          &View{Incomplete: map[ulid.ULID]string{}},
		Unshipped: []IngesterData{{Member: "a-0", Unshipped: ingesterapi.Unshipped{
			Memory: slots(30, 31),
			Blocks: []ingesterapi.LocalBlock{
				{ULID: ulid.ULID{15: 4}}, {ULID: ulid.ULID{15: 5}, TimeRange: slots(25, 30)},
			},
		}}},
	}
	v := NewInventory(k, math.MinInt64, math.MaxInt64)
	require.Equal(t, Totals{TimeRange: slots(0, 25), Blocks: 3, Samples: 30, Bytes: 300}, v.All)
	require.Len(t, v.Unshipped[0].Blocks, 1, "a block that was uploaded in the meantime is counted once")
	require.Equal(t, []ingesterapi.TimeRange{slots(6, 12)}, v.Gaps)
	require.Equal(t, []Removal{
		{
			RemovedAt:    merged.AddedAt,
			ObjectsUntil: 31 * slotMillis,
			ReplacedBy:   &merged.ULID,
			TimeRange:    slots(12, 24),
			Total:        2,
			Blocks:       []ulid.ULID{{15: 1}, {15: 7}},
		},
		{RemovedAt: 5, ObjectsUntil: 5 + slotMillis, Dropped: true, Total: 1, Blocks: []ulid.ULID{{15: 8}}},
	}, v.Removed)
	require.Empty(t, v.Lost)
	require.Empty(t, v.Warnings)
	require.True(t, v.Compared, "nothing is lost")

	v = NewInventory(k, 6*slotMillis, 24*slotMillis)
	require.Len(t, v.Blocks, 1)
	require.Equal(t, merged.ULID, v.Blocks[0].ULID)
	require.Equal(t, 3, v.All.Blocks)

	k.View.Incomplete[merged.ULID] = "index"
	v = NewInventory(k, math.MinInt64, math.MaxInt64)
	require.Equal(t, plan.Disposition{State: DispositionCorrupt, Reason: "objects of the block are missing: index"},
		v.Blocks[1].Disposition)
	require.Equal(t, []string{"corrupt blocks in the bucket: 1"}, v.Warnings)

	k.View = nil
	k.Unshipped[0].Corrupt = []ingesterapi.LocalBlock{{ULID: ulid.ULID{15: 6}, Reason: "bad index"}}
	v = NewInventory(k, 0, 1)
	require.Equal(t, []string{
		"block 00000000000000000000000006 could not be read on the disk of a-0 and is not in the bucket: bad index",
	}, v.Warnings)
	require.False(t, v.Compared, "the bucket has not been checked yet")
}

// TestInventoryIsBounded checks that an inventory lists only the newest blocks and sums up the
// omitted ones.
func TestInventoryIsBounded(t *testing.T) {
	m := &manifest.Manifest{Tenant: "acme", Version: 1}
	for i := range int64(maxListed + 3) {
		b := listedBlock(0, i, i+1)
		b.ULID = newULID(i)
		m.Blocks = append(m.Blocks, b)
	}
	v := NewInventory(InventoryInput{Manifest: m, Now: time.Now()}, math.MinInt64, math.MaxInt64)
	require.Len(t, v.Blocks, maxListed)
	require.Equal(t, &Totals{TimeRange: slots(0, 3), Blocks: 3, Samples: 30, Bytes: 300}, v.Omitted)
	require.LessOrEqual(t, len(v.Jobs), maxJobs)
	require.Greater(t, v.JobsTotal, maxJobs)
}

func TestGapsBeforeUnixEpoch(t *testing.T) {
	const hour = 3_600_000
	m := &manifest.Manifest{Blocks: []manifest.Block{
		{MinTime: -5 * hour, MaxTime: -4 * hour},
		{MinTime: -3 * hour, MaxTime: -hour},
		{MinTime: hour, MaxTime: 2 * hour},
	}}
	want := []ingesterapi.TimeRange{{MinTime: -4 * hour, MaxTime: -3 * hour}, {MinTime: -hour, MaxTime: hour}}
	require.Equal(t, want, gaps(m, nil))
}

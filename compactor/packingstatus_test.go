package compactor

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

// backlogFixture has one plain block per day. All blocks are old enough to be packed.
type backlogFixture struct {
	*fixture
}

func newBacklogFixture(t *testing.T, days int) *backlogFixture {
	w := &backlogFixture{fixture: newFixture(t, bucket.NewInMemory())}
	w.limits.packAfter.Store(int64(24 * time.Hour))
	w.runner.merge = func(ctx context.Context, id string, job merge.Job, p *merge.Progress) (*merge.Result, error) {
		res, err := w.merger.Merge(ctx, id, job, p)
		if err == nil && job.Format == manifest.FormatPacked {
			res.Block.Packed = true
			res.Block.SizeBytes, res.Block.UnpackedBytes = 2000, 10_000
		}
		return res, err
	}

	const day = 12 * slotMillis
	for i := range int64(days) {
		mint := (time.Now().UnixMilli()/day - 3 - i) * day
		b := manifest.Block{
			ULID: newULID(mint + day), MinTime: mint, MaxTime: mint + day, Level: 3, Series: 10, Samples: 1000,
			Chunks: 10, SizeBytes: 10_000, Writer: w.opts.Writer, Sources: []ulid.ULID{newULID(mint)},
		}
		_, err := w.owner.Add(t.Context(), "acme", b)
		require.NoError(t, err)
	}
	return w
}

// advance moves the fake clock, and waits until the compactor is idle.
func (w *backlogFixture) advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// total returns the sum of all series of the gauge duramen_compactor_NAME.
func (w *backlogFixture) total(name string) (sum int) {
	families, err := w.reg.Gather()
	require.NoError(w.t, err)
	for _, f := range families {
		if f.GetName() == "duramen_compactor_"+name {
			for _, m := range f.GetMetric() {
				sum += int(math.Ceil(m.GetGauge().GetValue()))
			}
			return sum
		}
	}
	require.Fail(w.t, "unknown gauge", name)
	return 0
}

func (w *backlogFixture) requireNoAlert() {
	for _, name := range []string{
		"oldest_uncompacted_range_age_seconds", "stuck_tenants", "failing_tenants", "skipped_blocks",
		"retention_due_blocks", "failing_rollups",
	} {
		require.Zero(w.t, w.total(name), name)
	}
	require.NoError(w.t, w.CheckRepairs())
}

func TestPackingBacklogIsCountedAndRaisesNoAlert(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		const days = 200
		w := newBacklogFixture(t, days)
		w.merger.setFault(func(ctx context.Context, _ string, _ merge.Job) error {
			select {
			case <-time.After(10 * time.Minute):
			case <-ctx.Done():
			}
			return ctx.Err()
		})
		w.start()

		w.advance(16 * time.Hour) // DuramenCompactionBehind tolerates a lag of 12 hours.
		w.requireNoAlert()
		require.Positive(t, w.total("packed_blocks"))
		require.Positive(t, w.total("pack_due_blocks"))
		require.Equal(t, days, w.total("packed_blocks")+w.total("pack_due_blocks"))

		w.advance(24 * time.Hour)
		packed := manifest.Packing{Blocks: days, Bytes: days * 2000, UnpackedBytes: days * 10_000}
		require.Equal(t, plan.PackingStatus{Packing: packed}, w.status("acme").Packing)

		w.limits.unpack.Store(true)
		w.advance(16 * time.Hour)
		w.requireNoAlert()
		require.Positive(t, w.total("unpack_due_blocks"))
		require.Equal(t, w.total("packed_blocks"), w.total("unpack_due_blocks"))
		require.Zero(t, w.total("pack_due_blocks"))
	})
}

// DuramenCompactionFailing depends on the gauge of stuck tenants.
func TestFailingFormatJobMarksTenantAsStuck(t *testing.T) {
	faults := map[string]error{
		"bug":       errors.New("bug"),
		"full disk": errkind.New(errkind.Unavailable, "full disk"),
	}
	for name, fault := range faults {
		for _, direction := range []string{"pack", "unpack"} {
			t.Run(name+"/"+direction, func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					w := newBacklogFixture(t, 2)
					// Workers run jobs as soon as the compactor starts, so the fault must be set before.
					w.merger.setFault(func(_ context.Context, _ string, job merge.Job) error {
						if direction == "unpack" && job.Format == manifest.FormatPacked {
							return nil
						}
						return fault
					})
					w.start()
					if direction == "unpack" {
						w.advance(6 * time.Hour)
					}
					w.limits.unpack.Store(direction == "unpack")
					for range 6 {
						w.advance(3 * time.Hour)
						require.Equal(t, 1, w.total("stuck_tenants"))
						require.Equal(t, 2, w.total(direction+"_due_blocks"))
						require.Zero(t, w.total("oldest_uncompacted_range_age_seconds"))
					}
				})
			})
		}
	}
}

func TestOneFailureOfPackingDoesNotMarkTenantAsStuck(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newBacklogFixture(t, 2)
		var attempts atomic.Int64
		w.merger.setFault(func(ctx context.Context, _ string, _ merge.Job) error {
			if attempts.Add(1) == 1 {
				return errkind.New(errkind.Unavailable, "timeout")
			}
			return simulateWork(ctx, 24*time.Hour)
		})
		w.start()
		w.advance(3 * time.Hour)
		require.Greater(t, attempts.Load(), int64(1))
		require.Zero(t, w.total("stuck_tenants"))
	})
}

func TestInventoryShowsPackedBlocks(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newBacklogFixture(t, 2)
		w.start()
		inventory := func() *Inventory {
			in := InventoryInput{Manifest: w.manifest("acme"), Now: time.Now(), View: w.View("acme")}
			return NewInventory(in, math.MinInt64, math.MaxInt64)
		}

		w.advance(time.Hour)
		require.True(t, inventory().Blocks[0].Packed)
		require.EqualValues(t, 10_000, inventory().Blocks[0].UnpackedBytes)
	})
}

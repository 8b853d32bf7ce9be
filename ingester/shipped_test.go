package ingester

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/wal"
	"github.com/duramendb/duramen/ingester/shipper"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// TestShippedUpTo follows samples from the head to the bucket. ShippedUpTo must never be later than
// a sample that is not in the bucket.
func TestShippedUpTo(t *testing.T) {
	f := newFixture(t)
	t0, minute := ms(testStart), int64(60_000)
	require.Equal(t, t0, f.ShippedUpTo(), "the ingester has no samples")

	f.clock.advance(time.Hour)
	now := ms(f.clock.now())
	f.push(new(batch).floats(named("m"), 1, t0+10*minute, t0+50*minute))
	require.Equal(t, t0+10*minute, f.ShippedUpTo(), "the oldest sample in the head")
	f.push(new(batch).floats(named("late"), 1, t0+5*minute))
	require.Equal(t, t0+5*minute, f.ShippedUpTo(), "an older sample of a new series must lower the result")
	f.push(new(batch).floats(named("m"), 1, t0-20*minute))
	require.Equal(t, t0-20*minute, f.ShippedUpTo(), "an out-of-order sample must lower the result")

	f.catalog.fail(errors.New("bucket unavailable"))
	_, err := f.Flush(t.Context(), "a", true)
	require.Error(t, err)
	shipped := f.ShippedUpTo() // An out-of-order block starts at the beginning of its block range.
	require.LessOrEqual(t, shipped, t0-20*minute, "in blocks, but not in the bucket")
	require.GreaterOrEqual(t, shipped, t0-120*minute)
	tenants, pushes := f.Unshipped()
	require.Equal(t, []string{"a"}, tenants)
	require.Zero(t, pushes)

	f.catalog.fail(nil)
	require.NoError(t, f.FlushAll(t.Context()))
	require.Equal(t, now, f.ShippedUpTo(), "all samples are in the bucket")
	tenants, _ = f.Unshipped()
	require.Empty(t, tenants)
	require.Equal(t, t0+50*minute+1, f.uploadFloor())

	f.push(new(batch).floats(named("m"), 1, now+minute))
	require.LessOrEqual(t, f.ShippedUpTo(), now)
	require.Greater(t, f.ShippedUpTo(), t0+50*minute, "uploaded samples must stay shipped")
	require.NoError(t, f.FlushAll(t.Context()))
	tenants, _ = f.Unshipped()
	require.Equal(t, []string{"a"}, tenants, "the future sample is still in the head")
	f.clock.advance(2 * time.Minute)
	require.NoError(t, f.FlushAll(t.Context()))
	tenants, _ = f.Unshipped()
	require.Empty(t, tenants)
}

// TestUploadFloorIgnoresEndOfOutOfOrderBlock checks that a leaving ingester does not wait for the
// end of an out-of-order block. Such a block ends with its block range, which may be hours after
// its samples.
func TestUploadFloorIgnoresEndOfOutOfOrderBlock(t *testing.T) {
	f := newFixture(t)
	// At least one of the two times is not at the end of a block range.
	for _, passed := range []time.Duration{30 * time.Minute, time.Hour} {
		f.clock.advance(passed)
		now := ms(f.clock.now())
		f.push(new(batch).floats(named("m"), 1, now))
		f.push(new(batch).floats(named("m"), 1, now-60_000))
		require.NoError(t, f.FlushAll(t.Context()))
		require.Equal(t, now+1, f.uploadFloor())
	}
}

// TestShippedUpToOverRestarts checks that data from an earlier run counts as unshipped until the
// manifest lists it, and that an idle tenant need not be opened.
func TestShippedUpToOverRestarts(t *testing.T) {
	f := newFixture(t)
	f.clock.advance(time.Hour)
	f.push(new(batch).floats(named("m"), 1, ms(testStart)))
	f.restart()
	require.Equal(t, ms(testStart), f.ShippedUpTo(), "the sample was replayed from the WAL")
	require.NoError(t, f.FlushAll(t.Context()))
	dir := f.tenants.all()[0].dir
	require.False(t, isIdle(dir), "only the manifest shows that the blocks are uploaded")
	f.restart()
	require.LessOrEqual(t, f.ShippedUpTo(), ms(testStart)+1)
	require.NoError(t, f.FlushAll(t.Context()))
	require.Equal(t, ms(f.clock.now()), f.ShippedUpTo(), "the manifest lists the block")

	f.clock.advance(2 * time.Hour)
	require.Eventually(t, func() bool { // The shipper may hold a handle briefly.
		f.housekeep(t.Context())
		return f.tenants.all()[0].currentState() == tenantClosed
	}, 20*time.Second, time.Millisecond)
	require.Equal(t, ms(f.clock.now()), f.ShippedUpTo())
	require.True(t, isIdle(dir))
	f.restart()
	require.Equal(t, ms(f.clock.now()), f.ShippedUpTo())
	require.Equal(t, tenantClosed, f.tenants.all()[0].currentState(), "ShippedUpTo must not open the tenant")
}

// TestShippedUpToIsZeroIfTenantCannotBeOpened checks that the samples of an unreadable tenant count
// as unshipped.
func TestShippedUpToIsZeroIfTenantCannotBeOpened(t *testing.T) {
	f := newStoppedFixture(t)
	// A directory in place of the file makes the open fail.
	require.NoError(t, os.MkdirAll(filepath.Join(f.dir, "a", shipper.StateFileName), 0o777))
	require.NoError(t, os.MkdirAll(filepath.Join(f.dir, "a", wal.DirName), 0o777))
	f.start()
	require.Zero(t, f.ShippedUpTo())
}

// TestShippedUpToAfterAFailedWrite checks that a tenant counts as unshipped while it is being
// reopened. Its WAL may hold samples that were acknowledged after the last check.
func TestShippedUpToAfterAFailedWrite(t *testing.T) {
	f := newFixture(t)
	require.Equal(t, ms(testStart), f.ShippedUpTo())
	f.push(new(batch).floats(named("m"), 1, ms(testStart)-1))
	tenant := f.tenants.get("a")
	inst := tenant.tryAcquire() // The reopen waits for this handle.
	tenant.fail(inst, errors.New("disk write error"))
	shipped := f.ShippedUpTo()
	tenants, pushes := f.Unshipped()
	inst.release()
	require.Zero(t, shipped)
	require.Equal(t, []string{"a"}, tenants, "the ingester must not leave the ring now")
	require.Zero(t, pushes)
	require.Eventually(t, func() bool { return tenant.currentState() == tenantOpen }, time.Minute, time.Millisecond)
	require.Equal(t, ms(testStart)-1, f.ShippedUpTo())
}

// TestReadOnly checks that a draining ingester rejects pushes with a retryable error, serves
// queries, and can become writable again.
func TestReadOnly(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("m"), 1, ms(testStart)))
	f.SetReadOnly(true)
	b := new(batch).floats(named("m"), 2, ms(testStart)+1)
	err := f.Push(context.Background(), "a", &b.Batch, &ingesterapi.PushResult{})
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorContains(t, err, "read-only")
	_, pushes := f.Unshipped()
	require.Zero(t, pushes)
	require.Len(t, f.read()[named("m").String()], 1)
	require.NoError(t, f.FlushAll(t.Context()), "a read-only ingester must still flush and upload")
	f.SetReadOnly(false)
	f.push(new(batch).floats(named("m"), 2, ms(testStart)+1))
}

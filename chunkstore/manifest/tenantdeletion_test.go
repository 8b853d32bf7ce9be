package manifest

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

func TestTenantDeletion(t *testing.T) {
	o, clock := ownerWith(t, testBlock(1), testBlock(2))
	ctx := t.Context()
	require.ErrorIs(t, o.DropAllBlocks(ctx, "acme"), ErrConflict, "no deletion was requested")
	require.ErrorIs(t, o.FinishTenantDeletion(ctx, "acme"), ErrConflict)
	require.NoError(t, o.UndeleteTenant(ctx, "acme"), "undeleting a tenant that is not marked must succeed")

	o.clockCheck = func(time.Time) error { return errors.New("it is not 1970") }
	_, err := o.MarkTenantDeleted(ctx, "acme", time.Hour)
	require.Equal(t, errkind.Unavailable, errkind.Of(err), "clock skew could cut the grace period short")
	o.clockCheck = nil
	require.Nil(t, current(t, o).TenantDeletion)

	first, err := o.MarkTenantDeleted(ctx, "acme", time.Hour)
	require.NoError(t, err)
	require.Equal(t, TenantDeletion{RequestedAt: clock.t.UnixMilli(), GraceUntil: clock.t.Add(time.Hour).UnixMilli()},
		first)
	require.True(t, current(t, o).Deleting())
	version := current(t, o).Version
	clock.t = clock.t.Add(time.Minute)
	again, err := o.MarkTenantDeleted(ctx, "acme", time.Hour)
	require.NoError(t, err)
	require.Equal(t, first, again, "a second request must not extend the grace period")
	require.Equal(t, version, current(t, o).Version)
	require.ErrorIs(t, o.DropAllBlocks(ctx, "acme"), ErrConflict, "the grace period has not ended")

	_, err = o.Add(ctx, "acme", testBlock(3))
	require.NoError(t, err, "ingesters can still upload blocks")
	require.NoError(t, o.UndeleteTenant(ctx, "acme"))
	require.Nil(t, current(t, o).TenantDeletion)
	require.Len(t, current(t, o).Blocks, 3, "undeleting must preserve all blocks")

	_, err = o.MarkTenantDeleted(ctx, "acme", time.Hour)
	require.NoError(t, err)
	clock.t = clock.t.Add(time.Hour)
	require.ErrorIs(t, o.FinishTenantDeletion(ctx, "acme"), ErrConflict, "blocks are listed")
	require.NoError(t, o.DropAllBlocks(ctx, "acme"))
	m := current(t, o)
	require.Empty(t, m.Blocks)
	require.Equal(t, 3, m.TenantDeletion.Blocks)
	require.Positive(t, m.TenantDeletion.Bytes)
	require.ErrorIs(t, o.UndeleteTenant(ctx, "acme"), ErrConflict, "the blocks are already dropped")
	added, err := o.Add(ctx, "acme", testBlock(3))
	require.NoError(t, err)
	require.True(t, added.Covered)
	require.NoError(t, o.FinishTenantDeletion(ctx, "acme"))
	require.NoError(t, o.FinishTenantDeletion(ctx, "acme"))
	require.NoError(t, o.DropAllBlocks(ctx, "acme"))
	require.ErrorIs(t, o.UndeleteTenant(ctx, "acme"), ErrConflict)
	m = current(t, o)
	require.False(t, m.Deleting())
	require.Equal(t, clock.t.UnixMilli(), m.TenantDeletion.FinishedAt)
	require.Nil(t, m.Removed)
}

// TestTenantIDCanBeReusedAfterDeletion checks that data of the deleted tenant does not return
// through a late Add or an Owner with an outdated manifest. The new tenant can add blocks and can
// be deleted again.
func TestTenantIDCanBeReusedAfterDeletion(t *testing.T) {
	clock := &testClock{time.UnixMilli(1_700_000_000_000)}
	bkt := bucket.NewInMemoryWithClock(clock.now)
	o, stale := newTestOwner(bkt, clock.now), newTestOwner(bkt, clock.now)
	ctx := t.Context()
	old, late := testBlock(1), testBlock(2)
	_, err := stale.Add(ctx, "acme", old)
	require.NoError(t, err)
	_, err = o.MarkTenantDeleted(ctx, "acme", time.Minute)
	require.NoError(t, err)
	clock.t = clock.t.Add(time.Minute)
	require.NoError(t, o.DropAllBlocks(ctx, "acme"))
	require.NoError(t, o.FinishTenantDeletion(ctx, "acme"))
	last := current(t, o).Version
	for v := uint64(1); v < last; v++ {
		require.NoError(t, bkt.Delete(ctx, Key("acme", v))) // Simulate a purge.
	}

	require.EqualValues(t, 1, stale.Known("acme").Version, "the stale Owner must still cache a deleted version")
	added, err := stale.Add(ctx, "acme", late)
	require.NoError(t, err)
	require.True(t, added.Covered, "the block belongs to the deleted tenant")
	require.Equal(t, []uint64{last}, listedVersions(t, bkt), "the version written by the stale Owner must be deleted")
	require.Empty(t, stale.Known("acme").Blocks)

	young := testBlock(3)
	require.NoError(t, young.ULID.SetTime(uint64(clock.t.Add(time.Hour).UnixMilli())))
	young.Sources = nil
	added, err = stale.Add(ctx, "acme", young)
	require.NoError(t, err)
	require.False(t, added.Covered)
	require.Equal(t, last+1, added.Version, "version numbers must continue")
	ahead := testBlock(4) // The ULID comes from a clock that is behind.
	ahead.MaxTime = clock.t.Add(time.Hour).UnixMilli()
	added, err = stale.Add(ctx, "acme", ahead)
	require.NoError(t, err)
	require.False(t, added.Covered, "the block has samples from after the deletion")

	again, err := o.MarkTenantDeleted(ctx, "acme", time.Minute)
	require.NoError(t, err)
	require.Equal(t, clock.t.UnixMilli(), again.RequestedAt)
	require.Zero(t, again.FinishedAt)
}

package manifest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/test/countbucket"
)

func TestPollInterval(t *testing.T) {
	const busy, idle = 10 * time.Minute, 24 * time.Hour
	for since, want := range map[time.Duration]time.Duration{
		0: busy, time.Hour: busy, 2 * time.Hour: busy, 12 * time.Hour: time.Hour, 24 * time.Hour: 2 * time.Hour,
		1000 * time.Hour: idle, -time.Hour: busy,
	} {
		require.Equal(t, want, PollInterval(since, busy, idle), since)
	}
}

// TestPollBacksOffForIdleTenant checks that polls of an idle tenant become less frequent, that
// changes by other processes are still found, and that local changes are visible immediately.
func TestPollBacksOffForIdleTenant(t *testing.T) {
	now := time.UnixMilli(1_700_000_000_000)
	clock := func() time.Time { return now }
	bkt := countbucket.New(bucket.NewInMemoryWithClock(clock))
	o, other := newTestOwner(bkt, clock), newTestOwner(bkt, clock)
	ctx := t.Context()
	_, err := other.Add(ctx, "acme", testBlock(1))
	require.NoError(t, err)

	// pollFor calls Poll every five minutes for the given hours and returns the number of bucket
	// operations.
	pollFor := func(hours int) int {
		bkt.Reset()
		for range hours * 12 {
			now = now.Add(5 * time.Minute)
			_, err := o.Poll(ctx, "acme")
			require.NoError(t, err)
		}
		return len(bkt.Ops())
	}
	first := pollFor(2)
	require.InDelta(t, 12, first, 3, "an active tenant is polled every ten minutes")
	pollFor(22)
	require.LessOrEqual(t, pollFor(24), 14, "after an idle day, one request is sent every two hours")
	require.LessOrEqual(t, pollFor(24), 12)

	_, err = other.Add(ctx, "acme", testBlock(2))
	require.NoError(t, err)
	seen := 0
	for m := (&Manifest{}); m.Version < 2; seen++ {
		now = now.Add(5 * time.Minute)
		m, err = o.Poll(ctx, "acme")
		require.NoError(t, err)
	}
	require.LessOrEqual(t, seen, 25, "the change must be found within two hours")
	require.GreaterOrEqual(t, pollFor(1), 6, "a change restores the ten-minute interval")

	pollFor(48)
	_, err = o.Add(ctx, "acme", testBlock(3))
	require.NoError(t, err)
	bkt.Reset()
	m, err := o.Poll(ctx, "acme")
	require.NoError(t, err)
	require.EqualValues(t, 3, m.Version)
	require.Empty(t, bkt.Ops())
	require.GreaterOrEqual(t, pollFor(1), 6)
}

// TestRefreshRereadsOnlyChangedObject checks that a listing confirms the cached version without a
// read, unless the object was rewritten under the same number.
func TestRefreshRereadsOnlyChangedObject(t *testing.T) {
	now := time.UnixMilli(1_700_000_000_000)
	clock := func() time.Time { return now }
	inner := bucket.NewInMemoryWithClock(clock)
	bkt := countbucket.New(inner)
	o := newTestOwner(bkt, clock)
	_, err := newTestOwner(inner, clock).Add(t.Context(), "acme", testBlock(1))
	require.NoError(t, err)
	_, err = o.Current(t.Context(), "acme")
	require.NoError(t, err)
	refresh := func() *Manifest {
		now = now.Add(2 * time.Hour)
		bkt.Reset()
		m, err := o.Refresh(t.Context(), "acme")
		require.NoError(t, err)
		return m
	}
	refresh()
	require.Len(t, bkt.Ops(), 1, "only a listing is expected")

	// Simulate a restore of the directory from a backup with a different history.
	require.NoError(t, inner.Delete(t.Context(), Key("acme", 1)))
	_, err = newTestOwner(inner, clock).Add(t.Context(), "acme", testBlock(2))
	require.NoError(t, err)
	require.Equal(t, testBlock(2).ULID, refresh().Blocks[0].ULID)
}

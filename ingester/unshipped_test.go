package ingester

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// TestTenantUnshipped follows samples from the head into a local block, and then into the bucket.
func TestTenantUnshipped(t *testing.T) {
	f := newFixture(t)
	t0, minute := ms(testStart), int64(60_000)
	unshipped := func() ingesterapi.Unshipped {
		u, err := f.TenantUnshipped("a")
		require.NoError(t, err)
		return u
	}
	require.Zero(t, unshipped().Memory, "the tenant is unknown")

	f.clock.advance(time.Hour)
	f.push(new(batch).floats(named("m"), 1, t0+10*minute, t0+50*minute))
	u := unshipped()
	require.Equal(t, ingesterapi.TimeRange{MinTime: t0 + 10*minute, MaxTime: t0 + 50*minute + 1}, u.Memory)
	require.EqualValues(t, 1, u.Series)
	require.Empty(t, u.Blocks)

	f.catalog.fail(errors.New("bucket unavailable"))
	_, err := f.Flush(t.Context(), "a", true)
	require.Error(t, err)
	u = unshipped()
	require.Zero(t, u.Memory)
	require.Len(t, u.Blocks, 1)
	require.EqualValues(t, 2, u.Blocks[0].Samples)
	require.Positive(t, u.Blocks[0].Bytes)

	f.catalog.fail(nil)
	require.NoError(t, f.FlushAll(t.Context()))
	u = unshipped()
	require.Zero(t, u.Memory)
	require.Empty(t, u.Blocks)

	f.restart()
	f.push(new(batch)) // This opens the tenant.
	u = unshipped()
	require.Zero(t, u.Memory, "a restart must not make samples unshipped again: %+v", u)

	f.tenants.setUnavailable(errStopping)
	_, err = f.TenantUnshipped("a")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

package memaccount

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

func newAccounts(stateBytes, limit int64) *Accounts {
	return New(Config{StateBytes: stateBytes, DefaultLimit: limit}, slog.New(slog.DiscardHandler), nil)
}

// fill charges as much as the account accepts, and returns that size.
func fill(t *testing.T, a *Accounts, tenantID string, use Use) int64 {
	t.Helper()
	c := a.NewCharge(tenantID, use)
	require.NoError(t, c.Grow(a.Available(tenantID, use)))
	require.ErrorIs(t, c.Grow(1), ErrExhausted)
	return c.Bytes()
}

func TestAllUsesShareOneLimit(t *testing.T) {
	a := newAccounts(1<<30, 1000)
	require.EqualValues(t, 500, fill(t, a, "a", Metadata))
	require.EqualValues(t, 250, fill(t, a, "a", Alerts), "a writer must leave room for alerts")
	require.EqualValues(t, 125, fill(t, a, "a", HAPairs), "alerts must not block the writes of a pair")
	require.EqualValues(t, 125, fill(t, a, "a", Requests), "state must leave room for requests")
	require.Zero(t, fill(t, a, "a", Queries))
	require.EqualValues(t, 250, fill(t, a, "b", QueryBuffers))
}

func TestStateBudgetHasRoomForAnotherTenant(t *testing.T) {
	const budget = 1 << 30
	a, total := newAccounts(budget, 1<<40), int64(0)
	for i := range 8 {
		held := fill(t, a, fmt.Sprint(i), Rules)
		require.Positive(t, held)
		total += held
	}
	require.Less(t, total, int64(budget+budget/4*3))
}

func TestOneTenantDoesNotReduceTheShareOfAnother(t *testing.T) {
	for hostile := range useCount {
		for use := range useCount {
			a := newAccounts(1<<30, 1<<40)
			before := a.Available("other", use)
			fill(t, a, "hostile", hostile)
			require.Equal(t, before, a.Available("other", use), "%s after %s", use, hostile)
		}
	}
}

func TestRejectionIsRetryableAndReported(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		a := newAccounts(100, 1000)
		require.NoError(t, a.Check())
		c := a.NewCharge("secret", Alerts)
		err := c.Grow(200)
		require.True(t, errkind.Of(err).Retry())
		require.ErrorContains(t, err, "memory.tenant_state_bytes")
		require.ErrorContains(t, c.Grow(2000), "max_memory_bytes")
		require.ErrorContains(t, a.Check(), "alerts")
		require.NotContains(t, a.Check().Error(), "secret")

		c.Force(5000)
		require.NoError(t, c.Resize(4000), "an overdrawn charge may shrink")
		time.Sleep(warningPeriod)
		require.NoError(t, a.Check())
	})
}

func TestReleasedChargesLeaveNothing(t *testing.T) {
	a := newAccounts(3000, 2000)
	var wg sync.WaitGroup
	for i := range 3 * useCount {
		wg.Go(func() {
			c, random := a.NewCharge(fmt.Sprint(int(i/useCount)), i%useCount), rand.New(rand.NewPCG(1, uint64(i)))
			defer c.Release()
			for range 1000 {
				_ = c.Resize(random.Int64N(1000))
			}
		})
	}
	wg.Wait()
	require.Empty(t, a.Tenants())
	require.Zero(t, a.all)
}

func TestQueriesCannotDisplaceAlerts(t *testing.T) {
	for _, use := range []Use{Alerts, Templates, Alertmanager, Notifications} {
		a := newAccounts(1<<30, 1000)
		require.EqualValues(t, 1000, fill(t, a, "a", Queries))
		require.EqualValues(t, 250, fill(t, a, "a", use))
		require.Zero(t, fill(t, a, "a", Queries))
	}
}

package collision

import (
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/test/faketime"
)

// alternate writes two streams to each of n series, and returns the reported series.
func alternate(h *tenantHistory, n int) (reported []int) {
	for request := range uint64(minSwitches + 1) {
		hashes := rand.NewPCG(1, uint64(n))
		for i := range n {
			if alternates, _ := h.record(hashes.Uint64(), Point{Stream: request % 2}); alternates {
				reported = append(reported, i)
			}
		}
	}
	return reported
}

func TestLargeTenantDoesNotHideMergedStreamsOfOthers(t *testing.T) {
	h := NewHistory(nil)
	require.InDelta(t, maxHistorySeries*3/4, len(alternate(h.of("large"), maxHistorySeries*3/2)), 5000)
	require.Len(t, alternate(h.of("small"), 100), 100)
}

func TestHistoryIsChargedAndExpires(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		accounts := memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 1 << 20},
			slog.New(slog.DiscardHandler), nil)
		h := NewHistory(accounts)
		old := h.of("a")
		first := alternate(old, 20_000)
		require.NotEmpty(t, first)
		require.GreaterOrEqual(t, accounts.Usage("a")["audits"], int64(len(first))*historyEntryBytes)
		require.NoError(t, accounts.Check(), "a large tenant is not a fault")

		time.Sleep(historyPeriod + time.Second)
		require.Empty(t, alternate(old, 100), "a slow request must not charge an expired history")
		require.Empty(t, accounts.Usage("a"))
		second := alternate(h.of("a"), 20_000)
		require.NotEmpty(t, second)
		require.NotEqual(t, first, second, "each period must cover another subset")
	})
}

func TestTenantsHaveSeparateHistories(t *testing.T) {
	h := NewHistory(nil)
	for i := range uint64(2 * minSwitches) {
		alternates, taken := h.of([]string{"a", "b"}[i%2]).record(1, Point{Stream: i % 2})
		require.False(t, alternates || taken)
	}
}

func TestOlderPointsAreChargedAndBounded(t *testing.T) {
	h := NewHistory(memaccount.New(memaccount.Config{StateBytes: 1 << 30, DefaultLimit: 64 << 20},
		slog.New(slog.DiscardHandler), nil)).of("a")
	const last = 3*maxOlderPoints + 100
	for i := range int64(last) {
		h.record(1, Point{T: i})
		require.LessOrEqual(t, len(h.older), min(maxOlderPoints, int(h.charge.Bytes()/historyEntryBytes)))
	}
	_, taken := h.record(1, Point{T: last - 50, Instant: 1})
	require.True(t, taken)
}

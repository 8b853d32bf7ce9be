package influx

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/memaccount"
)

// recordSeries records n series of a measurement, and returns the number of collisions.
func recordSeries(t *testing.T, h *history, measurement string, n int) int {
	c := converter{r: &remotewrite.Request{}}
	c.r.Reset(nil, 1<<30, nil)
	for i := range n {
		c.body = fmt.Appendf(c.body, "%s,i=%d f=1\n", measurement, i)
	}
	require.NoError(t, c.convert())
	merged, _ := h.record(c.r.Buf, c.points, time.Now())
	return merged.count
}

func TestHistoryIsChargedAndExpires(t *testing.T) {
	const limit = 1 << 20
	cfg := memaccount.Config{StateBytes: 1 << 30, DefaultLimit: limit}
	accounts := memaccount.New(cfg, slog.New(slog.DiscardHandler), nil)
	h := &history{charge: accounts.NewCharge("a", memaccount.Influx)}
	require.Zero(t, recordSeries(t, h, "a.b", 20_000))
	require.LessOrEqual(t, h.bytes(), accounts.Usage("a")["influx"])
	require.Less(t, h.bytes(), int64(limit))

	require.False(t, h.rotate())
	require.Equal(t, 1, recordSeries(t, h, "a-b", 1))
	h.rotate()
	require.True(t, h.rotate())
	require.Zero(t, accounts.Usage("a")["influx"])
}

func TestHistoriesCompareOnlyActiveSeries(t *testing.T) {
	a, b := &history{}, &history{}
	recordSeries(t, a, "a.b", 10)
	recordSeries(t, b, "a-b", 10)
	now, later := time.Now(), time.Now().Add(2*activeMinutes*time.Minute)
	require.Zero(t, a.compare(a.sample(10, now), now))
	require.Zero(t, a.compare(b.sample(10, now), later))
	require.Empty(t, b.sample(10, later))
	require.Equal(t, 3, a.compare(b.sample(3, now), now))
}

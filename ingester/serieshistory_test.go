package ingester

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

// TestSeriesHistory checks that the history returns the counts from the requested time or the
// oldest available counts, and that it covers one day.
func TestSeriesHistory(t *testing.T) {
	var h seriesHistory
	begin := time.Unix(1_000_000, 0)
	step := func(n int) time.Time { return begin.Add(time.Duration(n) * HistoryStep) }
	_, series := h.countsAgo(begin, time.Hour)
	require.Empty(t, series)
	for n := range 2 * historyLength {
		h.record(step(n), func() map[string]uint32 {
			counts := map[string]uint32{"steady": 7, "idle": 0}
			if n >= historyLength {
				counts["late"] = uint32(n)
			}
			if n == 3 {
				counts["once"] = 1
			}
			return counts
		})
		h.record(step(n).Add(time.Minute), func() map[string]uint32 { panic("count was called before the next step") })
		if n == 3 {
			at, series := h.countsAgo(step(n), time.Hour)
			require.Equal(t, begin, at)
			require.Equal(t, map[string]uint32{"steady": 7}, series)
		}
	}
	last := 2*historyLength - 1
	at, series := h.countsAgo(step(last), time.Hour)
	require.Equal(t, step(last-4), at)
	require.Equal(t, map[string]uint32{"steady": 7, "late": uint32(last - 4)}, series)
	at, series = h.countsAgo(step(last), 48*time.Hour)
	require.Equal(t, step(historyLength), at)
	require.Equal(t, map[string]uint32{"steady": 7, "late": historyLength}, series)
	require.Len(t, h.counts, 2, "a tenant without series for a day must be dropped")
}

// TestUsageReportsGrowthAfterRestart checks that the first count after a restart includes the
// series from the WAL.
func TestUsageReportsGrowthAfterRestart(t *testing.T) {
	f := newFixture(t)
	began := f.clock.now().UnixMilli()
	grow := func(from, to int) {
		b := &batch{}
		for i := from; i < to; i++ {
			b.floats(labels.FromStrings("__name__", fmt.Sprint("s", i)), 1, began)
		}
		f.push(b)
	}
	grow(0, 10)
	f.restart()
	grow(10, 20)
	since, all, err := f.Usage(t.Context(), tenant.Selection{}, time.Hour, "")
	require.NoError(t, err)
	require.Equal(t, f.clock.now(), since)
	require.Len(t, all, 1)
	require.EqualValues(t, 20, all[0].Series)
	require.EqualValues(t, 10, all[0].SeriesBefore)
	require.Equal(t, began, all[0].LastWrite)
}

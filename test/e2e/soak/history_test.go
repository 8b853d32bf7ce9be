package soak

import (
	"fmt"
	"log/slog"
	"net/url"
	"os"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

const (
	historyTenant = "history"
	historyWeeks  = 3

	minute = int64(time.Minute / time.Millisecond)
	hour   = 60 * minute
)

// environments are the values of the label env of the history's series, in sorted order.
var environments = []string{"dev", "prod", "slo"}

// history is a tenant with old blocks, because a run is too short to complete a week. It has rollups and
// retention by selector. Each series has a sample at second 30 of each minute, with the number of the
// minute as its value.
type history struct {
	begin, end int64
	keep       map[string]time.Duration // by environment; 0 means forever

	rollupQueries int // number of verified queries that read rollups
}

// newHistory chooses the retention periods so that some blocks have expired series from the start, and
// another block expires for each period during the run.
func newHistory(l *soakRun) *history {
	h := &history{end: (l.clock.epoch.UnixMilli()/rollup.Week - 1) * rollup.Week}
	h.begin = h.end - historyWeeks*rollup.Week
	expiring := func(day int64, fraction float64) time.Duration {
		return l.clock.epoch.Add(l.fractionOfRun(fraction)).Sub(time.UnixMilli(h.begin + day*rollup.Day))
	}
	h.keep = map[string]time.Duration{"dev": expiring(10, 0.3), "prod": expiring(3, 0.5)}
	return h
}

func (h *history) overrides() string {
	return fmt.Sprintf(`  %s:
    retention_period: %s
    retention_by_selector: [{match: '{env="dev"}', keep: %s}, {match: '{env="slo"}', keep: 0s}]
`, historyTenant, duration.Text(h.keep["prod"]), duration.Text(h.keep["dev"]))
}

// seedHistory adds one block per day to the bucket of the running server.
func (w *usageTable) seedHistory() {
	bkt, err := bucket.NewFilesystem(w.bucketPath(""))
	require.NoError(w.t, err)
	defer bkt.Close()

	owner := manifest.NewOwner(bkt, w.clock.now, slog.New(slog.DiscardHandler), nil)
	for day := w.history.begin; day < w.history.end; day += rollup.Day {
		var chunks []blockgen.Chunk
		for first := day + minute/2; first < day+rollup.Day; first += hour {
			c := chunkenc.NewXORChunk()
			app, err := c.Appender()
			require.NoError(w.t, err)
			for at := first; at < first+hour; at += minute {
				app.Append(0, at, float64(at/minute))
			}
			chunks = append(chunks, blockgen.Chunk{
				MinTime: first, MaxTime: first + hour - minute, Encoding: c.Encoding(), Data: c.Bytes(), Samples: 60,
			})
		}
		var series []blockgen.Series
		for _, env := range environments {
			lset := labels.FromStrings(labels.MetricName, "minutes", "env", env)
			series = append(series, blockgen.Series{Labels: lset, Chunks: chunks})
		}

		b, err := blockgen.Build(blockgen.Options{
			ULID: blockgen.ULID(day, 0), MinTime: day, MaxTime: day + rollup.Day, SeriesIndex: true,
		}, series)
		require.NoError(w.t, err)
		require.NoError(w.t, b.Put(w.t.Context(), bkt, historyTenant))
		_, err = owner.Add(w.t.Context(), historyTenant, b.Entry)
		require.NoError(w.t, err)
	}
}

// hourlySum returns the sum of a series' retained samples in the hour before end.
func (h *history) hourlySum(env string, end int64, now time.Time) (sum float64) {
	for at := end - hour + minute/2; at < end; at += minute {
		if keep := h.keep[env]; keep == 0 || at >= now.Add(-keep).UnixMilli() {
			sum += float64(at / minute)
		}
	}
	return sum
}

// verifyHistory checks the hourly sums of the whole history, with and without a cached result.
func (l *soakRun) verifyHistory() {
	h, c := l.history, client.Duramen(l.spec.URL, historyTenant)
	defer c.CloseIdle()
	unique := fmt.Sprintf(`{env!="%d"}`, l.clock.now().UnixNano())
	for _, matchers := range []string{"", unique} {
		var data struct {
			Result []client.Series
			Stats  struct {
				Days []struct{ Source, Reason string }
			}
		}
		path := fmt.Sprintf("/api/v1/query_range?stats=storage&step=1h&start=%d&end=%d&query=%s",
			(h.begin+hour)/1000, h.end/1000, url.QueryEscape("sum_over_time(minutes"+matchers+"[1h])"))
		before := l.clock.now()
		require.NoError(l.t, c.GetAPI(l.t.Context(), path, &data))
		h.compare(l.t, data.Result, before, l.clock.now())

		readRollups := false
		for _, days := range data.Stats.Days {
			require.Contains(l.t, []string{"", "no rollup", "retention"}, days.Reason)
			readRollups = readRollups || days.Source == "rollup"
		}
		if readRollups {
			h.rollupQueries++
		}
	}
}

// compare checks a result that was computed between the two times. The bounds differ only for the hours
// that expired during the query.
func (h *history) compare(t require.TestingT, result []client.Series, before, after time.Time) {
	for _, env := range environments {
		sums := map[int64]float64{}
		for _, s := range result {
			for _, p := range s.Values {
				if s.Metric["env"] == env {
					sums[p.T] = p.V
				}
			}
		}
		for end := h.begin + hour; end <= h.end; end += hour {
			require.GreaterOrEqual(t, sums[end], h.hourlySum(env, end, after), "%s lacks samples at %d", env, end)
			require.LessOrEqual(t, sums[end], h.hourlySum(env, end, before), "%s has extra samples at %d", env, end)
		}
	}
}

// checkHistory checks that series leave the blocks after the grace period and not before it, and that
// the rollups follow the blocks.
func (w *usageTable) checkHistory() {
	h, overdue := w.history, w.clock.now().Add(-slack)
	m, _ := w.manifest(historyTenant)
	require.Len(w.t, m.Blocks, 7*historyWeeks, "one series is kept forever")

	samples, changing := map[int64]uint64{}, map[int64]bool{} // by the start of the week
	for _, b := range m.Blocks {
		stored := func(at time.Time) (series uint64) {
			observed := at.Add(-w.gracePeriod())
			for _, env := range environments {
				keep := h.keep[env]
				if keep == 0 || observed.Before(w.clock.epoch) || b.MaxTime > observed.Add(-keep).UnixMilli() {
					series++
				}
			}
			return series
		}
		require.GreaterOrEqual(w.t, b.Series, stored(w.clock.now()), "series erased early from block %+v", b)
		require.LessOrEqual(w.t, b.Series, stored(overdue), "series not erased from block %+v", b)

		week := b.MinTime - b.MinTime%rollup.Week
		samples[week] += b.Samples
		changing[week] = changing[week] || b.AddedAt > overdue.UnixMilli()
	}

	for _, r := range m.Rollups {
		require.Equal(w.t, samples[r.MinTime], r.Samples, "rollup %+v", r)
		delete(samples, r.MinTime)
	}
	for week := range samples {
		require.True(w.t, changing[week], "the week from %s has no rollup", time.UnixMilli(week).UTC())
	}
}

// requireHistoryWasRolledUp fails a run whose queries did not use rollups.
func (w *usageTable) requireHistoryWasRolledUp() {
	require.GreaterOrEqual(w.t, w.history.rollupQueries, periods)
	m, _ := w.manifest(historyTenant)
	var series []uint64
	for _, b := range m.Blocks {
		series = append(series, b.Series)
	}
	stored, err := os.ReadDir(w.bucketPath(historyTenant + "/" + block.RollupsFolder))
	require.NoError(w.t, err)
	w.t.Logf("history: %d queries read rollups; %d rollups are listed and %d stored; series per day: %v",
		w.history.rollupQueries, len(m.Rollups), len(stored), series)
}

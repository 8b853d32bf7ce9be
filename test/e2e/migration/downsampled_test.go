package migration

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

// The downsampling test has one sample per minute. Its times are minutes since historyStart.
const (
	minutesPerDay = 24 * 60
	// blockMinutes is the range of the longest Thanos blocks. historyStart is a multiple of that range.
	blockMinutes = 14 * minutesPerDay
	historyStart = 1400 * blockMinutes * 60_000
	// histogramPeriod is the time between two resets of the counter histogram.
	histogramPeriod = 9013
)

func minuteTime(minute int) int64 { return historyStart + int64(minute)*60_000 }

// historyCounter grows by 0.1 per minute, and is reset once per period.
func historyCounter(minute, period int) float64 { return float64(minute%period+1) / 10 }

var (
	// counterPeriods cause resets at the start of every hour and chunk, resets within chunks, a reset
	// between blocks, and no reset.
	counterPeriods = []int{60, 211, 1999, blockMinutes, 10 * blockMinutes}
	// gaugePeriods cause several decreases per interval.
	gaugePeriods = []int{3, 5}
)

// writeThanosBlock writes the raw samples of the minutes in [from, to) as a Thanos block.
func writeThanosBlock(t *testing.T, bucket, cluster string, from, to int) {
	t.Helper()
	w, err := tsdb.NewBlockWriter(slog.New(slog.DiscardHandler), bucket, 1<<50)
	require.NoError(t, err)
	for minute := from; minute < to; minute++ {
		app := w.AppenderV2(t.Context())
		add := func(v float64, h *histogram.Histogram, name string, more ...string) {
			lset := labels.FromStrings(append(more, labels.MetricName, name)...)
			_, err := app.Append(0, lset, 0, minuteTime(minute)+7000, v, h, nil, storage.AOptions{})
			require.NoError(t, err)
		}
		observations := func(n int, hint histogram.CounterResetHint) *histogram.Histogram {
			return &histogram.Histogram{
				CounterResetHint: hint, Count: uint64(n), Sum: float64(n),
				PositiveSpans: []histogram.Span{{Length: 1}}, PositiveBuckets: []int64{int64(n)},
			}
		}
		for _, period := range counterPeriods {
			add(historyCounter(minute, period), nil, "work_total", "period", fmt.Sprint(period))
		}
		for _, period := range gaugePeriods {
			add(float64(100+minute%period), nil, "thread_count", "period", fmt.Sprint(period))
		}
		add(float64(minute%60), nil, "level")
		add(0, observations(minute%histogramPeriod+1, histogram.UnknownCounterReset), "latency")
		add(0, observations(60-minute%60, histogram.GaugeType), "queue")
		require.NoError(t, app.Commit())
	}
	id, err := w.Flush(t.Context())
	require.NoError(t, err)
	require.NoError(t, w.Close())

	dir := filepath.Join(bucket, id.String())
	meta, err := block.ReadMeta(dir)
	require.NoError(t, err)
	meta.MinTime, meta.MaxTime = minuteTime(from), minuteTime(to)
	meta.Thanos = &block.Thanos{Version: 1, Source: "compactor", Labels: map[string]string{"cluster": cluster}}
	for _, name := range []string{block.SegmentName(1), block.IndexName} {
		info, err := os.Stat(filepath.Join(dir, name))
		require.NoError(t, err)
		meta.Thanos.Files = append(meta.Thanos.Files, block.File{Name: name, SizeBytes: info.Size()})
	}
	data, err := meta.Marshal()
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(filepath.Join(dir, block.MetaName), data, 0o600))
}

// TestThanosDownsampledBlocks converts blocks that the Thanos compactor has downsampled. In cluster
// eu, the first two weeks remain at 1 hour and the next two weeks at 5 minutes. Raw blocks cover a part
// of each period. Cluster us has no raw blocks.
func TestThanosDownsampledBlocks(t *testing.T) {
	thanos, dir, bucket := thirdPartyBinary(t, "thanos"), t.TempDir(), t.TempDir()
	writeThanosBlock(t, bucket, "eu", 0, blockMinutes)
	writeThanosBlock(t, bucket, "eu", blockMinutes, 2*blockMinutes)
	writeThanosBlock(t, bucket, "us", blockMinutes, 2*blockMinutes)
	run(t, thanos, "compact", objstoreFlag(t, bucket, ""), "--data-dir="+filepath.Join(dir, "compact"),
		"--http-address="+freeAddress(t), "--consistency-delay=0s")

	blocks, err := filepath.Glob(filepath.Join(bucket, "01*"))
	require.NoError(t, err)
	require.Len(t, blocks, 9, "each block must exist in three resolutions")
	for _, b := range blocks {
		meta, err := block.ReadMeta(b)
		require.NoError(t, err)
		resolution := time.Duration(meta.Thanos.Downsample.Resolution) * time.Millisecond
		if resolution == 0 || resolution < time.Hour && meta.MinTime == historyStart {
			require.NoError(t, os.RemoveAll(b))
		}
	}
	const end = 29 * minutesPerDay
	writeThanosBlock(t, bucket, "eu", 3*minutesPerDay, 4*minutesPerDay)
	writeThanosBlock(t, bucket, "eu", 26*minutesPerDay, end)

	node := startDuramen(t, filepath.Join(dir, "duramen"), bucket, "-bucket.root-tenant=anonymous")
	c := newClient(t, node.URL+"/prometheus", "anonymous")
	var warning string
	c.OnWarning = func(text string) { warning = text }
	poll.Until(t, func() error {
		got, err := c.Samples(t.Context(), "level", minuteTime(end), end*60_000)
		if err == nil && (len(got) != 1 || len(got[0].Values) != 4*minutesPerDay) {
			err = fmt.Errorf("the raw blocks are not queryable: got %d series", len(got))
		}
		return err
	}, waitTimeout, pollInterval)
	require.Contains(t, warning, "only downsampled Thanos blocks have these samples")
	c.OnWarning = nil
	bucketFlag := "-bucket=file://" + bucket + "?root_tenant=anonymous"
	upload := []string{"blocks", "upload", bucketFlag, "-url=" + node.URL, "-downsampled", "-confirm", bucket}
	t.Log(run(t, ctlBinary, upload...))
	require.Contains(t, run(t, ctlBinary, upload...), "nothing to convert")
	run(t, ctlBinary, "blocks", "check", bucketFlag)
	poll.Until(t, func() error { // The next scan ends the gaps.
		return c.Query(t.Context(), "count_over_time(level[30d])", minuteTime(end), new(any))
	}, waitTimeout, pollInterval)

	value := func(expr string, day int) float64 {
		var got client.Point
		require.NoError(t, c.Query(t.Context(), "scalar("+expr+")", minuteTime(day*minutesPerDay), &got), expr)
		return got.V
	}
	for _, want := range []struct {
		cluster        string
		day            int
		samples, level float64
	}{
		{"eu", 2, 24, 29.5}, {"eu", 4, 1440, 59}, {"eu", 20, 288, 57}, {"eu", 27, 1440, 59}, {"us", 27, 288, 57},
	} {
		selector := fmt.Sprintf("{cluster=%q}", want.cluster)
		require.Equal(t, want.samples, value("count_over_time(level"+selector+"[1d])", want.day), want)
		require.Equal(t, want.level, value("level"+selector, want.day), want)
		require.Equal(t, 60-want.level, value("histogram_count(queue"+selector+")", want.day), want)
	}

	for _, period := range gaugePeriods {
		for _, day := range []int{2, 20} {
			window := fmt.Sprintf(`(thread_count{cluster="eu",period="%d"}[2d])`, period)
			require.Equal(t, 100.0, value("min_over_time"+window, day), window)
			require.Equal(t, float64(99+period), value("max_over_time"+window, day), window)
		}
	}

	// The windows cross all boundaries between chunks, blocks and resolutions.
	for day := 2; day <= end/minutesPerDay; day++ {
		for _, period := range counterPeriods {
			expr := fmt.Sprintf(`increase(work_total{cluster="eu",period="%d"}[2d])`, period)
			require.InEpsilon(t, 0.2*minutesPerDay, value(expr, day), 0.025, "%s on day %d", expr, day)
		}
		require.InEpsilon(t, 2*minutesPerDay, value(`histogram_count(increase(latency{cluster="eu"}[2d]))`, day), 0.05,
			"day %d", day)
	}
	for _, period := range counterPeriods {
		// This window starts and ends in raw blocks, so extrapolation does not affect the result.
		expr := fmt.Sprintf(`increase(work_total{cluster="eu",period="%d"}[25d12h])`, period)
		require.InDelta(t, 2.55*minutesPerDay, value(expr, 29), 1e-6, expr)
	}
}

package recovery_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"runtime/debug"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester/disk/recovery"
	"github.com/duramendb/duramen/test/testseed"
	"github.com/duramendb/duramen/test/tsdbtest"
)

// These constants describe the load of the replay test: 3 hours of scrapes at an interval of 30
// seconds. Each hour, 30% of the series are replaced, as in a cluster with rolling deployments.
const (
	churnSeries     = 20_000
	churnRounds     = 3 * 120
	churnFraction   = 0.3
	churnRoundMs    = 30_000
	churnHourRounds = 120
)

// churn writes the load to a TSDB in dir, and returns the memory usage of the process as JSON.
func churn(t *testing.T, dir string) string {
	o := openForReplay(t, dir)
	lsets := make([]labels.Labels, churnSeries)
	created := 0
	newSeries := func() labels.Labels {
		created++
		return labels.FromStrings(labels.MetricName, "http_requests_total", "cluster", "eu-1", "namespace", "shop",
			"pod", fmt.Sprintf("frontend-%08x-%05d", created*2654435761, created%100_000),
			"instance", fmt.Sprintf("10.0.%d.%d:8080",
				created/250%250, created%250), "code", strconv.Itoa(200+created%5), "method", "GET", "job", "frontend")
	}
	for i := range lsets {
		lsets[i] = newSeries()
	}
	perRound := int(churnFraction * churnSeries / churnHourRounds)
	oldest := 0
	for round := range churnRounds {
		for range perRound {
			lsets[oldest] = newSeries()
			oldest = (oldest + 1) % len(lsets)
		}
		app := o.DB.Appender(context.Background())
		for i, lset := range lsets {
			_, err := app.Append(0, lset, tsdbtest.Start+int64(round)*churnRoundMs, float64(round*i%1000))
			require.NoError(t, err)
		}
		require.NoError(t, app.Commit())
		if round%2 == 0 {
			o.DB.ForceHeadMMap() // Prometheus does this once per minute.
		}
	}
	// The first block is compacted when the second block range is half full. The process exits at
	// this point, when the WAL is longest.
	head := o.DB.Head()
	require.NoError(t, o.DB.CompactHead(tsdb.NewRangeHead(head, head.MinTime(), tsdbtest.Start+7_200_000-1)))
	return peakMemory(t)
}

// replayAndMeasure opens the TSDB in dir, and returns the memory usage of the process as JSON.
func replayAndMeasure(t *testing.T, dir string) string {
	o := openForReplay(t, dir)
	require.True(t, o.Report.Unclean)
	require.Positive(t, o.DB.Head().NumSeries())
	return peakMemory(t)
}

func openForReplay(t *testing.T, dir string) *recovery.Result {
	options := tsdbtest.Options()
	options.WALSegmentSize = 0 // Use Prometheus' default size, as in production.
	o, err := recovery.Open(context.Background(),
		recovery.Options{Dir: dir, TSDB: options, Log: slog.New(slog.DiscardHandler)})
	require.NoError(t, err)
	o.DB.DisableCompactions()
	return o
}

// memoryUsage holds the peak, the current and the file-mapped resident memory of a process, in KiB.
type memoryUsage struct{ Peak, Now, Mapped int64 }

// peakMemory returns the memoryUsage of the current process as JSON.
func peakMemory(t *testing.T) string {
	debug.FreeOSMemory()
	f, err := os.Open("/proc/self/status")
	require.NoError(t, err)
	defer func() { require.NoError(t, f.Close()) }()
	var m memoryUsage
	for s := bufio.NewScanner(f); s.Scan(); {
		fields := strings.Fields(s.Text())
		if len(fields) < 2 {
			continue
		}
		n, _ := strconv.ParseInt(fields[1], 10, 64)
		switch fields[0] {
		case "VmHWM:":
			m.Peak = n
		case "VmRSS:":
			m.Now = n
		case "RssFile:":
			m.Mapped = n
		}
	}
	out, err := json.Marshal(m)
	require.NoError(t, err)
	return string(out)
}

func TestReplayUsesAtMost150PercentOfMemoryBeforeCrash(t *testing.T) {
	if !testseed.Long() || tsdbtest.RaceDetector {
		t.Skip("runs only in `make suites ONLY=thorough`: it takes 30s, and measures memory")
	}
	if _, err := os.Stat("/proc/self/status"); err != nil {
		t.Skip("needs /proc to measure memory")
	}
	dir := filepath.Join(t.TempDir(), "tenant")
	measure := func(task string) (m memoryUsage) {
		out, err := runDiskChild(t, task, dir)
		require.NoError(t, err, out)
		require.NoError(t, json.Unmarshal([]byte(out), &m))
		return m
	}
	before := measure("churn")
	after := measure("replay")
	t.Logf("peak before the crash %d KiB, during replay %d KiB, ratio %.2f (after: %+v, before: %+v)", before.Peak,
		after.Peak, float64(after.Peak)/float64(before.Peak), after, before)
	require.LessOrEqual(t, float64(after.Peak), 1.5*float64(before.Peak))
}

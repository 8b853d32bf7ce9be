package ingester

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// batchWithStartTimestamps returns a batch with floats, both kinds of histograms and a stale
// marker. The start timestamps include invalid values. It also returns the start timestamps by
// series and sample timestamp.
func batchWithStartTimestamps(t0 int64) (b *batch, want map[string]map[int64]int64) {
	b, want = new(batch), map[string]map[int64]int64{}
	for _, kind := range []string{"float", "histogram", "float histogram"} {
		lset := named(kind)
		byTime := map[int64]int64{}
		starts := []int64{
			t0 - 5000, t0 - 5000, t0 - 1, t0 + 3000, 0, -7, t0 + 999_999, math.MinInt64, math.MaxInt64,
			t0 + 8500, t0 + 9000,
		}
		for i, st := range starts {
			t := t0 + int64(i)*1000
			byTime[t] = st
			switch {
			case kind == "histogram":
				b.Histograms = append(b.Histograms,
					ingesterapi.Histogram{T: t, ST: st, H: tsdbutil.GenerateTestHistogram(int64(i))})
			case kind == "float histogram":
				b.Histograms = append(b.Histograms,
					ingesterapi.Histogram{T: t, ST: st, FH: tsdbutil.GenerateTestFloatHistogram(int64(i))})
			case i == len(starts)-1:
				b.Floats = append(b.Floats, ingesterapi.Float{T: t, ST: st, V: math.Float64frombits(value.StaleNaN)})
			default:
				b.Floats = append(b.Floats, ingesterapi.Float{T: t, ST: st, V: float64(i)})
			}
		}
		b.end(ingesterapi.Series{Labels: lset})
		want[lset.String()] = byTime
	}
	return b, want
}

// readStarts returns the start timestamps of tenant "a" by series and sample timestamp, and the
// encodings of the chunks.
func (f *fixture) readStarts() (starts map[string]map[int64]int64, encodings map[chunkenc.Encoding]bool) {
	f.t.Helper()
	starts, encodings = map[string]map[int64]int64{}, map[chunkenc.Encoding]bool{}
	q, _, err := f.ChunkQuerier(context.Background(), "a", noManifest, math.MinInt64, math.MaxInt64)
	require.NoError(f.t, err)
	set := q.Select(context.Background(), false, nil, labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+"))
	for set.Next() {
		byTime := map[int64]int64{}
		chunks := set.At().Iterator(nil)
		for chunks.Next() {
			encodings[chunks.At().Chunk.Encoding()] = true
			it := chunks.At().Chunk.Iterator(nil)
			for it.Next() != chunkenc.ValNone {
				byTime[it.AtT()] = it.AtST()
			}
			require.NoError(f.t, it.Err())
		}
		require.NoError(f.t, chunks.Err())
		starts[set.At().Labels().String()] = byTime
	}
	require.NoError(f.t, set.Err())
	require.NoError(f.t, q.Close())
	return starts, encodings
}

func (f *fixture) requireStarts(want map[string]map[int64]int64, when string) {
	f.t.Helper()
	starts, _ := f.readStarts()
	require.Equal(f.t, want, starts, when)
}

// kill simulates a SIGKILL. It copies the directory of the running ingester, and restarts the
// ingester on the copy.
func (f *fixture) kill() {
	f.t.Helper()
	image := filepath.Join(f.t.TempDir(), "ingester")
	require.NoError(f.t, os.CopyFS(image, os.DirFS(f.dir)))
	f.stop()
	f.dir = image
	f.start()
}

// TestStartTimestampsAreKept checks start timestamps in the head, out of order, after a crash,
// after a restart, after a retry, and in blocks.
func TestStartTimestampsAreKept(t *testing.T) {
	f := newStoppedFixture(t)
	f.limits.change(func(l *tenant.Limits) { l.StartTimestamps = true })
	f.start()
	t0 := ms(testStart.Add(-time.Hour))
	b, want := batchWithStartTimestamps(t0)
	r := f.push(b)
	require.Equal(t, 33, r.Floats+r.Histograms)
	require.Empty(t, r.Rejected)
	f.requireStarts(want, "in the head")

	late, more := batchWithStartTimestamps(t0 - time.Hour.Milliseconds())
	require.Empty(t, f.push(late).Rejected)
	for series, of := range more {
		maps.Copy(want[series], of)
	}
	f.requireStarts(want, "in the head, partly out of order")
	f.kill()
	f.requireStarts(want, "after a kill")
	f.restart()
	f.requireStarts(want, "after a restart")

	again, _ := batchWithStartTimestamps(t0)
	r = f.push(again)
	require.Equal(t, 33, r.Floats+r.Histograms, "a retry must count as stored")
	for i := range again.Floats {
		again.Floats[i].ST++
	}
	r = f.push(again)
	require.Equal(t, 2, r.Floats, "only the stale marker and the sample without a stored start can be retries")
	require.Equal(t, ingesterapi.ReasonDuplicate, r.Rejected[0].Reason)
	f.requireStarts(want, "after a retry: the first start timestamp stays")

	res, err := f.Flush(context.Background(), "a", false)
	require.NoError(t, err)
	require.NotEmpty(t, res.Blocks)
	f.requireStarts(want, "in local blocks")
	f.kill()
	f.requireStarts(want, "in local blocks, after a kill")
	require.Zero(t, testutil.ToFloat64(f.metrics.startTimestampsDropped))
}

// TestStartTimestampsAreDroppedByDefault checks that start timestamps are counted and dropped, and
// that only encodings are written that Cortex, Mimir and Thanos can read.
func TestStartTimestampsAreDroppedByDefault(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart.Add(-time.Hour))
	for _, at := range []int64{t0, t0 - time.Hour.Milliseconds()} {
		b, _ := batchWithStartTimestamps(at)
		require.Empty(t, f.push(b).Rejected)
	}
	require.InDelta(t, 60, testutil.ToFloat64(f.metrics.startTimestampsDropped), 0)
	requireNoStarts := func(when string) {
		t.Helper()
		starts, encodings := f.readStarts()
		require.Len(t, starts, 3, when)
		for _, of := range starts {
			require.Len(t, of, 22, when)
			for at, st := range of {
				require.Zero(t, st, "%s, at %d", when, at)
			}
		}
		require.Equal(t, map[chunkenc.Encoding]bool{
			chunkenc.EncXOR: true, chunkenc.EncHistogram: true, chunkenc.EncFloatHistogram: true,
		}, encodings, when)
	}
	requireNoStarts("in the head")
	f.kill()
	requireNoStarts("after a kill")
	_, err := f.Flush(context.Background(), "a", false)
	require.NoError(t, err)
	requireNoStarts("in local blocks")
}

// TestTogglingStartTimestampsLosesNoSamples changes the setting between restarts. Every acknowledged
// sample must keep the start timestamp with which it was stored.
func TestTogglingStartTimestampsLosesNoSamples(t *testing.T) {
	f := newFixture(t)
	want := map[string]map[int64]int64{}
	for i, enabled := range []bool{true, false, true} {
		f.limits.change(func(l *tenant.Limits) { l.StartTimestamps = enabled })
		f.restart()
		f.kill()
		if i > 0 {
			f.requireStarts(want, fmt.Sprint("before write ", i))
		}

		b, starts := batchWithStartTimestamps(ms(testStart.Add(time.Duration(i-30) * time.Minute)))
		f.pushAfterChange(b)
		addStarts(want, starts, enabled)
		f.kill()
		f.requireStarts(want, fmt.Sprint("after write ", i))

		tenant, err := f.tenants.getOrCreate("a")
		require.NoError(t, err)
		require.Equal(t, enabled, tenant.startTimestamps.isNeeded(), "the flush must end the use of the encodings")
	}
}

// If each write repeated a failed change, the tenant's TSDB would do nothing but reopen.
func TestFailedDisablingOfStartTimestampsIsRetriedLater(t *testing.T) {
	f := newFixture(t)
	push := func() *tsdbInstance {
		f.clock.advance(time.Minute)
		b, _ := batchWithStartTimestamps(ms(f.clock.now().Add(-30 * time.Minute)))
		f.pushAfterChange(b)
		return f.openInstance()
	}
	f.limits.change(func(l *tenant.Limits) { l.StartTimestamps = true })
	push()

	// The change cannot remove this file if it is a directory with content.
	obstacle := filepath.Join(f.tenantDir(), disabledSTFile)
	require.NoError(t, os.MkdirAll(filepath.Join(obstacle, "content"), 0o777))
	f.limits.change(func(l *tenant.Limits) { l.StartTimestamps = false })
	afterFailure := push()
	require.True(t, afterFailure.storesST)
	require.Same(t, afterFailure, push(), "a write must not reopen the TSDB again")

	require.NoError(t, os.RemoveAll(obstacle))
	f.clock.advance(disableSTRetry)
	require.False(t, push().storesST)
}

// pushAfterChange pushes a batch of batchWithStartTimestamps, which may reopen the TSDB.
func (f *fixture) pushAfterChange(b *batch) {
	f.t.Helper()
	var r ingesterapi.PushResult
	err := f.Push(f.t.Context(), "a", &b.Batch, &r)
	for errors.Is(err, errSwitchingST) { // The machine is too slow for the wait in Push.
		tenant, _ := f.tenants.getOrCreate("a")
		tenant.waitReopened(f.t.Context())
		err = f.Push(f.t.Context(), "a", &b.Batch, &r)
	}
	require.NoError(f.t, err)
	require.Equal(f.t, 33, r.Floats+r.Histograms)
}

// addStarts adds the start timestamps of a batch to want. It adds zeros unless they were stored.
func addStarts(want, starts map[string]map[int64]int64, stored bool) {
	for series, byTime := range starts {
		if !stored {
			for at := range byTime {
				byTime[at] = 0
			}
		}
		maps.Copy(byTime, want[series])
		want[series] = byTime
	}
}

// TestChangingStartTimestampsReopensTSDB changes the limit while the ingester runs. Every
// acknowledged sample must keep the start timestamp with which it was stored.
func TestChangingStartTimestampsReopensTSDB(t *testing.T) {
	f := newFixture(t)
	want := map[string]map[int64]int64{}
	retry := func(batches int) {
		for i := range batches {
			b, _ := batchWithStartTimestamps(ms(testStart.Add(time.Duration(i-30) * time.Minute)))
			require.Empty(t, f.push(b).Rejected, "retry of batch %d of %d", i, batches)
		}
	}
	for i, enabled := range []bool{false, true, false, true} {
		f.limits.change(func(l *tenant.Limits) { l.StartTimestamps = enabled })
		b, starts := batchWithStartTimestamps(ms(testStart.Add(time.Duration(i-30) * time.Minute)))
		f.pushAfterChange(b)
		addStarts(want, starts, enabled)
		retry(i + 1)
		f.requireStarts(want, fmt.Sprint("after change ", i))
	}
	f.kill()
	retry(4)
	f.requireStarts(want, "after a kill")
}

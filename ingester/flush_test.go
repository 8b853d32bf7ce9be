package ingester

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// TestFlushUnderLoad flushes continuously while several clients write ascending samples to many
// series. Every acknowledged sample must be visible exactly once at all times.
func TestFlushUnderLoad(t *testing.T) {
	f := newFixture(t)
	f.clock.advance(30 * 24 * time.Hour) // No sample is in the future.
	const clients, series = 3, 60
	t0 := ms(testStart)
	var sent [clients]atomic.Int64 // number of acknowledged samples per series
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	f.push(new(batch).floats(named("first"), 1, t0))
	var work sync.WaitGroup
	for client := range clients {
		work.Go(func() {
			r := &ingesterapi.PushResult{}
			for n := int64(0); ctx.Err() == nil; n++ {
				b := &batch{}
				for i := range series {
					// With a step of 20 seconds, the samples cross block boundaries.
					b.floats(named(fmt.Sprintf("s%d_%d", client, i)), float64(n), t0+n*20_000)
				}
				err := f.send(b, r)
				if err != nil || r.Floats != series {
					t.Errorf("push: %v, %d stored, rejected %v", err, r.Floats, r.Rejected)
					return
				}
				sent[client].Add(1)
				// Keep the clients within the out-of-order window of each other, like the clients
				// of one site.
				for ctx.Err() == nil && n > sent[(client+1)%clients].Load()+100 {
					time.Sleep(time.Millisecond)
				}
			}
		})
	}
	flushes := 0
	work.Go(func() {
		defer stop()
		for began := time.Now(); flushes < 2 || time.Since(began) < 4*time.Second; flushes++ {
			if _, err := f.Flush(context.Background(), "a", false); err != nil {
				t.Errorf("flush: %v", err)
				return
			}
		}
	})
	// Truncation polls for readers every 500 ms. The reader stops early, so that more flushes fit
	// into the test.
	reading, cancel := context.WithTimeout(ctx, 1500*time.Millisecond)
	defer cancel()
	work.Go(func() {
		for reading.Err() == nil {
			before := [clients]int64{}
			for i := range clients {
				before[i] = sent[i].Load()
			}
			got := f.read()
			for i := range clients {
				if n := len(got[named(fmt.Sprintf("s%d_0", i)).String()]); int64(n) < before[i] {
					t.Errorf("%d samples were acknowledged, but the query returned %d", before[i], n)
					return
				}
			}
		}
	})
	work.Wait()
	check := func() {
		got := f.read()
		for client := range clients {
			for i := range series {
				samples := got[named(fmt.Sprintf("s%d_%d", client, i)).String()]
				require.Len(t, samples, int(sent[client].Load()))
				for n, s := range samples {
					require.Equal(t, sample{t: t0 + int64(n)*20_000, v: float64(n)}, s)
				}
			}
		}
	}
	check()
	for _, b := range f.tenants.byID["a"].instance.db.Blocks() {
		require.Equal(t, rangeEnd(b.MinTime()), rangeEnd(b.MaxTime()-1), "a block must lie within one block range")
	}
	t.Logf("%d samples in %d flushes", (sent[0].Load()+sent[1].Load()+sent[2].Load())*series, flushes)
	f.restart()
	check()
}

func TestFlushKeepsFutureSamplesInHead(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0-1000, t0, t0+1, t0+60_000))
	res, err := f.Flush(t.Context(), "a", true)
	require.NoError(t, err)
	require.Equal(t, t0, res.FlushedUpToMs)
	require.Len(t, res.Blocks, 2, "one block on each side of the boundary at noon")
	require.Equal(t, t0+1, f.tenants.byID["a"].instance.db.Head().MinTime())
	require.Equal(t, map[string][]sample{`{__name__="x"}`: floatsOf(1, t0-1000, t0, t0+1, t0+60_000)}, f.read())

	res, err = f.Flush(t.Context(), "a", true)
	require.NoError(t, err)
	require.Empty(t, res.Blocks, "a second flush must create no blocks")
	require.NotNil(t, res.Blocks, "Blocks must encode as a JSON array")
	// Samples for the flushed time range are stored out of order.
	r := f.push(new(batch).floats(named("x"), 2, t0-500).floats(named("y"), 2, t0-500, t0-400))
	require.Equal(t, 3, r.Floats)
	require.Empty(t, r.Rejected)
	require.Len(t, f.read()[`{__name__="x"}`], 5)
	require.Len(t, f.read()[`{__name__="y"}`], 2)
	f.restart()
	require.Len(t, f.read()[`{__name__="y"}`], 2)
	f.clock.advance(time.Hour)
	_, err = f.Flush(t.Context(), "a", true)
	require.NoError(t, err)
	require.Len(t, f.read()[`{__name__="x"}`], 5)
	require.Len(t, f.read()[`{__name__="y"}`], 2)
}

func TestFlushWaitsForTheManifest(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	f.catalog.mu.Lock()
	f.catalog.err = errors.New("bucket unavailable")
	f.catalog.mu.Unlock()
	_, err := f.Flush(t.Context(), "a", true)
	require.ErrorContains(t, err, "bucket unavailable")
	f.catalog.mu.Lock()
	f.catalog.err = nil
	f.catalog.mu.Unlock()
	res, err := f.Flush(t.Context(), "a", true)
	require.NoError(t, err)
	require.Empty(t, res.Blocks, "the first flush has created the block")
	m, err := f.catalog.Current(t.Context(), "a")
	require.NoError(t, err)
	require.Len(t, m.Blocks, 1)
}

// stallUploads makes all uploads block until they are canceled. The channel receives a value when
// an upload starts.
func stallUploads(f *fixture) (entered <-chan struct{}) {
	began := make(chan struct{}, 10)
	f.maintenance.shipper.Upload = func(ctx context.Context, _ bucket.Bucket, _, _, _ string) (manifest.Block, error) {
		began <- struct{}{}
		<-ctx.Done()
		return manifest.Block{}, ctx.Err()
	}
	return began
}

// TestFlushReturnsWhenContextIsCanceled checks that Flush honors its context, both during a stalled
// upload and while it waits for one.
func TestFlushReturnsWhenContextIsCanceled(t *testing.T) {
	f := newFixture(t)
	entered := stallUploads(f)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	first, cancel := context.WithCancel(t.Context())
	defer cancel()
	done := make(chan error, 1)
	go func() {
		_, err := f.Flush(first, "a", true)
		done <- err
	}()
	<-entered
	second, cancelSecond := context.WithTimeout(t.Context(), 10*time.Millisecond)
	defer cancelSecond()
	_, err := f.Flush(second, "a", true)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	cancel()
	require.ErrorIs(t, <-done, context.Canceled)
}

// TestStalledUploadDoesNotBlockReopen checks that a tenant is reopened after a failed write,
// although an upload of its old TSDB is stalled.
func TestStalledUploadDoesNotBlockReopen(t *testing.T) {
	f := newFixture(t)
	entered := stallUploads(f)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	done := make(chan error, 1)
	go func() {
		_, err := f.Flush(context.Background(), "a", true)
		done <- err
	}()
	<-entered
	tenant := f.tenants.get("a")
	inst := tenant.tryAcquire()
	tenant.fail(inst, errors.New("disk write error"))
	inst.release()
	require.Error(t, <-done)
	require.Eventually(t, func() bool { return tenant.currentState() == tenantOpen }, time.Minute, time.Millisecond)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)+1))
}

func TestFullHeadIsCompacted(t *testing.T) {
	f := newFixture(t)
	f.clock.advance(24 * time.Hour)
	t0 := ms(testStart)
	for n := range int64(10) {
		f.push(new(batch).floats(named("x"), 1, t0+n*30*60_000))
	}
	require.Eventually(t, func() bool { return f.TenantStats()[0].LocalBlocks == 1 }, 10*time.Second,
		10*time.Millisecond)
	require.Equal(t, t0+2*60*60_000, f.tenants.byID["a"].instance.db.Head().MinTime())
	require.Len(t, f.read()[`{__name__="x"}`], 10)
}

func TestStaleMarkerBeforeHistogramInOneBatch(t *testing.T) {
	f := newFixture(t)
	f.limits.change(func(l *tenant.Limits) { l.OutOfOrderTimeWindow = 0 })
	f.restart()
	t0 := ms(testStart)
	b := &batch{}
	b.Histograms = append(b.Histograms, ingesterapi.Histogram{T: t0, H: testHistogram(1, 0)})
	b.end(ingesterapi.Series{Labels: named("x")})
	require.Equal(t, 1, f.push(b).Histograms)
	b = &batch{}
	b.floats(named("x"), math.Float64frombits(value.StaleNaN), t0+1)
	b.Histograms = append(b.Histograms, ingesterapi.Histogram{T: t0 + 2, H: testHistogram(2, 0)})
	b.end(ingesterapi.Series{Labels: named("x")})
	r := f.push(b)
	require.Empty(t, r.Rejected)
	require.Equal(t, 2, r.Floats+r.Histograms)
	require.Len(t, f.read()[`{__name__="x"}`], 3,
		"Commit converts the stale marker to a histogram, and must not drop it as out of order")
	r = f.push(b)
	require.Empty(t, r.Rejected, "stale markers of different types must be equal")
}

func TestFlushHandler(t *testing.T) {
	f := newFixture(t)
	f.push(new(batch).floats(named("x"), 1, ms(testStart)))
	request := func(method, target string) (int, flushResponse) {
		w := httptest.NewRecorder()
		f.FlushHandler().ServeHTTP(w, httptest.NewRequest(method, target, nil))
		var a flushResponse
		if w.Header().Get("Content-Type") == "application/json" {
			require.NoError(t, json.Unmarshal(w.Body.Bytes(), &a))
		}
		return w.Code, a
	}
	code, _ := request(http.MethodPost, "/ingester/flush?tenant=unknown")
	require.Equal(t, http.StatusNotFound, code)
	code, _ = request(http.MethodPost, "/ingester/flush?wait=perhaps")
	require.Equal(t, http.StatusBadRequest, code)
	code, a := request(http.MethodPost, "/ingester/flush?tenant=a&wait=true")
	require.Equal(t, http.StatusOK, code)
	require.Len(t, a.Results, 1)
	require.Equal(t, ms(testStart), a.Results[0].FlushedUpToMs)
	require.Len(t, a.Results[0].Blocks, 1)
	code, a = request(http.MethodPost, "/ingester/flush")
	require.Equal(t, http.StatusOK, code)
	require.Len(t, a.Results, 1)
	require.Empty(t, a.Errors)
}

func TestHeadCompactionIncludesOlderSamplesOfRunningPush(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0))
	inst := f.tenants.byID["a"].tryAcquire()
	defer inst.release()

	inst.appender.mu.Lock()
	done := make(chan error, 1)
	go func() {
		_, err := inst.compactor.compact(context.Background(), t0)
		done <- err
	}()
	require.Eventually(t, inst.compactor.running.Load, 10*time.Second, time.Millisecond)
	app := inst.db.AppenderV2(t.Context())
	_, err := app.Append(0, named("y"), 0, t0-1000, 2, nil, nil, storage.AOptions{})
	require.NoError(t, err)
	require.NoError(t, app.Commit())
	inst.appender.mu.Unlock()
	require.NoError(t, <-done)
	require.Equal(t, floatsOf(2, t0-1000), f.read()[`{__name__="y"}`])
}

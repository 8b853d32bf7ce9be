package leaf

import (
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/tenant/budget/readcost"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// sameSet is a series set in which all series have the same chunks.
type sameSet struct {
	chunks    []chunks.Meta
	at, count int
}

func (s *sameSet) Next() bool                        { s.at++; return s.at <= s.count }
func (s *sameSet) Err() error                        { return nil }
func (s *sameSet) Warnings() annotations.Annotations { return nil }
func (s *sameSet) At() storage.ChunkSeries {
	return &storage.ChunkSeriesEntry{
		Lset: labels.FromStrings("__name__", "x", "i", fmt.Sprint(s.at)),
		ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
			return storage.NewListChunkSeriesIterator(s.chunks...)
		},
	}
}

// evaluate evaluates a leaf over the set.
func (s *sameSet) evaluate(ctx context.Context, l *Leaf, onAcquire func()) error {
	_, err := l.Evaluate(ctx, sourceOf(s, onAcquire))
	return err
}

// chunkOf returns a chunk with the given number of samples. The samples are copies of h, or random
// floats if h is nil.
func chunkOf(t *testing.T, from int64, scrapes int, h *histogram.Histogram) chunks.Meta {
	var c chunkenc.Chunk = chunkenc.NewXORChunk()
	if h != nil {
		c = chunkenc.NewHistogramChunk()
	}
	app, err := c.Appender()
	require.NoError(t, err)
	rnd := rand.New(rand.NewPCG(testseed.Value(), uint64(from)))
	to := from
	for i := range int64(scrapes) {
		if to = from + i*scrape; h == nil {
			app.Append(0, to, rnd.Float64())
			continue
		}
		_, _, _, err := app.AppendHistogram(nil, 0, to, h, true)
		require.NoError(t, err)
	}
	return chunks.Meta{MinTime: from, MaxTime: to, Chunk: c}
}

var oneBucket = &histogram.Histogram{
	Count: 1, PositiveSpans: []histogram.Span{{Length: 1}}, PositiveBuckets: []int64{1},
}

// Each running batch may create one histogram per step before the query's memory limit covers it.
// The number of concurrent batches must therefore be limited even on many cores.
func TestInFlightBatchMemoryIsBounded(t *testing.T) {
	const maxSteps = maxInFlightBytes / histogramBytes
	for steps, together := range map[int64]int64{maxSteps * 2 / 7: 3, maxSteps * 3 / 2: 1} {
		set := &sameSet{count: 10, chunks: []chunks.Meta{chunkOf(t, begin, 1, oneBucket)}}
		leaf := onlyLeaf(t, testQuery{text: "x", start: begin, end: begin + steps - 1, step: 1})
		faketime.Test(t, func(t *testing.T) {
			// This overrides the single thread of faketime.Test, which only bubbles with timers need.
			defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(8))
			proceed, done, waiting := make(chan struct{}), make(chan error), atomic.Int64{}
			go func() { done <- set.evaluate(t.Context(), leaf, func() { waiting.Add(1); <-proceed }) }()
			synctest.Wait()
			running := waiting.Load()
			close(proceed)
			require.NoError(t, <-done)
			require.Equal(t, together, running, steps)
		})
	}
}

// Very long windows must fall back to Prometheus' engine, which accounts for their memory.
func TestLongWindowsFallBackToEngine(t *testing.T) {
	for _, c := range []struct {
		chunks, scrapes int
		histogram       *histogram.Histogram
	}{{20, maxWindowPoints / 17, nil}, {1, maxWindowPoints * 16 / histogramBytes * 5 / 4, oneBucket}} {
		set, end := sameSet{count: 1}, int64(begin)
		for range c.chunks {
			set.chunks = append(set.chunks, chunkOf(t, end, c.scrapes, c.histogram))
			end += int64(c.scrapes) * scrape
		}
		for divisor, wantFallback := range map[int64]bool{1: true, 2: false} {
			set := set
			leaf := onlyLeaf(t, testQuery{
				text: fmt.Sprintf("count_over_time(x[%dms])", (end-begin)/divisor), start: end, end: end,
			})
			err := set.evaluate(t.Context(), leaf, func() {})
			reason, _ := array.FallbackReason(err)
			require.Equal(t, wantFallback, reason == "long window", "%d: %v", divisor, err)
			require.Equal(t, wantFallback, err != nil)
		}
	}
}

// A year of one series takes megabytes, so only a few such series may be listed while they wait for
// a CPU slot.
func TestLongSeriesAreNotBufferedAllAtOnce(t *testing.T) {
	const length = 100 // in hours, at 15 s: 200 KiB
	set, end := &sameSet{count: 500}, int64(begin)
	for range length {
		set.chunks = append(set.chunks, chunkOf(t, end, hour/scrape, nil))
		end += hour
	}
	leaf := onlyLeaf(t, testQuery{text: "sum(max_over_time(x[100h]))", start: end, end: end})
	faketime.Test(t, func(t *testing.T) {
		proceed, done := make(chan struct{}), make(chan error)
		go func() { done <- set.evaluate(t.Context(), leaf, func() { <-proceed }) }()
		synctest.Wait()
		listed := set.at
		close(proceed)
		require.NoError(t, <-done)
		require.LessOrEqual(t, listed, 2*(runtime.GOMAXPROCS(0)+1))
		require.Greater(t, set.at, set.count)
	})
}

// While all evaluators are busy, the goroutine that lists series waits. That time must not count as
// work.
func TestWaitingForEvaluatorsIsNotCountedAsWork(t *testing.T) {
	set := &sameSet{
		count: 40 * runtime.GOMAXPROCS(0) * batchSeries / 8, chunks: []chunks.Meta{chunkOf(t, begin, 10, nil)},
	}
	leaf := onlyLeaf(t, testQuery{text: "sum(x)", start: begin, end: begin})
	faketime.Test(t, func(t *testing.T) {
		ctx, cost := readcost.New(t.Context())
		defer cost.Work()()
		require.NoError(t, set.evaluate(ctx, leaf, func() { time.Sleep(time.Second) }))
		require.GreaterOrEqual(t, cost.Times().Total, 5*time.Second)
		require.Zero(t, cost.Times().Worked)
	})
}

// Blocks contain XOR2 chunks if they were written while the limit start_timestamps was set.
func TestFloatsWithStartTimestampsAreNotTreatedAsHistograms(t *testing.T) {
	c := chunkenc.NewXOR2Chunk()
	app, err := c.Appender()
	require.NoError(t, err)
	app.Append(begin-1, begin, 1)
	set := &sameSet{count: 2, chunks: []chunks.Meta{{MinTime: begin, MaxTime: begin, Chunk: c}}}
	require.NoError(t, set.evaluate(t.Context(), onlyLeaf(t, testQuery{text: "sum(x * 2)", start: begin}), func() {}))
}

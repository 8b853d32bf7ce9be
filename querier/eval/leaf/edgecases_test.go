package leaf

import (
	"context"
	"math"
	"sync/atomic"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/querier/eval/array"
)

// Evaluating a single series can take hours, so cancellation must also be checked within a series.
func TestCancellationInterruptsLongWindows(t *testing.T) {
	for _, function := range []string{"sum_over_time(x[15h])", "stddev_over_time(x[15h])"} {
		set := &sameSet{count: 1, chunks: []chunks.Meta{chunkOf(t, begin, 5000, nil)}}
		l := onlyLeaf(t, testQuery{text: function, start: begin + 15*hour, end: begin + 20*hour, step: scrape})
		ctx, cancel := context.WithCancel(t.Context())
		require.ErrorIs(t, set.evaluate(ctx, l, cancel), context.Canceled, function)
	}
}

// cancelAfter is a context that is canceled from the second time that its cause is requested.
type cancelAfter struct {
	context.Context //nolint:containedctx // The type is a context.
	checks          int
}

func (c *cancelAfter) Err() error {
	if c.checks++; c.checks > 1 {
		return context.Canceled
	}
	return nil
}

// After the last chunk, each step of rate still visits all counter resets in its window.
func TestCancellationInterruptsRateWithManyResets(t *testing.T) {
	l := onlyLeaf(t, testQuery{text: "rate(x[1d])", start: begin + 22*hour, end: begin + 22*hour + 5000, step: 1})
	b := &batch{
		spans: []array.Span{{End: l.grid.Steps()}},
		runs:  []samplemerge.Run{{Meta: chunkOf(t, begin, 5000, nil)}}, ends: []int{1},
		labels: []labels.Labels{labels.EmptyLabels()}, rows: make([]float64, l.grid.Steps()),
	}
	e, turns := newEvaluator(&cancelAfter{Context: context.Background()}, l, math.MinInt64), 0
	e.acquireCPU = func(context.Context) (func(), error) { return func() { turns++ }, nil }
	e.evaluate(b)
	require.ErrorIs(t, b.err, context.Canceled)
	require.Positive(t, turns)
}

// All tenants share the cores, so one series must not hold a core until it is done.
func TestLongSeriesTakesTurns(t *testing.T) {
	for _, function := range []string{"rate", "sum_over_time", "stddev_over_time"} {
		const start = begin + 22*hour
		l := onlyLeaf(t, testQuery{text: function + "(x[1d])", start: start, end: start + 5000, step: 1})
		source := sourceOf(&sameSet{count: 1, chunks: []chunks.Meta{chunkOf(t, begin, 5000, nil)}}, nil)
		held, turns := 0, 0
		source.AcquireCPU = func(context.Context) (func(), error) {
			require.Zero(t, held) // A single batch runs in this goroutine.
			held, turns = held+1, turns+1
			return func() { held-- }, nil
		}
		_, err := l.Evaluate(t.Context(), source)
		require.NoError(t, err)
		require.Zero(t, held)
		require.Greater(t, turns, 5, function)
	}
}

// panicking is a series set that panics after its second series.
type panicking struct {
	storage.ChunkSeriesSet
	n      int
	before func()
}

func (s *panicking) Next() bool {
	if s.n++; s.n > 2 {
		s.before()
		panic("a fault in a source")
	}
	return s.ChunkSeriesSet.Next()
}

// The caller recovers from a panic and closes the querier, which may unmap its chunks. No worker may
// still be reading them by then.
func TestWorkersFinishBeforePanicPropagates(t *testing.T) {
	l := onlyLeaf(t, testQuery{text: "sum_over_time(x[1h])", start: begin + hour, end: begin + hour + 40_000, step: 1})
	turns, reading, panics := atomic.Int64{}, atomic.Int64{}, make(chan struct{})
	source := sourceOf(&panicking{
		ChunkSeriesSet: &sameSet{count: 3, chunks: []chunks.Meta{chunkOf(t, begin, 5000, nil)}},
		before:         func() { close(panics) },
	}, nil)
	source.AcquireCPU = func(context.Context) (func(), error) {
		<-panics
		turns.Add(1)
		reading.Add(1)
		return func() { reading.Add(-1) }, nil
	}
	require.Panics(t, func() { _, _ = l.Evaluate(t.Context(), source) })
	require.Zero(t, reading.Load())
	require.EqualValues(t, 20, turns.Load(), "both series take 10 turns")
}

// denseChunks returns chunks with a sample in every millisecond, which take a few bytes each.
func denseChunks(t *testing.T, count int) (metas []chunks.Meta) {
	var encoder packchunk.Encoder
	points := make([]promql.FPoint, packchunk.MaxSamples)
	for n := range count {
		for i := range points {
			points[i].T = begin + int64(n*len(points)+i)
		}
		data, err := encoder.Append(nil, points)
		require.NoError(t, err)
		c, err := packchunk.FromData(packchunk.Encoding, data)
		require.NoError(t, err)
		metas = append(metas, chunks.Meta{MinTime: points[0].T, MaxTime: points[len(points)-1].T, Chunk: c})
	}
	return metas
}

func TestDecodingPackedChunksTakesTurns(t *testing.T) {
	const count = 4 * samplesPerTurn / packchunk.MaxSamples
	l := onlyLeaf(t, testQuery{
		text: "max_over_time(x[2ms])", start: begin + 9, end: begin + count*packchunk.MaxSamples,
		step: packchunk.MaxSamples,
	})
	turns := 0
	require.NoError(t, (&sameSet{count: 1, chunks: denseChunks(t, count)}).evaluate(t.Context(), l, func() { turns++ }))
	require.GreaterOrEqual(t, turns, 3)
}

func TestLongOverlapIsNotDecodedAtOnce(t *testing.T) {
	dense := denseChunks(t, 2*maxWindowPoints/packchunk.MaxSamples)
	var runs []samplemerge.Run
	for _, meta := range dense {
		runs = append(runs, samplemerge.Run{Meta: meta})
	}
	points, err := appendFromIterator(nil, samplemerge.SamplesOfRuns(runs, begin, begin+hour, nil))
	require.ErrorIs(t, err, errLongOverlap)
	require.Len(t, points, maxWindowPoints)
}

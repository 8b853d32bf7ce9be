package leaf

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"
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
	reading, panics := atomic.Int64{}, make(chan struct{})
	source := sourceOf(&panicking{
		ChunkSeriesSet: &sameSet{count: 3, chunks: []chunks.Meta{chunkOf(t, begin, 5000, nil)}},
		before:         func() { reading.Store(2); close(panics) },
	}, nil)
	source.AcquireCPU = func(context.Context) (func(), error) {
		<-panics
		return func() { reading.Add(-1) }, nil
	}
	require.Panics(t, func() { _, _ = l.Evaluate(t.Context(), source) })
	require.Zero(t, reading.Load())
}

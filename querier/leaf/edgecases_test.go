package leaf

import (
	"context"
	"fmt"
	"math"
	"sync/atomic"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
)

// plainDB returns a TSDB with three series that have one sample per second.
func plainDB(t *testing.T, samples int) db {
	stored := openDB(t)
	app := stored.AppenderV2(t.Context())
	for i := range int64(samples) {
		for n := range 3 {
			_, err := app.Append(0, labels.FromStrings(labels.MetricName, "x", "n", fmt.Sprint(n)), 0, begin+1000*i,
				float64(i), nil, nil, storage.AOptions{})
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())
	return db{stored}
}

func TestSubMillisecondDurationsAreNotPlannedAsLeaves(t *testing.T) {
	from, engine := plainDB(t, 200), newPrometheusEngine()
	for _, text := range []string{
		"max_over_time(sum(x)[5m:0.0001])",
		"rate(x[60.0001]) / rate(x[60.0009])",
		"rate(x[1m] offset 1.0009) / rate(x[1m] offset 1.0001)",
	} {
		q := testQuery{text: text, start: begin + 2*minute}
		got, _, leaves := q.runWithLeaves(engine, from)
		require.Equal(t, q.run(engine, from), got)
		require.Zero(t, leaves)
	}
}

// Evaluating a single series can take hours, so cancellation must also be checked within a series.
func TestCancellationInterruptsLongWindows(t *testing.T) {
	from := plainDB(t, 5000)
	for _, function := range []string{"sum_over_time(x[1h])", "stddev_over_time(x[1h])"} {
		l := onlyLeaf(t, testQuery{text: function, start: begin + hour, end: begin + hour + 1000*1000, step: 1000})
		chunks, err := from.ChunkQuerier(begin, begin+5*hour)
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		source := sourceOf(t.Context(), chunks, func(labels.Labels, int64) error { return nil })
		source.AcquireCPU = func(context.Context) (func(), error) { cancel(); return func() {}, nil }
		_, err = l.Evaluate(ctx, source)
		require.ErrorIs(t, err, context.Canceled, function)
		require.NoError(t, chunks.Close())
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

// Prometheus' engine recovers from a panic and closes the querier, which may unmap its chunks. No
// worker may still be reading them by then.
func TestWorkersFinishBeforePanicPropagates(t *testing.T) {
	from := plainDB(t, 5000)
	l := onlyLeaf(t, testQuery{text: "sum_over_time(x[1h])", start: begin + hour, end: begin + hour + 40_000, step: 1})
	chunks, err := from.ChunkQuerier(math.MinInt64, math.MaxInt64)
	require.NoError(t, err)
	source, reading, panics := sourceOf(t.Context(), chunks, nil), atomic.Int64{}, make(chan struct{})
	selected := source.Select
	source.Select = func(mint, maxt int64, ms []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
		set, first := selected(mint, maxt, ms)
		return &panicking{ChunkSeriesSet: set, before: func() { reading.Store(2); close(panics) }}, first
	}
	source.AcquireCPU = func(context.Context) (func(), error) {
		<-panics
		return func() { reading.Add(-1) }, nil
	}
	require.Panics(t, func() { _, _ = l.Evaluate(t.Context(), source) })
	require.Zero(t, reading.Load())
	require.NoError(t, chunks.Close())
}

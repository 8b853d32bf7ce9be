package leaf

import (
	"context"
	"math"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
)

// The tests in package eval compare the results of leaves with Prometheus' engine.

const (
	scrape = 15_000
	minute = 60_000
	hour   = 60 * minute
	begin  = 1_700_000_000_000
)

// testQuery is a PromQL expression with its timestamps in milliseconds.
type testQuery struct {
	text             string
	start, end, step int64 // step is 0 for an instant query
}

// onlyLeaf returns the leaf of a query that consists of exactly one.
func onlyLeaf(t testing.TB, q testQuery) *Leaf {
	e, err := parser.NewParser(parser.Options{}).ParseExpr(q.text)
	require.NoError(t, err)
	l := New(e, array.Grid{Start: q.start, End: max(q.start, q.end), Step: max(1, q.step)}, 5*minute, false)
	require.NotNil(t, l)
	ShareReads([]*Leaf{l})
	return l
}

// unlimited is an array.Budget without a limit.
type unlimited struct{}

func (unlimited) HoldRow(labels.Labels, int64) error { return nil }
func (unlimited) Spend(int64) error                  { return nil }

// sourceOf returns a Source that selects set, and calls onAcquire for each batch.
func sourceOf(set storage.ChunkSeriesSet, onAcquire func()) Source {
	return Source{
		Select: func(*rollup.Windows, []*labels.Matcher) (storage.ChunkSeriesSet, int64) {
			return set, math.MinInt64
		},
		Arena:      array.NewArena(&array.Pool{}, unlimited{}),
		AcquireCPU: func(context.Context) (func(), error) { onAcquire(); return func() {}, nil },
	}
}

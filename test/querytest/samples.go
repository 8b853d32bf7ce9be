package querytest

import (
	"context"
	"fmt"
	"slices"
	"sort"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"
	"github.com/stretchr/testify/require"
)

// Point is a float sample of the series m{i="<Series>"}. It implements chunks.Sample.
type Point struct {
	Series int
	Time   int64
	Value  float64
}

// Labels returns the labels of the series.
func (p Point) Labels() labels.Labels {
	return labels.FromStrings("__name__", "m", "i", fmt.Sprint(p.Series))
}

// T implements chunks.Sample.
func (p Point) T() int64 { return p.Time }

// ST implements chunks.Sample.
func (p Point) ST() int64 { return 0 }

// F implements chunks.Sample.
func (p Point) F() float64 { return p.Value }

// H implements chunks.Sample.
func (p Point) H() *histogram.Histogram { return nil }

// FH implements chunks.Sample.
func (p Point) FH() *histogram.FloatHistogram { return nil }

// Type implements chunks.Sample.
func (p Point) Type() chunkenc.ValueType { return chunkenc.ValFloat }

// Copy implements chunks.Sample.
func (p Point) Copy() chunks.Sample { return p }

// Points returns one point per step in [from, to), distributed over three series.
func Points(from, to, step int64) (out []Point) {
	for t := from; t < to; t += step {
		out = append(out, Point{Series: int(t/step) % 3, Time: t, Value: float64(t)})
	}
	return out
}

// RecentPoints returns n points per series, one per minute, starting 11 hours before Now.
func RecentPoints(series, n int) (out []Point) {
	for i := range series {
		for j := range n {
			out = append(out,
				Point{Series: i, Time: Now().Add(-11*time.Hour).UnixMilli() + int64(j)*60_000, Value: float64(i)})
		}
	}
	return out
}

// ListQuerier is a storage.ChunkQuerier over points in memory. It ignores matchers, and
// fails the test if Select is called after Close.
type ListQuerier struct {
	TB         testing.TB
	Points     []Point
	Mint, Maxt int64
	Closed     int
	OnSelect   func()
	Err        error
	Warning    error
}

// Series returns the series with points in [Mint, Maxt], sorted by labels.
func (q *ListQuerier) Series() []storage.Series {
	bySeries := map[int][]chunks.Sample{}
	for _, p := range q.Points {
		if q.Mint <= p.Time && p.Time <= q.Maxt {
			bySeries[p.Series] = append(bySeries[p.Series], p)
		}
	}
	var out []storage.Series
	for i, samples := range bySeries {
		slices.SortFunc(samples, func(a, b chunks.Sample) int { return int(a.T() - b.T()) })
		out = append(out, storage.NewListSeries(Point{Series: i}.Labels(), samples))
	}
	sort.Slice(out, func(i, j int) bool { return labels.Compare(out[i].Labels(), out[j].Labels()) < 0 })
	return out
}

// Select implements storage.ChunkQuerier.
func (q *ListQuerier) Select(
	context.Context, bool, *storage.SelectHints, ...*labels.Matcher,
) storage.ChunkSeriesSet {
	require.Zero(q.TB, q.Closed, "used after Close")
	if q.OnSelect != nil {
		q.OnSelect()
	}
	if q.Err != nil {
		return storage.ErrChunkSeriesSet(q.Err)
	}
	return storage.NewSeriesSetToChunkSet(&ListSet{Series: q.Series(), Warning: q.Warning})
}

// LabelValues implements storage.ChunkQuerier.
func (q *ListQuerier) LabelValues(
	_ context.Context, name string, _ *storage.LabelHints, _ ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	var out []string
	for _, s := range q.Series() {
		out = append(out, s.Labels().Get(name))
	}
	slices.Sort(out)
	return slices.Compact(out), (&ListSet{Warning: q.Warning}).Warnings(), q.Err
}

// LabelNames implements storage.ChunkQuerier.
func (q *ListQuerier) LabelNames(
	context.Context, *storage.LabelHints, ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return []string{"__name__", "i"}, nil, q.Err
}

// Close implements storage.ChunkQuerier.
func (q *ListQuerier) Close() error { q.Closed++; return nil }

// ListSet is a storage.SeriesSet over series in memory.
type ListSet struct {
	Series  []storage.Series
	Current storage.Series
	Warning error
}

// Next implements storage.SeriesSet.
func (s *ListSet) Next() bool {
	if len(s.Series) == 0 {
		return false
	}
	s.Current, s.Series = s.Series[0], s.Series[1:]
	return true
}

// At implements storage.SeriesSet.
func (s *ListSet) At() storage.Series { return s.Current }

// Err implements storage.SeriesSet.
func (s *ListSet) Err() error { return nil }

// Warnings implements storage.SeriesSet.
func (s *ListSet) Warnings() annotations.Annotations {
	if s.Warning == nil {
		return nil
	}
	return annotations.New().Add(s.Warning)
}

// Dump formats all samples of a series set as text.
func Dump(t testing.TB, set storage.SeriesSet) string {
	t.Helper()
	var b strings.Builder
	for set.Next() {
		fmt.Fprintln(&b, set.At().Labels())
		it := set.At().Iterator(nil)
		for it.Next() != chunkenc.ValNone {
			ts, v := it.At()
			fmt.Fprintln(&b, ts, v)
		}
		require.NoError(t, it.Err())
	}
	require.NoError(t, set.Err())
	return b.String()
}

// DumpPoints formats the points in [mint, maxt] as Dump does.
func DumpPoints(t testing.TB, points []Point, mint, maxt int64) string {
	t.Helper()
	return Dump(t, &ListSet{Series: (&ListQuerier{Points: points, Mint: mint, Maxt: maxt}).Series()})
}

package gapfill

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
)

// sample is a counter whose value is its time.
type sample struct {
	t                  int64
	stale, isHistogram bool
}

func (s sample) T() int64                    { return s.t }
func (sample) ST() int64                     { return 0 }
func (sample) FH() *histogram.FloatHistogram { return nil }
func (s sample) Copy() chunks.Sample         { return s }

func (s sample) F() float64 {
	if s.stale {
		return math.Float64frombits(value.StaleNaN)
	}
	return float64(s.t)
}

func (s sample) H() *histogram.Histogram {
	return &histogram.Histogram{Count: uint64(s.t), ZeroCount: uint64(s.t), Sum: s.F()}
}

func (s sample) Type() chunkenc.ValueType {
	if s.isHistogram {
		return chunkenc.ValHistogram
	}
	return chunkenc.ValFloat
}

// parse returns a series with samples at the given seconds. The suffix "x" denotes a stale marker.
func parse(t *testing.T, text string, isHistogram bool) storage.ChunkSeries {
	var samples []chunks.Sample
	for field := range strings.FieldsSeq(text) {
		number, stale := strings.CutSuffix(field, "x")
		seconds, err := strconv.ParseInt(number, 10, 64)
		require.NoError(t, err)
		samples = append(samples, sample{seconds * 1000, stale, isHistogram})
	}
	return storage.NewSeriesToChunkEncoder(storage.NewListSeries(labels.FromStrings("a", "b"), samples))
}

func TestReplicasFillGaps(t *testing.T) {
	for name, c := range map[string]struct{ replicas, want string }{
		"no gap":              {"0 15 30 45 | 7 22 37 52", "0 15 30 45"},
		"equal times":         {"0 15 45 | 0 15 30 45", "0 15 30 45"},
		"long interval":       {"0 600 1200 | 300 900", "0 600 1200"},
		"gap":                 {"0 15 90 105 | 7 22 37 52 67 82 97", "0 15 37 52 67 90 105"},
		"alternating gaps":    {"0 15 60 75 | 31 46 61 76 91", "0 15 31 46 60 75 91"},
		"margin for clocks":   {"0 1 12 13 | 2 3 4 5 6 7 8 9 10 11", "0 1 6 7 12 13"},
		"three replicas":      {"0 15 | 1 16 31 46 | 2 17 32 47 62", "0 15 31 46 62"},
		"first loses target":  {"0 15 30x | 2 17 32 47", "0 15 32 47"},
		"second loses target": {"0 15 30 45 | 2 17x", "0 15 30 45"},
		"target ends":         {"0 15 30x | 2 17 32x", "0 15 30x 32x"},
		"second sees the end": {"0 15 | 2 17 32x", "0 15 32x"},
		"target returns late": {"0 15 30x | 200 215", "0 15 30x 200 215"},
	} {
		for _, isHistogram := range []bool{false, true} {
			var copies series
			for text := range strings.SplitSeq(c.replicas, "|") {
				copies = append(copies, parse(t, text, isHistogram))
			}
			var got []string
			it := samplemerge.Samples(copies, math.MinInt64, math.MaxInt64).Iterator(nil)
			for c := newCursor(it); c.current.exists; c.advance(false) {
				got = append(got, strconv.FormatInt(c.current.t/1000, 10)+map[bool]string{true: "x"}[c.current.stale])
			}
			require.NoError(t, it.Err())
			require.Equal(t, c.want, strings.Join(got, " "), name)
		}
	}
}

func TestUnreadableReplicaFailsTheSeries(t *testing.T) {
	broken := errors.New("broken")
	it := series{parse(t, "0 15", false), &storage.ChunkSeriesEntry{
		ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator { return failedIterator{broken} },
	}}.Iterator(nil)
	require.False(t, it.Next())
	require.ErrorIs(t, it.Err(), broken)
}

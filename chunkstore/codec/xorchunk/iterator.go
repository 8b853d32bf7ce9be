package xorchunk

import (
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// milliseconds is a timestamp. The alias stops go vet from mistaking Seek for io.Seeker's method.
type milliseconds = int64

// Iterator is like c.Iterator, but faster for XOR chunks and for integer histograms. It uses the iterator of c for
// other chunks, and for the error of a corrupt one.
func Iterator(c chunkenc.Chunk, reuse chunkenc.Iterator) chunkenc.Iterator {
	inner := c
	if w, ok := c.(interface{ Unwrap() chunkenc.Chunk }); ok {
		inner = w.Unwrap()
	}
	switch inner.(type) {
	case *chunkenc.XORChunk:
		it, ok := reuse.(*floatIterator)
		if !ok {
			it = &floatIterator{}
		}
		var err error
		if it.points, err = it.decoder.Append(it.points[:0], inner.Bytes()); err == nil {
			it.at = -1
			return it
		}
	case *chunkenc.HistogramChunk:
		it, ok := reuse.(*histogramIterator)
		if !ok {
			it = &histogramIterator{}
		}
		if it.reset(c, inner.Bytes()) {
			return it
		}
	}
	return c.Iterator(reuse)
}

// floatIterator reads the decoded samples of a float chunk.
type floatIterator struct {
	decoder Decoder
	points  []promql.FPoint
	at      int
}

func (it *floatIterator) Next() chunkenc.ValueType {
	if it.at+1 == len(it.points) {
		return chunkenc.ValNone
	}
	it.at++
	return chunkenc.ValFloat
}

func (it *floatIterator) Seek(t milliseconds) chunkenc.ValueType {
	if len(it.points) == 0 {
		return chunkenc.ValNone
	}
	from := max(it.at, 0)
	skipped := slices.IndexFunc(it.points[from:], func(p promql.FPoint) bool { return p.T >= t })
	if skipped < 0 {
		it.at = len(it.points) - 1
		return chunkenc.ValNone
	}
	it.at = from + skipped
	return chunkenc.ValFloat
}

func (it *floatIterator) At() (int64, float64) { return it.points[it.at].T, it.points[it.at].F }
func (it *floatIterator) AtT() int64           { return it.points[it.at].T }
func (*floatIterator) AtST() int64             { return 0 }
func (*floatIterator) Err() error              { return nil }

func (*floatIterator) AtHistogram(*histogram.Histogram) (int64, *histogram.Histogram) {
	panic("cannot read a histogram from a float chunk")
}

func (*floatIterator) AtFloatHistogram(*histogram.FloatHistogram) (int64, *histogram.FloatHistogram) {
	panic("cannot read a histogram from a float chunk")
}

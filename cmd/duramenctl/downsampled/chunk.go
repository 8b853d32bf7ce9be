package downsampled

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
)

// aggregateEncoding identifies a downsampled chunk. Such a chunk contains five Prometheus chunks: the
// count, sum, minimum, maximum and counter value of each interval. Each is stored as a uvarint length,
// an encoding byte and the data. An absent aggregate has only the length 0.
const aggregateEncoding chunkenc.Encoding = 0xff

var errMalformed = errors.New("malformed downsampled chunk")

// pool lets the Prometheus chunk reader return downsampled chunks.
type pool struct{ chunkenc.Pool }

// aggregateChunk carries the bytes of a downsampled chunk. The embedded chunk is empty.
type aggregateChunk struct {
	chunkenc.Chunk

	data []byte
}

func (p pool) Get(e chunkenc.Encoding, data []byte) (chunkenc.Chunk, error) {
	if e == aggregateEncoding {
		return aggregateChunk{chunkenc.NewXORChunk(), data}, nil
	}
	return p.Pool.Get(e, data)
}

// convertChunk returns the samples that represent a chunk. Float counters keep their last value in
// each interval. Other series get the average.
func convertChunk(c chunkenc.Chunk, isCounter bool) (_ []sample, err error) {
	// The Prometheus decoders trust their input and can panic on a malformed chunk.
	defer func() {
		if cause := recover(); cause != nil {
			err = fmt.Errorf("%w: %v", errMalformed, cause)
		}
	}()
	aggregates, ok := c.(aggregateChunk)
	if !ok {
		return decode(c) // Some Thanos releases left ordinary chunks in downsampled blocks.
	}

	var counts, sums, minima, maxima, counter []sample
	data := aggregates.data
	for _, into := range []*[]sample{&counts, &sums, &minima, &maxima, &counter} {
		if *into, data, err = nextAggregate(data); err != nil {
			return nil, err
		}
	}
	if isCounter && len(maxima) > 0 {
		return restoreCounter(counter, minima, maxima), nil
	}

	// The sums of histograms are always marked as gauges. The counter aggregate has the original type.
	hint := histogram.UnknownCounterReset
	if len(counter) > 0 && counter[0].h != nil && counter[0].h.CounterResetHint == histogram.GaugeType {
		hint = histogram.GaugeType
	}
	return average(sums, counts, hint)
}

// nextAggregate decodes the aggregate at the start of data, and returns the remaining bytes.
func nextAggregate(data []byte) (samples []sample, rest []byte, _ error) {
	size, n := binary.Uvarint(data)
	if n <= 0 {
		return nil, nil, errMalformed
	}
	if data = data[n:]; size == 0 {
		return nil, data, nil
	}
	if size >= uint64(len(data)) {
		return nil, nil, errMalformed
	}
	c, err := chunkenc.FromData(chunkenc.Encoding(data[0]), data[1:1+size])
	if err == nil {
		samples, err = decode(c)
	}
	return samples, data[1+size:], err
}

func decode(c chunkenc.Chunk) (samples []sample, _ error) {
	it := c.Iterator(nil)
	for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
		var s sample
		if kind == chunkenc.ValFloat {
			s.t, s.v = it.At()
		} else {
			s.t, s.h = it.AtFloatHistogram(&histogram.FloatHistogram{})
		}
		samples = append(samples, s)
	}
	return samples, it.Err()
}

// average divides the sums by the counts, in place. Histograms get the given hint.
func average(sums, counts []sample, hint histogram.CounterResetHint) ([]sample, error) {
	for i := range sums {
		s := &sums[i]
		// Thanos loses the earlier sums of a chunk if the layout of a histogram changes incompatibly.
		for len(counts) > 0 && counts[0].t < s.t {
			counts = counts[1:]
		}
		if len(counts) == 0 || counts[0].t != s.t || counts[0].v < 1 {
			return nil, fmt.Errorf("%w: no count at timestamp %d", errMalformed, s.t)
		}
		s.v /= counts[0].v
		if s.h != nil {
			s.h.Div(counts[0].v).CounterResetHint = hint
		}
	}
	return sums, nil
}

// sample is a float sample, or a histogram sample if h is set. It implements chunks.Sample.
type sample struct {
	t int64
	v float64
	h *histogram.FloatHistogram

	// The time of a minimum or maximum is unknown. It lies in [t-earlier, t+later].
	earlier, later int64
}

// within reports whether the sample certainly belongs to [mint, maxt). An adjacent raw block can
// contain the other samples, and a repeated counter reset would appear as a large increase.
func (s *sample) within(mint, maxt int64) bool { return mint <= s.t-s.earlier && s.t+s.later < maxt }

func (s *sample) T() int64                      { return s.t }
func (*sample) ST() int64                       { return 0 }
func (s *sample) F() float64                    { return s.v }
func (*sample) H() *histogram.Histogram         { return nil }
func (s *sample) FH() *histogram.FloatHistogram { return s.h }

func (s *sample) Type() chunkenc.ValueType {
	if s.h != nil {
		return chunkenc.ValFloatHistogram
	}
	return chunkenc.ValFloat
}

func (s *sample) Copy() chunks.Sample {
	c := *s
	if s.h != nil {
		c.h = s.h.Copy()
	}
	return &c
}

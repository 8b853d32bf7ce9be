package packchunk

import (
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/prometheus/prometheus/promql"
)

// Encoder creates packed chunks. The zero value is ready to use. It reuses its buffers and is not safe
// for concurrent use.
type Encoder struct {
	columns columnEncoder

	// first, gaps and times describe the timestamps of the previous chunk. The series of a target often
	// follow each other.
	first int64
	gaps  []int64
	times []byte

	values                      []float64
	runs, integers, corrections []int64
}

// Append appends the chunk of the given samples to dst. It returns an error unless there are 1 to MaxSamples
// samples with increasing timestamps.
func (e *Encoder) Append(dst []byte, points []promql.FPoint) ([]byte, error) {
	if len(points) == 0 || len(points) > MaxSamples {
		return dst, fmt.Errorf("cannot pack %d samples into one chunk, must be 1 to %d", len(points), MaxSamples)
	}
	if err := e.encodeTimes(points); err != nil {
		return dst, err
	}
	dst = append(binary.AppendUvarint(dst, uint64(len(e.times))), e.times...)
	return e.appendValues(dst, points), nil
}

// encodeTimes sets e.times. Equal timestamps always result in equal bytes.
func (e *Encoder) encodeTimes(points []promql.FPoint) error {
	gaps := resize(&e.integers, len(points)-1)
	for i := range gaps {
		if points[i+1].T <= points[i].T {
			return fmt.Errorf("sample at %d follows a sample at %d", points[i+1].T, points[i].T)
		}
		gaps[i] = points[i+1].T - points[i].T
	}
	if len(e.times) > 0 && e.first == points[0].T && slices.Equal(gaps, e.gaps) {
		return nil
	}

	e.first, e.gaps = points[0].T, append(e.gaps[:0], gaps...)
	e.times = binary.AppendVarint(binary.AppendUvarint(e.times[:0], uint64(len(points))), e.first)
	e.times = e.columns.appendList(e.times, gaps, 0)
	return nil
}

func (e *Encoder) appendValues(dst []byte, points []promql.FPoint) []byte {
	// The length of the last run follows from the number of timestamps.
	e.values, e.runs = append(e.values[:0], points[0].F), e.runs[:0]
	for i, start := 1, 0; i < len(points); i++ {
		if math.Float64bits(points[i].F) != math.Float64bits(points[i-1].F) {
			e.values, e.runs = append(e.values, points[i].F), append(e.runs, int64(i-start))
			start = i
		}
	}

	s := chooseScale(e.values)
	integers, corrections := resize(&e.integers, len(e.values)), resize(&e.corrections, len(e.values))
	previous, flags := int64(0), byte(0)
	for i, f := range e.values {
		previous, corrections[i] = s.split(f, previous)
		integers[i] = previous
		if corrections[i] != 0 {
			flags = flagCorrected
		}
	}

	dst = append(binary.AppendUvarint(dst, uint64(len(e.values))), byte(s)|flags)
	dst = e.columns.appendList(dst, e.runs, 0)
	dst = e.columns.append(dst, integers)
	if flags != 0 {
		dst = e.columns.append(dst, corrections)
	}
	return dst
}

// resize sets the length of *buf to n and returns it. The contents are undefined.
func resize[T any](buf *[]T, n int) []T {
	*buf = slices.Grow((*buf)[:0], n)[:n]
	return *buf
}

// Package rollup summarizes a series so that most queries over long time ranges read far fewer samples,
// and still return exactly the same result.
//
// A rollup chunk holds one UTC day of a series. It divides the day into intervals, usually hours, which
// are open on the left like PromQL windows. For each interval, it keeps:
//   - the key samples: the first, last, lowest and highest value, both sides of each counter reset, and
//     all staleness markers;
//   - the tail: all samples of the last 5 minutes, and at least the last two values;
//   - the number of values, and their sum if the day has only integers.
//
// The other samples of an interval form a Hole. Encoder creates chunks, Windows.Fit decides whether
// a query can use them, and Decode and Expand read them. The package does no I/O.
// docs/concepts/rollups.md describes how rollups are built and used.
package rollup

import (
	"errors"
	"strings"

	"github.com/prometheus/prometheus/tsdb/chunkenc"
)

// These durations are in milliseconds. Days and weeks are counted from the Unix epoch, so a week starts
// on Thursday at 00:00 UTC.
const (
	minute int64 = 60_000
	// Tail is the length of the end of an interval in which all samples are kept.
	Tail = 5 * minute
	// Day is the time range of a chunk.
	Day = 24 * 60 * minute
	// Week is the time range of a rollup in the bucket.
	Week = 7 * Day
)

// Encoding identifies rollup chunks. Prometheus numbers its encodings from 1, and uses the top bit as a flag.
const Encoding chunkenc.Encoding = 0x70

var (
	// ErrNeedsSamples means that the result depends on samples that the rollup omits.
	ErrNeedsSamples = errors.New("the rollup omits samples that the query needs")
	// ErrHistograms means that a chunk must be read with Expand instead of Decode.
	ErrHistograms = errors.New("the rollup chunk contains native histograms")
	// ErrCorrupt means that a chunk cannot be decoded.
	ErrCorrupt = errors.New("rollup chunk is corrupt")
)

// A chunk starts with one of these kinds, followed by the number of stored samples as a uvarint.
const (
	kindFloats     = iota // see floatEncoder
	kindHistograms        // see histogramEncoder
	// kindTooLarge marks a day that exceeds maxSamples or maxBytes, or has start timestamps. Only its number of
	// samples follows.
	kindTooLarge
	// kindPackedFloats has a schedule, with its size, before the number of stored samples. See floatEncoder.
	kindPackedFloats
)

// PackedPrefix starts the chunks whose schedule package timelist can share.
const PackedPrefix = string(rune(kindPackedFloats))

// maxSamples and maxBytes limit the memory that is needed to encode or decode a chunk.
const (
	maxSamples = 1 << 20
	maxBytes   = 4 << 20
)

// Hole describes the values of one or more intervals that are missing from the decoded samples.
type Hole struct {
	// Time is the timestamp of the intervals' first value. A window that Windows.Fit accepts contains
	// the whole hole if it contains this timestamp, and otherwise no part of it.
	Time  int64
	Count int
	// Sum is the sum of the values modulo 2^64. It is valid only for NeedSum.
	Sum int64
}

// Chunk lets a rollup chunk pass through code that transports Prometheus chunks. Its iterator always
// fails with ErrNeedsSamples, so such code cannot mistake the stored samples for the whole series.
type Chunk struct{ data []byte }

// NewChunk returns the chunk that is encoded in data. It neither copies nor validates data.
func NewChunk(data []byte) *Chunk { return &Chunk{data} }

// Bytes returns the encoded chunk.
func (c *Chunk) Bytes() []byte { return c.data }

// Reset replaces the encoded chunk.
func (c *Chunk) Reset(data []byte) { c.data = data }

// NumSamples returns the number of stored samples. It returns at least 1, because callers skip empty chunks.
func (c *Chunk) NumSamples() int {
	_, h := openChunk(c.data)
	return int(min(max(h.stored, 1), maxSamples))
}

// Encoding returns the constant Encoding.
func (*Chunk) Encoding() chunkenc.Encoding { return Encoding }

// Compact does nothing.
func (*Chunk) Compact() {}

// Appender returns ErrNeedsSamples.
func (*Chunk) Appender() (chunkenc.Appender, error) { return nil, ErrNeedsSamples }

// Iterator returns an iterator that has no samples and fails with ErrNeedsSamples.
func (*Chunk) Iterator(chunkenc.Iterator) chunkenc.Iterator {
	return failingIterator{chunkenc.NewNopIterator()}
}

type failingIterator struct{ chunkenc.Iterator }

func (failingIterator) Err() error { return ErrNeedsSamples }

// HasHistograms reports whether an encoded chunk contains native histograms.
func HasHistograms(data []byte) bool { return len(data) > 0 && data[0] == kindHistograms }

// IsCounterName reports whether a metric name has a suffix that Prometheus expects of counters.
func IsCounterName(name string) bool {
	return strings.HasSuffix(name, "_total") || strings.HasSuffix(name, "_sum") ||
		strings.HasSuffix(name, "_count") || strings.HasSuffix(name, "_bucket")
}

// DayOf returns the start of the UTC day that contains the timestamp t.
func DayOf(t int64) int64 { return t - modulo(t, Day) }

// intervalEnd returns the inclusive end of the interval that contains the timestamp t.
func intervalEnd(t, interval int64) int64 { return t + modulo(-t, interval) }

// modulo is like the % operator, but its result is never negative.
func modulo(a, b int64) int64 {
	if a %= b; a < 0 {
		return a + b
	}
	return a
}

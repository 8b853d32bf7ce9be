package serieslimit

import (
	"cmp"
	"context"
	"errors"
	"hash/maphash"
	"math"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// The tenant's series limit also limits the total size of its series. See
// docs/concepts/series-and-memory.md.
const (
	// bytesPerSeries is the mean size up to which series can reach the limit on their number. It
	// fits an Istio series with the labels of its pod.
	bytesPerSeries = 3 << 10
	// baseBytes is added for each tenant, because a few series share few labels.
	baseBytes = 1 << 20
	// histogramExtraPercent is how far histograms may exceed the size limit and the share of memory. The existing
	// series of a tenant can therefore still gain buckets while its new series are rejected.
	histogramExtraPercent = 25
)

// These constants estimate the heap of a TSDB head. TestSeriesLimitBoundsHeap checks them.
const (
	seriesBytes  = 1024 // for each series; the size limit omits it
	postingBytes = 10   // for each label of each series, including the lengths of its name and value
	pairBytes    = 128  // for each distinct pair of label name and value
	nameBytes    = 512  // for each distinct label name, which has its own map of values
	// elementBytes applies to each bucket, span and custom bound of a native histogram. The head keeps
	// the last sample, and the chunk encoder keeps two more words per bucket.
	elementBytes = 24
	// freeElements are not counted, so that most histogram samples need no lock and no lookup.
	freeElements = 64
)

// headSize estimates the part of a head's memory that depends on the content of its series. It is
// not safe for concurrent use.
type headSize struct {
	bytes int
	// valueBytes is the length of the distinct label values, which a head compaction copies twice.
	valueBytes int

	// pairs counts the series of each label pair, and names counts the pairs of each label name. The
	// keys are hashes, because a string would keep the labels of a deleted series in memory. A
	// collision omits one entry from the estimate. The random seed keeps clients from causing one.
	seed         maphash.Seed
	pairs, names refCounts
	// histograms holds the highest HistogramBytes of each series, unless that is 0.
	histograms map[storage.SeriesRef]int
}

// refCounts holds a positive count for each key.
type refCounts map[uint64]int32

// add adds delta to the count of a key, and reports whether that has created or removed the key.
func (c refCounts) add(key uint64, delta int) bool {
	before := len(c)
	if c[key] += int32(delta); delta < 0 && c[key] <= 0 {
		delete(c, key)
	}
	return len(c) != before
}

// addLabels counts the labels of a series. delta is 1 for a new series, and -1 for a deleted series.
func (s *headSize) addLabels(series labels.Labels, delta int) {
	series.Range(func(l labels.Label) { s.addLabel(l, delta) })
}

// addLabel counts a label for delta series.
func (s *headSize) addLabel(l labels.Label, delta int) {
	n := postingBytes + len(l.Name) + len(l.Value)
	if l.Name == model.MetricNameLabel {
		n += len(l.Value) // The tracker of active series may hold a copy.
	}
	s.bytes += delta * n

	// The upper half of the key is the name, so that only pairs with the same name can collide.
	name, sign := maphash.String(s.seed, l.Name)<<32, cmp.Compare(delta, 0)
	if s.pairs.add(name|maphash.String(s.seed, l.Value)>>32, delta) {
		s.bytes += sign * pairBytes
		s.valueBytes += sign * len(l.Value)
		if s.names.add(name, sign) {
			s.bytes += sign * nameBytes
		}
	}
}

func (s *headSize) growHistogram(ref storage.SeriesRef, bytes int) {
	if growth := bytes - s.histograms[ref]; growth > 0 {
		s.histograms[ref] = bytes
		s.bytes += growth
	}
}

func (s *headSize) remove(ref storage.SeriesRef, series labels.Labels) {
	s.addLabels(series, -1)
	s.bytes -= s.histograms[ref]
	delete(s.histograms, ref)
}

// measureHead returns the size of the series in a head. The head must not change during the call.
func measureHead(ctx context.Context, head *tsdb.Head) (s headSize, err error) {
	s = headSize{
		seed: maphash.MakeSeed(), pairs: refCounts{}, names: refCounts{}, histograms: map[storage.SeriesRef]int{},
	}
	reader, err := head.Index()
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, reader.Close()) }()

	// Counting postings is several times faster than reading the labels of each series.
	names, err := reader.LabelNames(ctx)
	for _, name := range names {
		err = errors.Join(err, s.measureLabel(ctx, reader, name))
	}
	if err != nil || head.NumNativeHistogramSeries() == 0 {
		return s, err
	}
	return s, s.measureHistograms(ctx, head, reader)
}

func (s *headSize) measureLabel(ctx context.Context, reader tsdb.IndexReader, name string) error {
	values, err := reader.LabelValues(ctx, name, nil)
	if err != nil {
		return err
	}
	for _, value := range values {
		postings, err := reader.Postings(ctx, name, value)
		if err != nil {
			return err
		}
		n := 0
		for postings.Next() {
			n++
		}
		s.addLabel(labels.Label{Name: name, Value: value}, n)
	}
	return nil
}

func (s *headSize) measureHistograms(ctx context.Context, head *tsdb.Head, reader tsdb.IndexReader) (err error) {
	name, value := index.AllPostingsKey()
	postings, err := reader.Postings(ctx, name, value)
	if err != nil {
		return err
	}
	chunkReader, err := head.Chunks()
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, chunkReader.Close()) }()

	var builder labels.ScratchBuilder
	var metas []chunks.Meta
	for postings.Next() {
		if err := reader.Series(postings.At(), &builder, &metas); errors.Is(err, storage.ErrNotFound) {
			continue // The replay has deleted the series.
		} else if err != nil {
			return err
		}
		if len(metas) == 0 {
			continue
		}
		chunk, _, err := chunkReader.ChunkOrIterable(metas[len(metas)-1])
		if err != nil {
			return err
		}
		s.growHistogram(postings.At(), HistogramBytes(nil, chunkLayout(chunk)))
	}
	return postings.Err()
}

// Bytes estimates the memory of the tenant's series, including the compaction that must free them.
func (l *Limiter) Bytes() int64 { return l.bytes.Load() }

func (l *Limiter) publishBytes() {
	l.bytes.Store(int64(l.size.bytes) + 2*int64(l.size.valueBytes) + seriesBytes*int64(l.series))
}

// HistogramBytes returns the size that a sample adds to its series. It is 0 for a small histogram,
// and if both arguments are nil.
func HistogramBytes(h *histogram.Histogram, fh *histogram.FloatHistogram) int {
	sample := ingesterapi.Histogram{H: h, FH: fh}
	return elementsToBytes(sample.Elements())
}

func elementsToBytes(n int) int { return elementBytes * max(0, n-freeElements) }

// HistogramRoom returns the number of buckets, spans and custom bounds that the tenant's series can gain
// before CheckHistogram rejects growth.
func (l *Limiter) HistogramRoom() int {
	return int(max(0, min(l.sizeRoom(), l.memoryRoom(histogramExtraPercent)))) / elementBytes
}

// sizeRoom returns the bytes that histograms may gain under the tenant's series limit.
func (l *Limiter) sizeRoom() int64 {
	if l.perTenant <= 0 || l.perTenant > math.MaxInt/(2*bytesPerSeries) {
		return math.MaxInt64
	}
	allowed := int64(baseBytes + bytesPerSeries*max(l.perTenant, l.series))
	return allowed + allowed/100*histogramExtraPercent - int64(l.size.bytes)
}

// CheckHistogram returns an *Error if a sample with the given HistogramBytes would enlarge its series,
// and the tenant has no room for that. ref is 0 for a new series.
func (l *Limiter) CheckHistogram(ref storage.SeriesRef, bytes int) (grows bool, _ error) {
	switch growth := int64(bytes - l.size.histograms[ref]); {
	case growth <= 0:
		return false, nil
	case l.sizeRoom() < max(elementBytes, growth-baseBytes):
		return true, l.rejectSize()
	case l.memoryRoom(histogramExtraPercent) < growth:
		return true, l.rejectMemory()
	default:
		return true, nil
	}
}

// GrowHistogram raises the counted HistogramBytes of a series to bytes. The series must not leave the
// head during the call.
func (l *Limiter) GrowHistogram(ref storage.SeriesRef, bytes int) {
	before := l.Bytes()
	l.size.growHistogram(ref, bytes)
	l.publishBytes()
	l.memory.Allocated(l.Bytes() - before)
}

// exceedsSize reports whether the series of a head are too large for the ingester's series limit. A
// head can have more series than that limit, after they have ended or moved, or the limit was lowered.
// These series keep their allowance.
func exceedsSize(bytes, series, limit int) bool {
	return limit > 0 && (bytes-baseBytes)/bytesPerSeries >= max(limit, series)
}

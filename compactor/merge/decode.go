package merge

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
)

// timedValue holds the parts of a sample that deduplication needs: the timestamp and, for a float
// sample, the bits of the value.
type timedValue struct {
	t    int64
	bits uint64
}

// mergeSamples is the slow path for overlapping chunks of one series. It decodes the chunks, merges
// their samples and encodes new chunks. If the input blocks have different values for a timestamp,
// the value found in the most blocks wins.
func (m *merger) mergeSamples(p []inputChunk) error {
	slices.SortStableFunc(p, func(a, b inputChunk) int { return cmp.Compare(a.in.number, b.in.number) })
	if err := m.loadRecords(p); err != nil {
		return err
	}

	enc, kept := chunkenc.EncXOR, p[:0]
	m.samples, m.runs = m.samples[:0], m.runs[:0]
	for _, x := range p {
		before := len(m.samples)
		if err := m.decodeChunk(&x); err != nil {
			return err
		}
		if x.record.Encoding() == chunkenc.EncXOR2 {
			enc = chunkenc.EncXOR2
		}
		if len(m.samples) > before {
			kept, m.runs = append(kept, x), append(m.runs, len(m.samples))
		}
	}
	if len(kept) == 0 {
		return nil
	}

	all := len(m.samples)
	times, conflicts := m.distinct()
	m.result.Conflicts += conflicts
	m.result.Duplicates += uint64(all - len(times)) //nolint:gosec // not negative

	metas, err := m.encodeMerged(kept, enc)
	if err != nil {
		return err
	}
	if err := verifyTimes(metas, times, nil); err != nil {
		return &OutputMismatch{Reasons: []string{fmt.Sprintf("verify re-encoded chunks of series %s: %v", m.lset, err)}}
	}

	for _, c := range metas {
		if err := m.emit(encodedChunk(c)); err != nil {
			return err
		}
	}
	return nil
}

// encodeMerged merges the samples of the given chunks and encodes them as new chunks. The input
// chunks have already been decoded successfully, so a failure does not mean that an input block is
// corrupt. Any failure is therefore returned as an OutputMismatch error.
func (m *merger) encodeMerged(p []inputChunk, floats chunkenc.Encoding) (metas []chunks.Meta, err error) {
	defer func() {
		if e := recover(); e != nil {
			err = fmt.Errorf("chunk encoder panicked: %v", e)
		}
		if err != nil {
			err = &OutputMismatch{Reasons: []string{fmt.Sprintf("encode chunks of series %s: %v", m.lset, err)}}
		}
	}()
	return m.encode(samplemerge.Series(m.sources(p)...), floats)
}

// loadRecords reads the raw bytes of the given chunks and verifies their checksums. It copies the
// bytes to m.bytes, so that later reads from the input blocks do not overwrite them.
func (m *merger) loadRecords(p []inputChunk) error {
	m.bytes = m.bytes[:0]
	for i := range p {
		r, err := p[i].in.record(p[i].Chunk)
		if err != nil {
			return err
		}
		if !r.Intact() {
			return p[i].in.corruptChunk(p[i].Chunk, blockreader.ErrChecksum)
		}
		if cap(m.bytes)-len(m.bytes) < len(r.All) {
			// Earlier records keep pointing into the old buffer.
			m.bytes = make([]byte, 0, max(2*cap(m.bytes), len(r.All), 64<<10))
		}
		begin := len(m.bytes)
		m.bytes = append(m.bytes, r.All...)
		p[i].record = blockreader.Record{All: m.bytes[begin:len(m.bytes):len(m.bytes)], Body: r.Body}
	}
	return nil
}

// decodeChunk decodes and validates a whole chunk. It appends the samples to m.samples, except for
// deleted samples, which it only counts.
func (m *merger) decodeChunk(p *inputChunk) (err error) {
	defer func() {
		if e := recover(); e != nil { // The decoders can panic on malformed data that has a valid checksum.
			err = p.in.corruptChunk(p.Chunk, fmt.Errorf("decode chunk: %v", e))
		}
	}()
	if p.chunk, err = packchunk.FromData(p.record.Encoding(), p.record.Data()); err != nil {
		return p.in.corruptChunk(p.Chunk, err)
	}

	c := p.chunk
	hidden := m.hidden[p.in.number]
	last, n := int64(math.MinInt64), 0
	m.scan = c.Iterator(m.scan)
	it := m.scan
	var h *histogram.FloatHistogram
	for typ := it.Next(); typ != chunkenc.ValNone; typ = it.Next() {
		s := timedValue{t: it.AtT()}
		if n > 0 && s.t <= last || s.t < p.MinTime || s.t > p.MaxTime {
			return p.in.corruptChunk(p.Chunk, errSampleTimes)
		}
		if last, n = s.t, n+1; typ == chunkenc.ValFloat {
			_, v := it.At()
			s.bits = math.Float64bits(v)
		} else {
			_, h = it.AtFloatHistogram(h)
		}
		if len(hidden) > 0 && (tombstones.Interval{Mint: s.t, Maxt: s.t}).IsSubrange(hidden) {
			m.result.Deleted++
		} else {
			m.samples = append(m.samples, s)
		}
	}

	if err := it.Err(); err != nil {
		return p.in.corruptChunk(p.Chunk, err)
	}
	if n != c.NumSamples() {
		return p.in.corruptChunk(p.Chunk, fmt.Errorf("chunk has %d samples, expected %d", n, c.NumSamples()))
	}
	m.result.InputSamples += uint64(n) //nolint:gosec // not negative
	p.in.samplesUsed += uint64(n)      //nolint:gosec // not negative
	return nil
}

// distinct sorts m.samples by timestamp and returns one entry per timestamp. It also returns the
// number of timestamps with conflicting float values. m.samples must be a concatenation of sorted
// runs, one per chunk, and m.runs must hold the end offset of each run.
func (m *merger) distinct() (times []timedValue, conflicts uint64) {
	all := m.samples
	for len(m.runs) > 1 { // Merge adjacent runs until one run remains.
		m.spare = m.spare[:0]
		left, begin := m.runs[:0], 0
		for i := 0; i < len(m.runs); i += 2 {
			middle, end := m.runs[i], m.runs[min(i+1, len(m.runs)-1)]
			m.spare = appendMerged(m.spare, all[begin:middle], all[middle:end])
			left, begin = append(left, end), end
		}
		m.runs = left
		all, m.spare = m.spare, all
	}

	m.samples, times = all, all[:0]
	conflicting := false
	for _, s := range all {
		n := len(times)
		switch {
		case n == 0 || times[n-1].t != s.t:
			times, conflicting = append(times, s), false
		case times[n-1].bits != s.bits && !conflicting:
			conflicting = true
			conflicts++
		}
	}
	return times, conflicts
}

func appendMerged(dst, a, b []timedValue) []timedValue {
	for len(a) > 0 && len(b) > 0 {
		if b[0].t < a[0].t {
			dst, b = append(dst, b[0]), b[1:]
		} else {
			dst, a = append(dst, a[0]), a[1:]
		}
	}
	return append(append(dst, a...), b...)
}

// sources decodes overlapping chunks of one series, without deleted samples, and returns one
// storage.Series per input block. Grouping by block matters because the merge resolves conflicting
// sample values by majority vote, and each block must get exactly one vote.
func (m *merger) sources(p []inputChunk) (series []storage.Series) {
	for len(p) > 0 {
		n, in := 0, p[0].in
		var own []storage.Series
		for ; n < len(p) && p[n].in == in; n++ {
			c, whole := p[n].chunk, m.untouched(&p[n])
			own = append(own, &storage.SeriesEntry{SampleIteratorFn: func(chunkenc.Iterator) chunkenc.Iterator {
				if whole {
					return c.Iterator(nil)
				}
				return &tsdb.DeletedIterator{Iter: c.Iterator(nil), Intervals: m.hidden[in.number]}
			}})
		}
		series, p = append(series, samplemerge.Series(own...)), p[n:]
	}
	return series
}

// encodeChunks encodes a series as Prometheus' compaction does.
func encodeChunks(s storage.Series, floats chunkenc.Encoding) (metas []chunks.Meta, _ error) {
	it := storage.NewSeriesToChunkEncoderWithFloatEncoding(s, floats).Iterator(nil)
	for it.Next() {
		metas = append(metas, it.At())
	}
	return metas, it.Err()
}

// verifyTimes checks that the chunks contain exactly the given timestamps, in order.
func verifyTimes(metas []chunks.Meta, times []timedValue, it chunkenc.Iterator) error {
	n := 0
	for _, c := range metas {
		first := n
		it = c.Chunk.Iterator(it)
		for it.Next() != chunkenc.ValNone {
			if n == len(times) || times[n].t != it.AtT() {
				return fmt.Errorf("verification of merged chunks failed: sample %d of %d has unexpected timestamp %d",
					n, len(times), it.AtT())
			}
			n++
		}
		if err := it.Err(); err != nil {
			return err
		}
		if n == first || times[first].t != c.MinTime || times[n-1].t != c.MaxTime || n-first != c.Chunk.NumSamples() {
			return fmt.Errorf("chunk metadata (%d samples from %d to %d) does not match the chunk's samples",
				c.Chunk.NumSamples(), c.MinTime, c.MaxTime)
		}
	}
	if n != len(times) {
		return fmt.Errorf("verify merged chunks: chunks have %d samples, expected %d", n, len(times))
	}
	return nil
}

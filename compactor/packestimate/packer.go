package packestimate

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"math/bits"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/internal/errkind"
)

// These sizes follow from the format of package timelist.
const (
	// listReferenceBytes is the typical size of the reference that replaces the timestamps in a chunk.
	listReferenceBytes = 5
	listAlignment      = 8
	// maxListBytes is the size from which a list stays in its chunks.
	maxListBytes = 16 << 10
)

// packedChunk describes a chunk that the packer has encoded.
type packedChunk struct {
	span span
	// mint and maxt differ from the times in span if a plain chunk crosses the end of a range.
	mint, maxt int64
	// list is a hash of the timestamps.
	list uint64
	// wholeBytes and valuesBytes are the sizes of the chunk's record with and without the timestamps.
	// listBytes is the size of the timestamps in one list file.
	wholeBytes, valuesBytes, listBytes int64
	// pageCorrection is added to the estimated number of series with the same span. See sharing.count.
	pageCorrection float64
}

// packer packs sampled series in the same way as package merge, and keeps only the sizes.
type packer struct {
	reserve func(bytes int64) error
	// samples measures the work done so far, in packed samples.
	samples int64

	decoder  blockreader.Decoder
	encoder  packchunk.Encoder
	points   []promql.FPoint // samples that are not packed yet
	reserved int             // number of points whose memory is charged
	data     []byte
	output   []seriesindex.Chunk // times and lengths of the current series after packing
}

// packGroup packs the series of g, whose reads must be complete.
func (p *packer) packGroup(g *group) error {
	var data []byte
	for _, series := range g.series {
		p.output = p.output[:0]
		for _, c := range series {
			if len(data) == 0 {
				data, g.reads = g.reads[0].data, g.reads[1:]
			}
			if err := p.addChunk(g, series, c, data[:c.Length]); err != nil {
				return err
			}
			data = data[c.Length:]
		}
		if err := p.flush(g, series); err != nil {
			return err
		}
		g.fixedBytes += indexBytes(p.output) - indexBytes(series)
	}
	g.packed, g.reads = true, nil
	return nil
}

func (p *packer) addChunk(g *group, series []seriesindex.Chunk, c seriesindex.Chunk, data []byte) error {
	points, isFloats, err := p.decode(data)
	if err != nil {
		return errkind.New(errkind.Corrupt, "chunk at offset %d of %s: %w",
			c.Offset, block.SegmentName(int(c.Segment)+1), err)
	}
	p.samples += int64(len(points))

	overlaps := len(points) > 0 && len(p.points) > 0 && points[0].T <= p.points[len(p.points)-1].T
	if !isFloats || overlaps {
		if err := p.flush(g, series); err != nil {
			return err
		}
	}
	if !isFloats { // Histograms and chunks with start timestamps are copied.
		g.fixedBytes += int64(c.Length)
		p.output = append(p.output, c)
		return nil
	}

	if more := len(p.points) + len(points) - p.reserved; more > 0 {
		if err := p.reserve(int64(more) * bytesPerSample); err != nil {
			return err
		}
		p.reserved += more
	}
	p.points = append(p.points, points...)
	return nil
}

func (p *packer) decode(data []byte) (_ []promql.FPoint, isFloats bool, _ error) {
	r, ok := blockreader.ParseRecord(data)
	if !ok {
		return nil, false, blockreader.ErrEnd
	}
	if !r.Intact() {
		return nil, false, blockreader.ErrChecksum
	}
	return p.decoder.Floats(r.Encoding(), r.Data())
}

// flush packs p.points, which are samples of the given series.
func (p *packer) flush(g *group, series []seriesindex.Chunk) (err error) {
	for part := range packchunk.Cut(p.points) {
		if p.data, err = p.encoder.Append(p.data[:0], part); err != nil {
			return errkind.Wrap(errkind.Corrupt, err)
		}
		size, n := binary.Uvarint(p.data)
		if n <= 0 || size > uint64(len(p.data)-n) { //nolint:gosec // n is at most the length.
			return errors.New("packed chunk has an invalid header")
		}
		times := p.data[n:][:size]

		// A series that alternates between floats and histograms has thousands of parts, and spanOf visits
		// all of its chunks for each.
		p.samples += int64(len(series))
		mint, maxt := part[0].T, part[len(part)-1].T
		c := packedChunk{
			span: spanOf(series, mint, maxt), mint: mint, maxt: maxt, list: xxhash.Sum64(times),
			wholeBytes:  recordBytes(len(p.data)),
			valuesBytes: recordBytes(len(p.data) - n - len(times) + listReferenceBytes),
			listBytes:   blockreader.AlignUp(recordBytes(len(times)), listAlignment),
		}
		g.chunks = append(g.chunks, c)
		p.output = append(p.output,
			seriesindex.Chunk{MinTime: mint, MaxTime: maxt, Length: uint32(c.valuesBytes)}) //nolint:gosec // small
	}
	p.points = p.points[:0]
	return nil
}

// recordBytes returns the size in a chunk file of a chunk with n bytes of data.
func recordBytes(n int) int64 {
	return uvarintBytes(int64(n)) + chunks.ChunkEncodingSize + int64(n) + crc32.Size
}

// indexBytes returns the size of the chunk entries of a series in a TSDB index. It omits the first time and
// the first reference, whose sizes hardly change.
func indexBytes(series []seriesindex.Chunk) (size int64) {
	for i, c := range series {
		size += uvarintBytes(c.MaxTime - c.MinTime)
		if i > 0 {
			previous := series[i-1]
			size += uvarintBytes(c.MinTime-previous.MaxTime) + uvarintBytes(2*int64(previous.Length))
		}
	}
	return size
}

func uvarintBytes(n int64) int64 {
	return int64(bits.Len64(uint64(n)|1)+6) / 7 //nolint:gosec // The index also stores times as unsigned numbers.
}

package merge

import (
	"errors"
	"fmt"
	"slices"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/codec/packchunk"
	"github.com/duramendb/duramen/chunkstore/manifest"
)

const (
	// maxBufferedPoints limits the samples of one series that wait to be packed.
	maxBufferedPoints = 8 * packchunk.MaxSamples
	// indexBytesPerChunk is the typical size of a chunk's entry in a TSDB index.
	indexBytesPerChunk = 8
)

// packs reports whether the outputs of the job are packed.
func (j *Job) packs() bool {
	return j.Format == manifest.FormatPacked || j.Format == "" && slices.ContainsFunc(j.Inputs, isPacked)
}

// converts reports whether an input or the output of the job is packed.
func (j *run) converts() bool { return j.job.packs() || slices.ContainsFunc(j.job.Inputs, isPacked) }

func isPacked(b manifest.Block) bool { return b.Packed }

// converter holds the state with which a merger changes the encoding of float chunks.
type converter struct {
	// active is true if an input or the output is packed. Otherwise, chunks are copied without being decoded.
	active, pack bool

	decoder blockreader.Decoder
	encoder packchunk.Encoder
	points  []promql.FPoint // samples of the current series that are not written yet, all from one day
	xor     []chunks.Meta
	data    []byte
	record  blockreader.Record
}

var errSampleTimes = errors.New("chunk samples are out of order or outside the time range in the index")

// outputChunk is a verified chunk of the current series that is ready for the output.
type outputChunk struct {
	record     blockreader.Record
	mint, maxt int64
	samples    int
	// source is the input chunk that record is a copy of, or nil if the merger has encoded record.
	source *inputChunk
}

// emit passes a chunk to the output, and converts it to the output's format if necessary. The chunks of a
// series must be passed in time order, followed by a call of flushPoints.
func (m *merger) emit(c outputChunk) error {
	enc := c.record.Encoding()
	if !m.active && enc != packchunk.Encoding {
		return m.write(c)
	}
	m.expected.unpackedBytes += c.unpackedBytes()

	points, isFloats, err := m.decoder.Floats(enc, c.record.Data())
	if err == nil && isFloats && !increaseWithin(points, c.mint, c.maxt) {
		err = errSampleTimes
	}
	switch {
	case err != nil && c.source != nil:
		return c.source.in.corruptChunk(c.source.Chunk, err)
	case err != nil:
		return &OutputMismatch{Reasons: []string{fmt.Sprintf("decode merged chunk of series %s: %v", m.lset, err)}}
	case !isFloats:
		if err := m.flushPoints(); err != nil {
			return err
		}
		return m.write(c)
	}

	if m.active {
		m.expected.floatSum += blockcheck.FloatSum(m.hash, points)
	}
	switch {
	case m.pack:
		return m.bufferPoints(points)
	case enc == packchunk.Encoding:
		return m.writeXOR(points)
	default:
		return m.write(c)
	}
}

// unpackedBytes estimates the bytes that the chunk adds to a block that is not packed.
func (c *outputChunk) unpackedBytes() int64 {
	if c.source == nil || c.record.Encoding() != packchunk.Encoding {
		return int64(len(c.record.All)) + indexBytesPerChunk
	}
	b := &c.source.in.Block
	perSample := float64(max(0, b.UnpackedBytes-b.IndexBytes)) / float64(max(1, b.Samples))
	return int64(perSample*float64(c.samples) + 0.5)
}

// increaseWithin reports whether the timestamps increase and lie in [mint, maxt].
func increaseWithin(points []promql.FPoint, mint, maxt int64) bool {
	for i, p := range points {
		if p.T < mint || p.T > maxt || i > 0 && p.T <= points[i-1].T {
			return false
		}
	}
	return true
}

// bufferPoints adds samples to m.points. It packs a day at once, because the number of samples determines how
// the day is cut.
func (m *merger) bufferPoints(points []promql.FPoint) error {
	for len(points) > 0 {
		day, n := packchunk.RangeOf(points[0].T, packchunk.Day), len(points)
		if len(m.points) > 0 {
			day = packchunk.RangeOf(m.points[0].T, packchunk.Day)
		}
		for n > 0 && packchunk.RangeOf(points[n-1].T, packchunk.Day) != day {
			n--
		}
		n = min(n, maxBufferedPoints-len(m.points))
		m.points = append(m.points, points[:n]...)
		if points = points[n:]; len(points) > 0 {
			if err := m.flushPoints(); err != nil {
				return err
			}
		}
	}
	return nil
}

// flushPoints writes m.points as packed chunks.
func (m *merger) flushPoints() (err error) {
	if len(m.points) == 0 {
		return nil
	}
	for part := range packchunk.Cut(m.points) {
		if m.data, err = m.encoder.Append(m.data[:0], part); err != nil {
			return &OutputMismatch{Reasons: []string{fmt.Sprintf("pack series %s: %v", m.lset, err)}}
		}
		m.record = blockreader.MakeRecord(m.record.All, packchunk.Encoding, m.data)
		c := outputChunk{record: m.record, mint: part[0].T, maxt: part[len(part)-1].T, samples: len(part)}
		if err := m.write(c); err != nil {
			return err
		}
	}
	m.points = m.points[:0]
	return nil
}

func (m *merger) writeXOR(points []promql.FPoint) error {
	m.xor = packchunk.EncodeXOR(m.xor[:0], points)
	for _, meta := range m.xor {
		if err := m.write(encodedChunk(meta)); err != nil {
			return err
		}
	}
	return nil
}

func encodedChunk(c chunks.Meta) outputChunk {
	return outputChunk{
		record: blockreader.NewRecord(c.Chunk), mint: c.MinTime, maxt: c.MaxTime, samples: c.Chunk.NumSamples(),
	}
}

// write passes a chunk to the sink, and adds it to the totals that the output must match.
func (m *merger) write(c outputChunk) error {
	if c.source != nil {
		m.result.ChunksCopied++
	} else {
		m.result.ChunksEncoded++
	}
	samples := uint64(c.samples) //nolint:gosec // not negative
	if packchunk.HoldsFloats(c.record.Encoding()) {
		m.expected.floats += samples
	}
	m.expected.add(m.hash, c.mint, c.maxt, samples, c.record.Sum())
	return m.out.chunk(c.record, c.mint, c.maxt)
}

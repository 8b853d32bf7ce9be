// Package blockgen generates Prometheus TSDB blocks for tests and benchmarks.
//
// Grid generates large blocks whose samples follow a formula, at tens of millions of samples per
// second. NewRandom and NewReplicated generate small random blocks that cover the corner cases of
// the format. Build encodes a block from given series. All bytes of a block are held in memory, so
// the package must not be used in production code.
package blockgen

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
)

// writerName is the value of duramen.writer in the meta.json of generated blocks.
const writerName = "blockgen"

// seriesIndexName is the object name of a block's series index, whose format package seriesindex
// defines.
const seriesIndexName = "duramen.idx"

// DefaultSegmentBytes is the maximum size of a chunk segment file in Prometheus.
const DefaultSegmentBytes = chunks.DefaultChunkSegmentSize

// Chunk is an encoded chunk.
type Chunk struct {
	// MinTime and MaxTime are the timestamps of the first and the last sample.
	MinTime, MaxTime int64
	Encoding         chunkenc.Encoding
	// Data is the encoded chunk, as returned by chunkenc.Chunk.Bytes.
	Data    []byte
	Samples int
}

// Series is one series of a block. Its chunks must be sorted by time and must not overlap, unless
// Options.Unordered is set.
type Series struct {
	Labels labels.Labels
	Chunks []Chunk
}

// Options sets the metadata and the file layout of a generated block.
type Options struct {
	ULID ulid.ULID
	// MinTime and MaxTime are the block's time range [MinTime, MaxTime) in milliseconds.
	MinTime, MaxTime int64
	// SeriesIndex adds the series index object, duramen.idx, to the block.
	SeriesIndex bool
	// SegmentBytes is the maximum size of a chunk segment file. Zero means DefaultSegmentBytes.
	SegmentBytes int64
	// Level is the compaction level. Zero means 1. OutOfOrder marks the block as compacted from
	// out-of-order samples.
	Level      int
	OutOfOrder bool
	// Unordered allows the chunks of a series to overlap and to be in any order. A correct writer
	// never produces such a block.
	Unordered bool
	// Scatter is the seed for shuffling the chunks in the segment files. If it is zero, chunks are
	// written in series order.
	Scatter uint64
	// Foreign omits the Duramen and Thanos sections from meta.json, as if Prometheus had written
	// the block.
	Foreign bool
}

// File is the name and content of one file of a block.
type File struct {
	// Name is the path relative to the block directory, such as chunks/000001.
	Name string
	Data []byte
}

// Block is a generated TSDB block whose files are held in memory.
type Block struct {
	// Entry is the block's manifest entry. AddedAt and AddedVersion are not set.
	Entry manifest.Block
	// Files are the block's files in upload order, with meta.json last.
	Files []File
}

// ULID returns a ULID with the timestamp ms, in milliseconds. Its random bits are derived from seed
// and ms.
func ULID(ms int64, seed uint64) ulid.ULID {
	var entropy [16]byte
	r := rand.New(rand.NewPCG(seed, uint64(ms)))
	binary.LittleEndian.PutUint64(entropy[:8], r.Uint64())
	binary.LittleEndian.PutUint64(entropy[8:], r.Uint64())
	return ulid.MustNew(uint64(ms), bytes.NewReader(entropy[:]))
}

// Build encodes series as a TSDB block. The series must be sorted by labels.
func Build(o Options, series []Series) (*Block, error) {
	if o.SegmentBytes <= 0 {
		o.SegmentBytes = DefaultSegmentBytes
	}
	segments, refs := encodeSegments(o.SegmentBytes, series, o.Scatter)
	ix, err := encodeIndex(series, refs, o.Unordered)
	if err != nil {
		return nil, fmt.Errorf("build block %s: %w", o.ULID, err)
	}

	b := &Block{}
	for i, data := range segments {
		b.Files = append(b.Files, File{block.SegmentName(i + 1), data})
	}
	b.Files = append(b.Files, File{block.IndexName, ix})
	meta := o.meta(series)
	if !o.Foreign {
		meta.Duramen = &block.Duramen{Writer: writerName, Version: 1}
		meta.Thanos = &block.Thanos{Version: 1, Source: "duramen", Files: metaFiles(b.Files)}
	}

	var size, directory int64
	if o.SeriesIndex {
		if size, directory, err = b.addSeriesIndex(o, series, segments, refs); err != nil {
			return nil, fmt.Errorf("build block %s: %w", o.ULID, err)
		}
	}

	data, err := meta.Marshal()
	if err != nil {
		return nil, err
	}
	b.Files = append(b.Files, File{block.MetaName, data})
	b.Entry = meta.ManifestBlock(int64(len(data)))
	b.Entry.SeriesIndexBytes, b.Entry.DirectoryBytes = size, directory
	return b, nil
}

// metaFiles returns the file list for the Thanos section of meta.json.
func metaFiles(in []File) (out []block.File) {
	for _, f := range in {
		out = append(out, block.File{Name: f.Name, SizeBytes: int64(len(f.Data))})
	}
	return append(out, block.File{Name: block.MetaName})
}

func (o Options) meta(series []Series) *block.Meta {
	m := &block.Meta{BlockMeta: tsdb.BlockMeta{ULID: o.ULID, MinTime: o.MinTime, MaxTime: o.MaxTime, Version: 1}}
	m.Compaction.Level = max(1, o.Level)
	m.Compaction.Sources = []ulid.ULID{o.ULID}
	if o.OutOfOrder {
		m.Compaction.SetOutOfOrder()
	}
	m.Stats.NumSeries = uint64(len(series))
	for _, s := range series {
		m.Stats.NumChunks += uint64(len(s.Chunks))
		for _, c := range s.Chunks {
			m.Stats.NumSamples += uint64(c.Samples)
			if c.Encoding == chunkenc.EncXOR || c.Encoding == chunkenc.EncXOR2 {
				m.Stats.NumFloatSamples += uint64(c.Samples)
			} else {
				m.Stats.NumHistogramSamples += uint64(c.Samples)
			}
		}
	}
	return m
}

// addSeriesIndex builds the series index and appends it to b.Files. It returns the size of the
// index and the size of the directory section at the end of the index, in bytes.
func (b *Block) addSeriesIndex(
	o Options, series []Series, segments [][]byte, refs [][]chunkRef,
) (size, directory int64, err error) {
	sizes := make([]int64, len(segments))
	for i, s := range segments {
		sizes[i] = int64(len(s))
	}

	var out bytes.Buffer
	ib, err := seriesindex.NewBuilder(&out, o.MinTime, o.MaxTime)
	if err != nil {
		return 0, 0, err
	}

	var cs []seriesindex.Chunk
	for i, s := range series {
		cs = cs[:0]
		for j, c := range s.Chunks {
			p := refs[i][j]
			cs = append(cs, seriesindex.Chunk{
				MinTime: c.MinTime, MaxTime: c.MaxTime, Segment: p.segment, Offset: p.offset, Length: p.length,
			})
		}
		if err := ib.Add(s.Labels, cs); err != nil {
			return 0, 0, err
		}
	}

	if size, directory, err = ib.Finish(sizes); err != nil {
		return 0, 0, err
	}
	b.Files = append(b.Files, File{seriesIndexName, out.Bytes()})
	return size, directory, nil
}

// chunkRef is the location of a chunk's record in the segment files.
type chunkRef struct{ segment, offset, length uint32 }

// encodeSegments encodes the chunks of all series as segment files. It returns the files, and the
// location of each chunk by series. A file has an 8-byte header, followed by the length, encoding,
// data and checksum of each chunk.
func encodeSegments(segmentBytes int64, series []Series, scatter uint64) (segments [][]byte, refs [][]chunkRef) {
	const header = "\x85\xbd\x40\xdd\x01\x00\x00\x00"
	castagnoli := crc32.MakeTable(crc32.Castagnoli)
	total, n := int64(0), 0
	for _, s := range series {
		n += len(s.Chunks)
		for _, c := range s.Chunks {
			total += int64(len(c.Data)) + 10
		}
	}
	refs = make([][]chunkRef, len(series))
	all := make([]chunkRef, n)
	order := make([]*Chunk, 0, n)
	for i, s := range series {
		refs[i] = all[len(order) : len(order)+len(s.Chunks)]
		for j := range s.Chunks {
			order = append(order, &s.Chunks[j])
		}
	}

	var out []byte
	for _, k := range chunkOrder(n, scatter) {
		c := order[k]
		if out == nil || int64(len(out)+len(c.Data)+10) > segmentBytes && len(out) > len(header) {
			if out != nil {
				segments = append(segments, out)
			}
			out = append(make([]byte, 0, min(total+8, segmentBytes)), header...)
		}
		begin := len(out)
		out = binary.AppendUvarint(out, uint64(len(c.Data)))
		summed := len(out)
		out = append(out, byte(c.Encoding))
		out = append(out, c.Data...)
		out = binary.BigEndian.AppendUint32(out, crc32.Checksum(out[summed:], castagnoli))
		all[k] = chunkRef{uint32(len(segments)), uint32(begin), uint32(len(out) - begin)}
		total -= int64(len(out) - begin)
	}
	if out != nil {
		segments = append(segments, out)
	}
	return segments, refs
}

// chunkOrder returns a permutation of the numbers in [0, n). The numbers are sorted if seed is
// zero, and shuffled otherwise.
func chunkOrder(n int, seed uint64) []int {
	order := rand.New(rand.NewPCG(seed, 0)).Perm(n)
	if seed == 0 {
		slices.Sort(order)
	}
	return order
}

// Put uploads the block's files to the tenant's prefix in bkt, with meta.json last.
func (b *Block) Put(ctx context.Context, bkt bucket.Bucket, tenant string) error {
	for _, f := range b.Files {
		key := block.Key(tenant, b.Entry.ULID, f.Name)
		if err := bkt.Put(ctx, key, bytes.NewReader(f.Data), int64(len(f.Data))); err != nil {
			return fmt.Errorf("put %s: %w", key, err)
		}
	}
	return nil
}

// WriteDir writes the block to a new subdirectory of dir and returns the path of that subdirectory.
// If dir is a tenant's directory in a filesystem bucket, WriteDir is equivalent to Put without the
// fsync calls.
func (b *Block) WriteDir(dir string) (string, error) {
	dir = filepath.Join(dir, b.Entry.ULID.String())
	for _, f := range b.Files {
		name := filepath.Join(dir, filepath.FromSlash(f.Name))
		if err := os.MkdirAll(filepath.Dir(name), 0o777); err != nil {
			return "", err
		}
		if err := os.WriteFile(name, f.Data, 0o666); err != nil {
			return "", err
		}
	}
	// The directory must exist even if the block has no chunks.
	return dir, os.MkdirAll(filepath.Join(dir, "chunks"), 0o777)
}

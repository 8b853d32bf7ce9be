package block

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"

	tsdbindex "github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/chunkstore/timelist"
	"github.com/duramendb/duramen/internal/errkind"
)

// SeriesIndexName is the file name of a block's series index, the additional index that package
// seriesindex defines.
//
// meta.json does not list this file, because meta.json is written once, whereas the series index
// can be rebuilt at any time with a different size. Thanos, Cortex and Mimir ignore the file and
// delete it together with the block directory.
const SeriesIndexName = "duramen.idx"

// SeriesIndex holds the sizes in bytes of a block's series index file and of its directory, the
// table of contents at the end of the file.
type SeriesIndex struct{ Bytes, DirectoryBytes int64 }

// Segments holds the sizes in bytes of a block's chunk segment files, starting with chunks/000001.
type Segments []int64

// SegmentsOf extracts the chunk segment sizes from a map of file names to sizes. It stops at the
// first missing segment.
func SegmentsOf(files map[string]int64) (s Segments) {
	for {
		size, ok := files[SegmentName(len(s)+1)]
		if !ok {
			return s
		}
		s = append(s, size)
	}
}

// Files returns one file per segment, for a blockreader.Stream.
func (s Segments) Files() (files []*blockreader.File) {
	for i, size := range s {
		files = append(files, &blockreader.File{Name: SegmentName(i + 1), Size: size})
	}
	return files
}

// OpenSeriesIndex reads the table of contents of a block's series index (duramen.idx) from the
// bucket. It needs only two or three small requests.
//
// To verify that the index belongs to block b, it compares:
//   - the time range;
//   - the numbers of series and chunks, if b records them;
//   - the sizes of the chunk files, if the segments argument is not nil.
//
// It returns ErrNoSeriesIndex if the index is missing, corrupt or does not match, and an
// errkind.Unavailable error if the bucket fails.
func OpenSeriesIndex(
	ctx context.Context, bkt bucket.Bucket, tenantID string, b manifest.Block, segments Segments,
) (SeriesIndex, *seriesindex.Directory, error) {
	s, d, err := openSeriesIndex(ctx, bkt, Key(tenantID, b.ULID, SeriesIndexName), b, segments, tailBytes)
	if err != nil {
		return SeriesIndex{}, nil, fmt.Errorf("open series index of block %s (file duramen.idx): %w", b.ULID, err)
	}
	return s, d, nil
}

// tailBytes is how many bytes are read from the end of a block's series index file to find the
// file's table of contents. For most blocks written by ingesters, this one read returns the whole
// table.
const tailBytes = 64 << 10

func openSeriesIndex(
	ctx context.Context, bkt bucket.Bucket, key string, b manifest.Block, segments Segments, first int64,
) (s SeriesIndex, d *seriesindex.Directory, err error) {
	o, err := bkt.Stat(ctx, key)
	if err == nil {
		s.Bytes = o.Size
		d, s.DirectoryBytes, err = ReadDirectory(o.Size, first, func(off, n int64) ([]byte, error) {
			data := make([]byte, n)
			return data, ReadRange(ctx, bkt, key, data, off)
		})
	}
	if err != nil && !errors.Is(err, bucket.ErrNotFound) && !errors.Is(err, seriesindex.ErrCorrupt) {
		return s, d, errkind.Transient(err)
	}

	if err == nil {
		err = CheckDirectory(d, s, b, segments)
	}
	if err != nil {
		err = fmt.Errorf("%w: %w", ErrNoSeriesIndex, err)
	}
	return s, d, err
}

// ReadDirectory reads the table of contents at the end of a series index file. It returns the table
// and its length in bytes. Corrupt data is reported as seriesindex.ErrCorrupt.
//
// The arguments are:
//   - size: the length of the file.
//   - first: a guess of the table's length. If it is too small, a second read is needed.
//   - read: a function that returns n bytes at offset off. Its errors are returned unchanged.
func ReadDirectory(
	size, first int64, read func(off, n int64) ([]byte, error),
) (d *seriesindex.Directory, directoryBytes int64, err error) {
	first = min(first, size)
	tail, err := read(size-first, first)
	if err != nil {
		return nil, 0, err
	}

	if directoryBytes, err = seriesindex.DirectorySize(tail); err != nil {
		return nil, 0, err
	}
	if directoryBytes > size-int64(len(seriesindex.Magic)) {
		return nil, 0, fmt.Errorf("%w: the file has only %d bytes, but its footer declares a table of contents "+
			"of %d bytes", seriesindex.ErrCorrupt, size, directoryBytes)
	}

	if directoryBytes > first {
		if tail, err = read(size-directoryBytes, directoryBytes); err != nil {
			return nil, 0, err
		}
	}

	dec, err := seriesindex.NewDecoder()
	if err != nil {
		return nil, 0, err
	}
	defer dec.Close()
	d, err = seriesindex.ParseDirectory(dec, tail)
	return d, directoryBytes, err
}

// CheckDirectory verifies d, the table of contents of the series index file (an extra index for
// queries) of block b. It returns an error if d does not match the block, or points outside of the
// file described by s. If the "segments" argument is not nil, d must also record the same chunk
// file sizes.
func CheckDirectory(d *seriesindex.Directory, s SeriesIndex, b manifest.Block, segments Segments) error {
	if err := CheckDirectoryTimes(d, &b); err != nil {
		return err
	}
	switch counted := b.Series > 0 || b.Chunks > 0; {
	case counted && (d.Series != b.Series || d.Chunks != b.Chunks):
		return mismatch("series and chunk counts", []uint64{d.Series, d.Chunks}, []uint64{b.Series, b.Chunks})
	case segments != nil && !slices.Equal(d.Segments, segments):
		return mismatch("chunk segment sizes", d.Segments, segments)
	}

	for i := range d.Pages() {
		if p := d.Page(i); p.Offset+p.Length > s.Bytes-s.DirectoryBytes {
			return mismatch("a page ending at offset", p.Offset+p.Length, s.Bytes-s.DirectoryBytes)
		}
	}
	return nil
}

// CheckDirectoryTimes is the part of CheckDirectory that compares times. It also checks the pages, because
// a series index that was built from the TSDB index of another block has the time range of b.
func CheckDirectoryTimes(d *seriesindex.Directory, b *manifest.Block) error {
	if d.MinTime != b.MinTime || d.MaxTime != b.MaxTime {
		return mismatch("time range", []int64{d.MinTime, d.MaxTime}, []int64{b.MinTime, b.MaxTime})
	}
	for i := range d.Pages() {
		if p := d.Page(i); p.Chunks > 0 && b.CannotContain(p.MinTime, p.MaxTime) {
			return mismatch("chunks in time range", []int64{p.MinTime, p.MaxTime}, []int64{b.MinTime, b.MaxTime})
		}
	}
	return nil
}

func mismatch(field string, got, want any) error {
	return fmt.Errorf("the block's extra index file does not match its block: the series index has %s %v, "+
		"expected %v", field, got, want)
}

// BuildSeriesIndex builds a block's series index, an additional file that queries use to find
// series. It memory-maps the block's TSDB index at the path indexFile. It writes the result to the
// file "out", which must be empty.
//
// Of b, only the ULID, the writer, the time range and the counts are used. If the TSDB index
// is corrupt or does not match these values, the error is errkind.Corrupt. Other errors come from
// the disk, from ctx or from chunks.
//
// If the block is packed, its chunk files are read from chunks. Otherwise, chunks may be nil.
func BuildSeriesIndex(
	ctx context.Context, out *os.File, indexFile string, b manifest.Block, segments Segments, chunks blockreader.Source,
) (SeriesIndex, error) {
	var listOf func(seriesindex.Chunk) (uint32, error)
	if b.Packed {
		listOf = listFinder(ctx, chunks, segments)
	}
	s, err := buildSeriesIndex(ctx, out, indexFile, b, segments, listOf)
	var errno syscall.Errno
	ioFailure := errors.As(err, &errno) && errno != syscall.EINVAL // Memory-mapping an empty file returns EINVAL.
	if err != nil && !ioFailure && ctx.Err() == nil && !errors.Is(err, errReadChunks) {
		err = errkind.Wrap(errkind.Corrupt, err)
	}
	if err != nil {
		return SeriesIndex{}, fmt.Errorf("failed to build series index of block %s (file duramen.idx): %w", b.ULID, err)
	}
	return s, nil
}

// listWindowBytes is the size of the reads of listFinder.
const listWindowBytes = 4 << 20

var errReadChunks = errkind.New(errkind.Unavailable, "read chunks")

// listFinder returns a function that reads a chunk and returns its time list. It returns 0 for a corrupt chunk,
// so that the other chunks stay readable.
func listFinder(ctx context.Context, src blockreader.Source, sizes Segments) func(seriesindex.Chunk) (uint32, error) {
	files := sizes.Files()
	blockreader.NewStream(ctx, src, listWindowBytes, nil, files...)
	lists := timelist.NewResolver(ctx, src, files)
	return func(c seriesindex.Chunk) (uint32, error) {
		var ref timelist.Ref
		r, err := files[c.Segment].Record(int64(c.Offset))
		if err == nil {
			_, ref, err = lists.Join(r)
		}
		if corruption := blockreader.CorruptionError(""); err != nil && !errors.As(err, &corruption) {
			return 0, fmt.Errorf("%w: %w", errReadChunks, err)
		}
		return uint32(ref), nil
	}
}

func buildSeriesIndex(
	ctx context.Context, out *os.File, indexFile string, b manifest.Block, segments Segments,
	listOf func(seriesindex.Chunk) (uint32, error),
) (s SeriesIndex, err error) {
	defer func() { // The decoder may read out of bounds on a corrupt or malicious index.
		if p := recover(); p != nil {
			err = fmt.Errorf("TSDB index decoder panicked: %v", p)
		}
	}()

	r, err := tsdbindex.NewFileReader(indexFile, tsdbindex.DecodePostingsRaw)
	if err != nil {
		return s, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()

	s.Bytes, s.DirectoryBytes, err = seriesindex.Build(ctx, out, r, b.MinTime, b.MaxTime, segments, listOf)
	if err != nil {
		return s, err
	}

	d, _, err := ReadDirectory(s.Bytes, s.DirectoryBytes, func(off, n int64) ([]byte, error) {
		data := make([]byte, n)
		_, err := out.ReadAt(data, off)
		return data, err
	})
	if err != nil {
		return s, err
	}
	if err := CheckDirectory(d, s, b, segments); err != nil {
		return s, fmt.Errorf("index does not match meta.json: %w", err)
	}
	return s, nil
}

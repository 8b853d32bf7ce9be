package blockcheck

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/chunkstore/timelist"
	"github.com/duramendb/duramen/internal/errkind"
)

// rollupWindow is the number of bytes that CheckRollup reads per request.
const rollupWindow = 8 << 20

// RollupInBucket returns a Source that reads a tenant's rollup from a bucket.
func RollupInBucket(bkt bucket.Bucket, tenantID string, id ulid.ULID) Source {
	return bucketSource{bkt, block.RollupPrefix(tenantID, id)}
}

// CheckRollupSizes returns an errkind.Corrupt error if an object of a rollup is missing or has the wrong
// size. files is the result of Source.List.
func CheckRollupSizes(files map[string]int64, r *manifest.Rollup) error {
	var chunkBytes int64
	for _, size := range block.SegmentsOf(files) {
		chunkBytes += size
	}
	if indexBytes := files[block.SeriesIndexName]; indexBytes != r.SeriesIndexBytes || chunkBytes != r.SizeBytes {
		return errkind.New(errkind.Corrupt, "the series index and the chunks have %d and %d bytes, expected %d and %d",
			indexBytes, chunkBytes, r.SeriesIndexBytes, r.SizeBytes)
	}
	return nil
}

// CheckRollup decodes a whole rollup and compares it with its manifest entry. It returns the first fault
// as an errkind.Corrupt error. Any other error means that the check is incomplete.
func CheckRollup(ctx context.Context, src Source, r *manifest.Rollup) error {
	files, err := src.List(ctx)
	if err != nil {
		return err
	}
	if err := CheckRollupSizes(files, r); err != nil {
		return err
	}

	c := rollupCheck{entry: r, src: src, segments: block.SegmentsOf(files)}
	if err = c.readIndex(ctx); err == nil {
		err = c.readChunks(ctx)
	}
	var malformed blockreader.CorruptionError
	switch {
	case errors.As(err, &malformed), errors.Is(err, seriesindex.ErrCorrupt), errors.Is(err, rollup.ErrCorrupt):
		return errkind.Wrap(errkind.Corrupt, err)
	case err != nil:
		return err
	case c.indexed != c.stored:
		return errkind.New(errkind.Corrupt, "the series index does not match the chunk files")
	case c.series != r.Series || c.chunks != r.Chunks || c.samples != r.Samples:
		return errkind.New(errkind.Corrupt, "found %d series, %d chunks and %d samples, expected %d, %d and %d",
			c.series, c.chunks, c.samples, r.Series, r.Chunks, r.Samples)
	}
	return nil
}

// rollupCheck holds the state of one call of CheckRollup.
type rollupCheck struct {
	entry    *manifest.Rollup
	src      Source
	segments block.Segments
	lists    *timelist.Resolver

	series, chunks, samples uint64
	// indexed and stored are sums of hashes of the chunk locations in the index and in the chunk files.
	// Comparing sums lets the check read each file sequentially.
	indexed, stored uint64
}

func locationHash(segment, offset, length int64, list uint32) uint64 {
	return ChunkSum(uint64(segment), offset, length, 0, list) //nolint:gosec // not negative
}

func (c *rollupCheck) readIndex(ctx context.Context) error {
	dec, err := seriesindex.NewDecoder()
	if err != nil {
		return err
	}
	defer dec.Close()

	f := &blockreader.File{Name: block.SeriesIndexName, Size: c.entry.SeriesIndexBytes}
	tail := make([]byte, c.entry.DirectoryBytes)
	if err := c.src.ReadAt(ctx, f.Name, tail, f.Size-c.entry.DirectoryBytes); err != nil {
		return err
	}
	dir, err := seriesindex.ParseDirectory(dec, tail)
	if err != nil {
		return err
	}
	if dir.MinTime != c.entry.MinTime || dir.MaxTime != c.entry.MaxTime || !slices.Equal(dir.Segments, c.segments) {
		return blockreader.CorruptionError("the series index has the wrong time range or chunk files")
	}

	blockreader.NewStream(ctx, c.src, rollupWindow, nil, f)
	checker := seriesindex.NewChecker(dir, dec)
	for _, number := range pagesInFileOrder(dir) {
		packed, err := f.At(dir.Page(number).Offset, dir.Page(number).Length)
		if err != nil {
			return err
		}
		page, err := dir.DecodePage(dec, number, packed)
		if err != nil {
			return err
		}
		if err := checker.Page(number, page); err != nil {
			return errkind.Wrap(errkind.Corrupt, err)
		}
		for i := range page.Len() {
			c.series++
			for _, chunk := range page.Chunks(i) {
				c.indexed += locationHash(int64(chunk.Segment), int64(chunk.Offset), int64(chunk.Length), chunk.List)
			}
		}
	}
	return errkind.Wrap(errkind.Corrupt, checker.End())
}

func (c *rollupCheck) readChunks(ctx context.Context) error {
	files, first := c.segments.Files(), 0
	c.lists = timelist.NewResolver(ctx, c.src, files)
	if c.entry.Packed {
		var fault error
		err := checkListFiles(c.lists, files, func(f Fault) { fault = blockreader.CorruptionError(f.String()) })
		if err = cmp.Or(err, fault); err != nil {
			return err
		}
		first = timelist.Files
	}

	for i := first; i < len(files); i++ {
		f := *files[i] // A copy, so that each file's buffer is released.
		blockreader.NewStream(ctx, c.src, rollupWindow, nil, &f)
		for off := int64(chunks.SegmentHeaderSize); off < f.Size; {
			length, list, err := c.readChunk(&f, off)
			if err != nil {
				return fmt.Errorf("%s at byte %d: %w", f.Name, off, err)
			}
			c.stored += locationHash(int64(i), off, length, uint32(list))
			off += length
		}
	}
	return nil
}

func (c *rollupCheck) readChunk(f *blockreader.File, off int64) (length int64, list timelist.Ref, _ error) {
	r, err := f.Record(off)
	if length = int64(len(r.All)); err == nil {
		r, list, err = c.lists.Join(r)
	}
	switch {
	case err != nil:
		return 0, 0, err
	case !r.Intact():
		return 0, 0, blockreader.ErrChecksum
	case r.Encoding() != rollup.Encoding:
		return 0, 0, rollup.ErrCorrupt
	}
	count, err := rollup.Verify(r.Data())
	c.chunks++
	c.samples += uint64(count) //nolint:gosec // not negative
	return length, list, err
}

// Package blockcheck verifies the integrity of a Prometheus TSDB block. Check reads every byte of
// the index and chunks, verifies all checksums, decodes all samples, and cross-checks the block's
// files. It continues after a fault so that one run reports all of them, and it repairs nothing.
// Its memory use does not grow with the size of the block.
//
// TakeInventory compares a tenant's objects in the bucket with the tenant's manifest. Package block
// defines the layout of a block.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package blockcheck

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
)

// Summary holds the statistics that Check collected about a block.
type Summary struct {
	// Meta is nil when meta.json cannot be read.
	Meta *block.Meta
	// MetaBytes is the size of meta.json. Bytes is the total size of all files.
	MetaBytes, Bytes int64
	// Files maps every file in the block directory to its size. ExtraFiles lists the files that are
	// not part of the block format.
	Files      map[string]int64
	ExtraFiles []string

	// DirectoryBytes is the size of the table of contents of the block's series index, or 0 if it
	// is missing or unreadable.
	DirectoryBytes int64

	Series, Chunks, FloatSamples, HistogramSamples uint64
	// MinTime and MaxTime are the lowest and highest sample timestamps. If the block has no
	// samples, MinTime is greater than MaxTime.
	MinTime, MaxTime int64
	// Sum is the sum of ChunkSum over all chunks. Blocks with different sums have different
	// content.
	Sum uint64
	// FloatSum is the sum of the function FloatSum over all chunks that have only timestamps and float values.
	// It is 0 without Options.SumFloats.
	FloatSum uint64

	Faults int
}

// Samples returns the total number of float and histogram samples.
func (s *Summary) Samples() uint64 { return s.FloatSamples + s.HistogramSamples }

// Options configures Check. The zero value selects a full check without progress reports.
type Options struct {
	// Read, if not nil, is called repeatedly with the number of additional bytes read.
	Read func(n int64)
	// Shallow skips the index and chunks. Only meta.json and the file sizes listed in it are
	// checked.
	Shallow bool
	// SumFloats makes Check compute Summary.FloatSum, which takes about twice the CPU time.
	SumFloats bool
}

// ChunkSum hashes one chunk. The hashes of all chunks form the fingerprint of a block's content,
// Summary.Sum. The "series" argument is the stable hash of the series' labels, and "sum" is the
// chunk's stored checksum. mint and maxt are the chunk's time range in the index.
func ChunkSum(series uint64, mint, maxt int64, samples uint64, sum uint32) uint64 {
	h := mix(series)
	h = mix(h ^ uint64(mint)) //nolint:gosec // bits
	h = mix(h ^ uint64(maxt)) //nolint:gosec // bits
	return mix(h ^ samples<<32 ^ uint64(sum))
}

// Check reads a whole block and calls the report callback for each corruption that it finds, in
// order. A missing duramen.idx (an extra index file) is not reported, because queries rebuild it on
// demand. If src fails or ctx is canceled, Check returns an error and an incomplete Summary. There
// are no other errors.
//
// Check uses at most about 60 MiB for a block of any size, plus the memory to open duramen.idx.
// A packed block takes up to 32 MiB more.
func Check(ctx context.Context, src Source, id ulid.ULID, o Options, report func(Fault)) (*Summary, error) {
	sum := &Summary{MinTime: math.MaxInt64, MaxTime: math.MinInt64}
	c := &checker{
		ctx: ctx, src: src, id: id, report: report, sum: sum, labelPairs: pairSums{}, read: o.Read, shallow: o.Shallow,
		sumFloats: o.SumFloats,
	}
	if c.read == nil {
		c.read = func(int64) {}
	}
	if err := c.run(); err != nil {
		return sum, fmt.Errorf("failed to check block %s: %w", id, err)
	}
	return sum, nil
}

// checker holds the state of one Check call.
type checker struct {
	ctx    context.Context //nolint:containedctx // the checker lives only as long as one call
	src    Source
	id     ulid.ULID
	report func(Fault)
	read   func(n int64)

	shallow, sumFloats bool

	files      map[string]int64
	sum        *Summary
	labelPairs pairSums // (label, series) pairs from the series entries, for comparison with the postings
	// seriesSums summarizes the TSDB index, for comparison with the series index.
	seriesSums seriesSums

	// noIndex is true if no series could be read from the index. incomplete is true if part of the
	// index or chunks was unreadable, in which case the counts are unreliable.
	noIndex, incomplete bool
	indexListed         bool // true if meta.json lists the index with a size
}

// fault reports corruption in the named file of the block. off is the byte offset of the
// corruption, or -1 if the whole file is affected.
func (c *checker) fault(name string, off int64, series, format string, args ...any) {
	c.sum.Faults++
	c.report(Fault{File: name, Offset: off, Series: series, Text: fmt.Sprintf(format, args...)})
}

func (c *checker) run() (err error) {
	if c.files, err = c.src.List(c.ctx); err != nil {
		return err
	}
	c.sum.Files = c.files

	segs := c.newSegmentWalk(c.classifyFiles())
	if err := c.checkMeta(); err != nil || c.shallow {
		return err
	}

	before := c.sum.Faults
	if err := segs.checkListFiles(); err != nil {
		return err
	}
	if err := c.checkIndex(segs); err != nil {
		return err
	}
	if err := segs.finishAll(); err != nil {
		return err
	}
	if err := c.checkSeriesIndex(c.sum.Faults == before); err != nil {
		return err
	}
	c.checkCounts()
	return nil
}

// classifyFiles records the block's total size and the names of unexpected files in the check
// result. It returns the highest number among the block's chunk files.
func (c *checker) classifyFiles() (segments int) {
	for name, size := range c.files {
		c.sum.Bytes += size
		if n, ok := block.ParseSegmentName(name); ok {
			segments = max(segments, n)
		} else if name != block.MetaName && name != block.IndexName && name != block.SeriesIndexName {
			c.sum.ExtraFiles = append(c.sum.ExtraFiles, name)
		}
	}
	return segments
}

// checkMeta validates meta.json and compares the file sizes that it lists with the actual sizes.
func (c *checker) checkMeta() error {
	size, ok := c.files[block.MetaName]
	if !ok {
		c.fault(block.MetaName, -1, "", "file is missing, so the block is incomplete")
		return nil
	}

	f := c.open(block.MetaName, size)
	c.sum.MetaBytes = size
	if size > block.MaxMetaBytes {
		c.fault(block.MetaName, -1, "", "file has %d bytes, more than the limit of %d", size, block.MaxMetaBytes)
		return nil
	}

	data, err := f.At(0, size)
	if err != nil {
		return err
	}
	m, err := block.ParseMeta(data)
	if err != nil {
		c.fault(block.MetaName, -1, "", "%v", err)
		return nil
	}

	c.sum.Meta = m
	c.checkULIDs(data)
	if m.Compaction.Level < 1 {
		c.fault(block.MetaName, -1, "", "compaction level is %d, must be at least 1", m.Compaction.Level)
	}

	if m.Thanos == nil {
		return nil
	}
	listed := map[string]bool{}
	for _, want := range m.Thanos.Files {
		listed[want.Name] = true
		c.indexListed = c.indexListed || want.Name == block.IndexName && want.SizeBytes > 0
		switch size, ok := c.files[want.Name]; {
		case want.Name == block.MetaName:
		case !ok && want.SizeBytes > 0:
			c.fault(want.Name, -1, "", "file is missing; meta.json lists it with %d bytes", want.SizeBytes)
		case ok && size != want.SizeBytes && want.SizeBytes > 0:
			c.fault(want.Name, -1, "", "file has %d bytes; meta.json lists %d", size, want.SizeBytes)
		}
	}

	for name := range c.files {
		_, segment := block.ParseSegmentName(name)
		if len(listed) > 0 && !listed[name] && (segment || name == block.IndexName) {
			c.fault(name, -1, "", "file is not listed in meta.json")
		}
	}
	return nil
}

// checkULIDs checks that the ULID in meta.json is the block's own, and that the ULIDs of its source
// blocks are in canonical form. It examines the raw text, because the default ULID decoder accepts
// invalid characters that other programs may interpret differently.
func (c *checker) checkULIDs(meta []byte) {
	var text struct {
		ULID       string
		Compaction struct{ Sources []string }
	}
	if err := json.Unmarshal(meta, &text); err != nil || text.ULID != c.id.String() {
		c.fault(block.MetaName, -1, "", "ULID %q does not match the block's directory name", text.ULID)
	}
	for _, source := range text.Compaction.Sources {
		if id, err := ulid.ParseStrict(source); err != nil || id.String() != source {
			c.fault(block.MetaName, -1, "", "invalid source ULID %q", source)
		}
	}
}

// checkCounts verifies that the numbers of series, chunks and samples in meta.json match the
// block's contents. It does nothing if part of the block was unreadable, because the counts are
// then incomplete and that fault has already been reported.
func (c *checker) checkCounts() {
	m := c.sum.Meta
	if m == nil || c.incomplete {
		return
	}
	var wrong []string
	compare := func(field string, listed, found uint64) {
		if listed != found {
			wrong = append(wrong, fmt.Sprintf("%d %s instead of %d", listed, field, found))
		}
	}

	compare("series", m.Stats.NumSeries, c.sum.Series)
	compare("chunks", m.Stats.NumChunks, c.sum.Chunks)
	compare("samples", m.Stats.NumSamples, c.sum.Samples())
	// Older Prometheus releases did not record these counts.
	if m.Stats.NumFloatSamples+m.Stats.NumHistogramSamples > 0 {
		compare("float samples", m.Stats.NumFloatSamples, c.sum.FloatSamples)
		compare("histogram samples", m.Stats.NumHistogramSamples, c.sum.HistogramSamples)
	}
	if len(wrong) > 0 {
		c.fault(block.MetaName, -1, "", "block statistics are wrong: stats list %s", strings.Join(wrong, ", "))
	}
}

// CollectFaults verifies the integrity of a block, like [Check], and returns the problems found as
// a slice. The limit argument is the maximum length of the slice.
func CollectFaults(ctx context.Context, src Source, id ulid.ULID, limit int) (faults []Fault, sum *Summary, err error) {
	sum, err = Check(ctx, src, id, Options{}, func(f Fault) {
		if len(faults) < limit {
			faults = append(faults, f)
		}
	})
	return faults, sum, err
}

// Fault describes one problem found in a block.
type Fault struct {
	// File is the object's name relative to the block, such as chunks/000001.
	File string `json:"file"`
	// Offset is the byte offset in the file, or -1 if the fault concerns the whole file.
	Offset int64 `json:"offset"`
	// Series holds the labels of the affected series. It is empty if no series is affected or the
	// series is unknown.
	Series string `json:"series,omitempty"`
	// Text describes the problem.
	Text string `json:"text"`
}

// String formats the fault as a single line.
func (f Fault) String() string {
	var b strings.Builder
	b.WriteString(f.File)
	if f.Offset >= 0 {
		fmt.Fprintf(&b, " at byte %d", f.Offset)
	}
	if f.Series != "" {
		b.WriteString(", series " + f.Series)
	}
	return b.String() + ": " + f.Text
}

// Source provides access to the files of one block. Its methods are not called concurrently.
type Source interface {
	// List returns the size of each file, keyed by its slash-separated path relative to the block
	// directory.
	List(ctx context.Context) (map[string]int64, error)
	// ReadAt reads len(p) bytes at offset off of the named file into p. A short read is an error.
	ReadAt(ctx context.Context, name string, p []byte, off int64) error
}

// InBucket returns a Source that reads a tenant's block from a bucket with range requests.
func InBucket(bkt bucket.Bucket, tenantID string, id ulid.ULID) Source {
	return bucketSource{bkt, block.Prefix(tenantID, id)}
}

type bucketSource struct {
	bkt    bucket.Bucket
	prefix string
}

func (s bucketSource) List(ctx context.Context) (map[string]int64, error) {
	files := map[string]int64{}
	err := s.bkt.List(ctx, s.prefix, true, func(o bucket.Object) error {
		files[strings.TrimPrefix(o.Key, s.prefix)] = o.Size
		return nil
	})
	return files, err
}

// maxReadAttempts is the maximum number of attempts to read a byte range of a file. The object
// storage client already retries failed requests, but not failures while reading a response body.
const maxReadAttempts = 3

func (s bucketSource) ReadAt(ctx context.Context, name string, p []byte, off int64) (err error) {
	for range maxReadAttempts {
		if err = block.ReadRange(ctx, s.bkt, s.prefix+name, p, off); err == nil || errors.Is(err, bucket.ErrNotFound) ||
			ctx.Err() != nil {
			return err
		}
	}
	return err
}

// InDirectory returns a Source that reads a block from a local directory.
func InDirectory(dir string) Source { return directorySource(dir) }

type directorySource string

func (s directorySource) List(context.Context) (map[string]int64, error) {
	files := map[string]int64{}
	err := filepath.WalkDir(string(s), func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err != nil {
			return err
		}
		name, err := filepath.Rel(string(s), path)
		files[filepath.ToSlash(name)] = info.Size()
		return err
	})
	return files, err
}

func (s directorySource) ReadAt(_ context.Context, name string, p []byte, off int64) error {
	f, err := os.Open(filepath.Join(string(s), filepath.FromSlash(name)))
	if err != nil {
		return err
	}
	_, err = f.ReadAt(p, off)
	return errors.Join(err, f.Close())
}

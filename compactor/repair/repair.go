// Package repair replaces a corrupt block with a new block that contains its recoverable data. The
// data comes from the block's index, its series index, its chunks, and the parent blocks from which
// it was compacted. Only data with a valid checksum is used.
//
// Run writes the new block and produces a Report of the lost data. Commit then replaces the corrupt
// block in the tenant's manifest. Package chunkstore/blockcheck detects the corruption. An operator
// reviews a lossy repair with Restore or Accept.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package repair

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/internal/errkind"
)

// DefaultKeep is the default time for which the objects of a corrupt block stay in the bucket after
// the block was replaced.
const DefaultKeep = 45 * 24 * time.Hour

// These constants estimate the memory that a block repair needs, in bytes. symbolBytes is the
// overhead of each label name or value, excluding its text.
//
// seriesBytes and chunkBytes are the cost of each series and chunk. These two apply only if the
// TSDB index is corrupt. All series must then be recovered from the block's second index
// (duramen.idx) and sorted in memory.
const (
	symbolBytes = 100
	seriesBytes = 200
	chunkBytes  = 32
)

// ErrBlockMissing means that a block's data is missing from the bucket, and cannot be fully rebuilt
// from the blocks that it was compacted from. Restore the objects from a backup, or retry with
// Request.AcceptLoss. The error is classified as errkind.NotFound.
var ErrBlockMissing = errkind.New(errkind.NotFound, "the block's index and chunks are missing from the bucket")

// Config holds the settings for repairing corrupt blocks.
type Config struct {
	// Merge holds the scratch directory and the limits for writing the new block. Its
	// MaxSymbolBytes also limits the memory of the repair itself.
	Merge merge.Config
	// CorruptBlockRetention is how long the objects of a corrupt block stay in the bucket after the repair.
	CorruptBlockRetention time.Duration
}

// Request describes the repair of one corrupt block.
type Request struct {
	Tenant string
	// Corrupt is the manifest entry of the block to repair.
	Corrupt manifest.Block
	// Parents are the blocks from which the corrupt block was compacted, as returned by
	// FindParents. They supply the samples that are unreadable.
	Parents Parents
	// AcceptLoss allows the repair of a block that has no data in the bucket to lose samples.
	// Without it, Run returns ErrBlockMissing unless the parents restore everything.
	// It also accepts corrupt data that differs from the object store's checksum.
	AcceptLoss bool
	// RequireChecksum allows a loss only if the object store has a checksum of each corrupt object.
	RequireChecksum bool
	// AllowLoss is called at most once, when the loss of samples is confirmed. An error cancels the repair.
	// It may be nil.
	AllowLoss func(context.Context) error
	// Writer is stored as duramen.writer of the new block and starts with manifest.CompactorWriter.
	// ULID is the ID of the new block. Run may change its last byte.
	Writer string
	ULID   ulid.ULID
	// Cause describes how the corruption was detected. It is copied to the report.
	Cause string
	// DryRun makes Run produce the report without writing to the bucket.
	DryRun bool
	// Now is the timestamp of the report.
	Now time.Time
}

// Result describes the outcome of repairing a block. Run returns a Result, which the caller then
// passes to Commit.
type Result struct {
	// Block is the manifest entry of the new block, which is complete and verified in the bucket.
	// It is the zero value after a dry run or if no block was written.
	Block manifest.Block
	// Empty is true if no samples were recovered. No new block exists in that case.
	// It is never true for a hash shard, which is replaced with an empty block.
	Empty bool
	// OnlyMeta is true if only meta.json was corrupt and has been rewritten in place. No new block
	// exists, and the original block stays in the manifest.
	OnlyMeta bool
	Report   *Report
}

// Run writes a new block with all readable data of a corrupt block. It restores unreadable samples
// from the blocks that the corrupt block was compacted from. The caller must then call Commit to
// replace the corrupt block in the tenant's manifest.
//
// Errors have the following meanings:
//   - ErrNeedsOperator: the corruption could not be confirmed.
//   - Kind Unavailable: the bucket or the disk failed. The caller may retry with a new ULID. The
//     partial output is cleaned up later.
//   - ErrBlockMissing: the block has no data in the bucket.
//   - *merge.TooLarge: the repair needs a higher memory limit.
//   - Any other error: the block cannot be repaired.
func Run(ctx context.Context, cfg Config, bkt bucket.Bucket, r Request) (*Result, error) {
	j := newJob(cfg, bkt, r)
	res := &Result{Report: j.report}
	if err := j.run(ctx, res); err != nil {
		return nil, fmt.Errorf("failed to repair block %s: %w", r.Corrupt.ULID, errkind.Transient(err))
	}
	return res, nil
}

// job holds the state of one call of Run.
type job struct {
	Request

	cfg Config
	bkt *recorder

	corruptParents []ulid.ULID

	report   *Report
	sum      *blockcheck.Summary
	salvager *salvager
	read     Count // data that was readable in the corrupt block
	lost     losses
	// expected is the manifest entry of the corrupt block, with its counts corrected where the
	// index allows. A count of 0 means unknown.
	expected manifest.Block
}

func newJob(cfg Config, bkt bucket.Bucket, r Request) *job {
	cfg.Merge.MaxSymbolBytes = cmp.Or(cfg.Merge.MaxSymbolBytes, merge.DefaultSymbolBytes)
	recorded := &recorder{Bucket: bkt, reads: map[string]map[bucket.Read]struct{}{}}
	return &job{Request: r, cfg: cfg, bkt: recorded, report: &Report{
		Version:   reportVersion,
		Tenant:    r.Tenant,
		Block:     r.Corrupt,
		Cause:     r.Cause,
		Writer:    r.Writer,
		WrittenAt: r.Now.UnixMilli(),
	}}
}

func (j *job) run(ctx context.Context, res *Result) error {
	if err := j.readAll(ctx); err != nil {
		return err
	}
	shard, _ := manifest.ParseShard(j.Corrupt.Shard)
	res.Empty = j.read.Chunks == 0 && shard.Count == 1
	switch {
	case !res.Empty && j.onlyMeta():
		res.OnlyMeta = true
		if j.DryRun {
			return nil
		}
		if err := j.confirmFile(ctx, j.Corrupt.ULID, block.MetaName, j.sum.Files); err != nil {
			return err
		}
		return putMeta(ctx, j.bkt, j.Tenant, &j.Corrupt, j.sum.Files)
	case !j.DryRun:
		return j.write(ctx, res)
	}

	if !j.report.Lossless {
		j.report.restoredFrom(j.Parents.Inputs)
		j.report.LossUnknown = len(j.Parents.Inputs) > 0
	}
	if !res.Empty {
		j.report.NewBlock = j.ULID.String()
	}
	return nil
}

// check verifies the whole block that is being repaired, and records any corruption in j.report.
func (j *job) check(ctx context.Context) (err error) {
	d, r := &j.Corrupt, j.report
	src := blockcheck.InBucket(j.bkt, j.Tenant, d.ULID)
	if j.sum, err = blockcheck.Check(ctx, src, d.ULID, blockcheck.Options{}, r.addFault); err != nil {
		return err
	}

	j.expected = *d
	if m := j.sum.Meta; m != nil {
		for _, f := range blockcheck.CompareEntry(m, j.sum.MetaBytes, *d) {
			r.addFault(f)
		}
		if own := m.ManifestBlock(0); !maps.Equal(own.Labels, d.Labels) || own.Shard != d.Shard {
			r.addFault(blockcheck.Fault{
				File: block.MetaName, Offset: -1, Text: "external labels or shard differ from the manifest",
			})
		}
	}
	slices.SortFunc(r.Files, func(a, b FileFaults) int { return cmp.Compare(a.File, b.File) })
	return nil
}

// readAll reads the corrupt block to find out which data is recoverable. It records the lost data
// in the repair report.
func (j *job) readAll(ctx context.Context) error {
	if err := j.check(ctx); err != nil {
		return err
	}

	j.salvager = &salvager{
		ctx: ctx, bkt: j.bkt, tenant: j.Tenant, entry: &j.Corrupt, files: j.sum.Files,
		indexIntact: !j.report.hasFaults(block.IndexName), maxMemory: j.cfg.Merge.MaxSymbolBytes,
	}
	indexed, err := j.salvager.readSymbols()
	if err != nil {
		return err
	}

	var secondPass Count
	for _, err := range j.salvager.readable(func(s series, lost []Range, read Count) {
		secondPass.add(Count{Series: 1, Chunks: uint64(len(s.chunks))})
		j.read.add(read)
		if len(lost) > 0 {
			j.lost.add(j.report, s.lset, lost, len(lost) == len(s.chunks))
		}
	}) {
		if err != nil {
			return err
		}
	}
	if indexed != secondPass {
		return errChanged
	}

	if j.salvager.indexIntact { // An intact index is more reliable than the manifest.
		e := &j.expected
		switch {
		case j.lost.chunks == 0:
			e.Samples = j.read.Samples
		case e.Chunks != indexed.Chunks:
			e.Samples = 0
		}
		e.Series, e.Chunks = indexed.Series, indexed.Chunks
	}

	j.lost.conclude(j.report, &j.expected, j.read)
	return nil
}

// errChanged means that reading the same block twice returned different data. Blocks are immutable,
// so one of the reads was corrupted in transit.
var errChanged = errkind.New(errkind.Unavailable,
	"two reads of the block returned different data; the data may have been corrupted in transit")

// remaining iterates over the series that are still readable in a corrupt block, as input for the
// repaired block. An earlier pass has already counted the readable data. If this pass reads a
// different amount, the iteration ends with errChanged.
func (j *job) remaining(yield func(merge.SalvagedSeries, error) bool) {
	var secondPass Count
	for s, err := range j.salvager.readable(func(_ series, _ []Range, read Count) { secondPass.add(read) }) {
		if !yield(s, err) || err != nil {
			return
		}
	}
	if secondPass != j.read {
		yield(merge.SalvagedSeries{}, errChanged)
	}
}

// onlyMeta reports whether meta.json is the only faulty object, so that rewriting it repairs the
// block.
func (j *job) onlyMeta() bool {
	r, d, e := j.report, &j.Corrupt, &j.expected
	counted := d.Series+d.Chunks+d.Samples == 0 ||
		d.Series == e.Series && d.Chunks == e.Chunks && d.Samples == e.Samples
	return counted && r.Lossless && len(r.Files) == 1 && r.hasFaults(block.MetaName)
}

// Package merge executes one compaction job. Its entry point, Run, merges several blocks in a
// bucket into one block without duplicate samples. Run then reads the new block back and verifies
// it. Only after that does it write meta.json, which marks the block as complete.
// Rollup merges blocks in the same way, but writes a rollup.
//
// The package does not update the tenant's manifest (its list of blocks). The calling packages,
// compactor and repair, do that.
package merge

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

// Job describes one compaction: the blocks to merge and the block to produce.
type Job struct {
	// ULID is the ID of the output block. The bucket must not contain any object of this block.
	ULID ulid.ULID
	// Writer is stored as duramen.writer in the output's meta.json. It starts with
	// manifest.CompactorWriter.
	Writer string
	// Level is the output's compaction level.
	Level int
	// Inputs are the blocks to merge. They must be distinct and may overlap. A single input is
	// rewritten.
	Inputs []manifest.Block
	// Salvage, if not nil, is read instead of the first input, which is corrupt.
	Salvage *Salvage
	// Deletions are the series deletions to apply. Each is applied only to the inputs that it
	// affects. A series is matched once for all inputs, and only against deletions that could match
	// it.
	Deletions []manifest.Deletion
	// DeletedThrough is the highest deletion ID that the output reflects. Every deletion up to this
	// ID that affects the output must be in Deletions or already applied to the inputs.
	DeletedThrough uint64
	// Expired, if not nil, selects the series to leave out. Their samples count as deleted.
	Expired *tenant.RetentionStage
	// Labels are the external labels shared by all inputs. They are stored in the block's metadata,
	// not in its series.
	Labels map[string]string
	// Shard is the shard of series shared by all inputs, in the format of manifest.Block.Shard.
	// With Salvage, the other inputs may have a larger shard. Their other series count as deleted.
	Shard string
	// SplitInto, if not 0, is a higher manifest.HashShard.Count than that of Shard. The job then writes one
	// block for each of these shards that lies within Shard. Their IDs are derived from ULID.
	SplitInto int
	// Format selects the encoding of the float chunks in the outputs.
	Format manifest.Format
}

// Salvage holds the data that can still be read from a corrupt block, so that a compaction can
// write it to a new block.
type Salvage struct {
	// Symbols holds all label names and values, sorted.
	Symbols []string
	// Series yields the readable series in label order. Iteration stops after an error.
	Series iter.Seq2[SalvagedSeries, error]
}

// SalvagedSeries is a series of a corrupt block with its intact chunks. It is valid until the
// iterator yields the next series.
type SalvagedSeries struct {
	Labels labels.Labels
	// Chunks holds the time range of each element of Records.
	Chunks  []blockreader.Chunk
	Records []blockreader.Record
}

// Result describes the output of successfully merging blocks.
type Result struct {
	// Block is the manifest entry of the output block, with AddedAt and AddedVersion unset. It is
	// the zero value if Empty is true, and after a split.
	Block manifest.Block
	// Split holds the outputs of a job with SplitInto. They must enter the manifest in one change.
	Split []manifest.Block
	// Empty is true if no samples remain after the merge. In that case no block was written.
	// It is never true for hash shards, because an omitted shard would look like a lost shard.
	Empty bool

	// Every input sample is written to the output, dropped as a duplicate, or deleted. InputSamples
	// is therefore the sum of the other three counts.
	InputSamples, OutputSamples, Duplicates, Deleted uint64
	// Conflicts is the number of timestamps at which the inputs had different float values for a
	// series. The output keeps one value, and the rest count as Duplicates.
	Conflicts uint64

	// ChunksCopied counts chunks copied from an input without re-encoding. ChunksEncoded counts
	// newly encoded chunks. ChunksDropped counts input chunks that were identical to a copied
	// chunk.
	ChunksCopied, ChunksEncoded, ChunksDropped uint64
}

// Blocks returns all blocks that the job has written.
func (r *Result) Blocks() []manifest.Block {
	if r.Empty || len(r.Split) > 0 {
		return r.Split
	}
	return []manifest.Block{r.Block}
}

// Packed reports whether the job has written packed blocks.
func (r *Result) Packed() bool { return slices.ContainsFunc(r.Blocks(), isPacked) }

// Run merges the job's inputs into one block in the bucket. On success the block is complete and
// verified, and the caller only has to add it to the manifest. progress may be nil.
//
// Before it writes meta.json, Run reads the whole output back, verifies every checksum and decodes
// every sample. The result must match counts and checksums computed from the inputs. If an input or the
// output is packed, a checksum of all timestamps and value bits must match as well. After an error
// the output has no meta.json, unless only the response to its upload was lost. Other output
// objects may remain until the orphan cleanup deletes them. A failed split may also leave complete shards.
//
// Run retries a failed request for as long as the job has already been running, up to 15 minutes. A
// short bucket outage therefore does not discard the work done so far.
//
// Run can return these errors:
//   - *CorruptInput if an input cannot be read.
//   - *TooLarge if the output exceeds a size limit.
//   - *OutputMismatch if the output does not match the inputs.
//   - An error of kind Unavailable if the bucket or the disk failed. A retry may succeed.
//   - The error of ctx if ctx is done.
//
// In all cases Run removes its scratch files and stops its goroutines before it returns.
func Run(
	ctx context.Context, cfg Config, bkt bucket.Bucket, tenantID string, job Job, progress *Progress,
) (*Result, error) {
	for i := range job.Inputs {
		if b := &job.Inputs[i]; b.SourcesUnloaded() {
			return nil, errkind.New(errkind.Invalid, "the archived sources of input block %s are not loaded", b.ULID)
		}
	}
	result, err := (&run{ctx: ctx, cfg: cfg, bkt: bkt, tenant: tenantID, job: job, progress: progress}).do()
	if err != nil {
		return nil, fmt.Errorf("merge %d blocks into %s: %w", len(job.Inputs), job.ULID, err)
	}
	return result, nil
}

// The defaults of Config.
const (
	// defaultSegmentBytes is the default size of a chunk segment file. It is large enough to
	// amortize the cost of a request and small enough to buffer in memory.
	defaultSegmentBytes = 64 << 20
	// defaultReadBytes is the default total read-ahead for all inputs.
	defaultReadBytes = 96 << 20
	// DefaultSymbolBytes is the default of Config.MaxSymbolBytes. It fits about five million
	// distinct label values when merging a day of two-hour blocks, or ten million when merging a
	// few blocks.
	DefaultSymbolBytes = 2 << 30
)

// Config holds the scratch directory and the resource limits of a merge. A limit of zero selects
// its default.
type Config struct {
	// Scratch is a directory on the local disk. Each job writes the output's index and series index
	// to its own subdirectory. This takes about twice the size of the index.
	Scratch string
	// SegmentBytes is the maximum size of a chunk segment file. A job keeps two segments in memory,
	// filling one while it uploads the other. ReadBytes limits the total read-ahead for all inputs.
	SegmentBytes, ReadBytes int64
	// MaxSymbolBytes is the approximate memory limit for label names and values, which stay in
	// memory during the merge. A job that exceeds it fails with TooLarge before it reads any
	// series. The time lists of packed inputs count toward the limit, and may take half of it.
	MaxSymbolBytes int64
	// MaxIndexBytes is the maximum size of the output's index. A job that exceeds it fails with
	// TooLarge. 0 means the limit of the index format.
	MaxIndexBytes int64
	// MinFreeBytes is the space that must stay free on the volume of Scratch.
	MinFreeBytes int64
}

// WithMemory returns a copy of c whose buffers and symbols together fit into the given number of
// bytes. No limit exceeds its default. If bytes is 0, the defaults apply.
func (c Config) WithMemory(bytes int64) Config {
	c.SegmentBytes = min(bytes/8, defaultSegmentBytes)
	c.ReadBytes = min(bytes/8, defaultReadBytes)
	c.MaxSymbolBytes = min(bytes-2*c.SegmentBytes-c.ReadBytes, DefaultSymbolBytes)
	return c
}

// Progress tracks how far a running merge of blocks has advanced. It is safe for concurrent use.
type Progress struct {
	mu  sync.Mutex
	now Snapshot
}

// Snapshot describes how far a running block merge has advanced at one point in time.
type Snapshot struct {
	Phase string `json:"phase"`
	// BytesTotal is the number of input bytes that the merge needs, and BytesRead is the number
	// read so far. Neither includes the parts of the inputs that the merge skips.
	BytesTotal int64 `json:"bytes_total"`
	BytesRead  int64 `json:"bytes_read"`
	// BytesWritten is the number of bytes uploaded. BytesVerified is the number of bytes read for
	// verification.
	BytesWritten  int64 `json:"bytes_written"`
	BytesVerified int64 `json:"bytes_verified"`
	// Series and Samples count the series and samples written to the output.
	Series  uint64 `json:"series"`
	Samples uint64 `json:"samples"`
}

// PhaseIndex is the phase of a compaction that completes the new block's index on the local disk
// and uploads it. The compaction's progress counters do not advance while the index is built.
const PhaseIndex = "index"

// Snapshot returns the current progress.
func (p *Progress) Snapshot() Snapshot {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.now
	s.Phase = cmp.Or(s.Phase, "waiting")
	return s
}

func (p *Progress) update(fn func(s *Snapshot)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	fn(&p.now)
}

// Set replaces the progress with that of a job in another process.
func (p *Progress) Set(now Snapshot) { p.update(func(s *Snapshot) { *s = now }) }

// AddRead adds n to the number of input bytes read. The compactor cancels a job as stalled if its
// progress does not change for a long time.
func (p *Progress) AddRead(n int64) { p.update(func(s *Snapshot) { s.BytesRead += n }) }

func (p *Progress) setPhase(phase string) { p.update(func(s *Snapshot) { s.Phase = phase }) }
func (p *Progress) addWritten(n int64)    { p.update(func(s *Snapshot) { s.BytesWritten += n }) }
func (p *Progress) addVerified(n int64)   { p.update(func(s *Snapshot) { s.BytesVerified += n }) }

// CorruptInput is the error for a compaction input block that has invalid data or missing objects,
// even on a second read. The caller should repair the block or exclude it from compaction.
//
// The error is classified as errkind.Corrupt, or as errkind.Unavailable if the Unconfirmed field is
// true.
type CorruptInput struct {
	ULID ulid.ULID
	// File is the object name relative to the block, such as chunks/000001. It is empty if the
	// block has no objects in the bucket.
	File string
	// Offset is the byte offset of the corruption in File, or -1 if the whole file is affected.
	Offset int64
	Err    error
	// Unconfirmed is true if a full check of the block found no corruption. The error kind is then
	// Unavailable. Usually the data was corrupted in transit and a retry succeeds. If retries keep
	// failing, the merge and the checker disagree about the block format, which is a bug.
	Unconfirmed bool
}

func (e *CorruptInput) Error() string {
	text := fmt.Sprintf("block %s is corrupt: %s", e.ULID, e.File)
	if e.Offset >= 0 {
		text += fmt.Sprintf(" at byte %d", e.Offset)
	}
	if e.Unconfirmed {
		text = "corruption not confirmed by a second read: " + text
	}
	return fmt.Sprintf("%s: %v", text, e.Err)
}

// Unwrap returns the underlying error, classified as errkind.Corrupt. If the corruption is not
// confirmed, the error is classified as errkind.Unavailable instead, which allows a retry.
func (e *CorruptInput) Unwrap() error {
	kind := errkind.Corrupt
	if e.Unconfirmed {
		kind = errkind.Unavailable
	}
	return errkind.Wrap(kind, e.Err)
}

// TooLarge is the error for a compaction whose output block would exceed a size limit. The partial
// output is unusable, and the caller should merge fewer blocks. The error is classified as
// errkind.Unprocessable.
type TooLarge struct {
	// Subject describes the item that is too large. Bytes is its size and Max is the limit, both in
	// bytes. Max is 0 if the index format imposes the limit.
	Subject    string
	Bytes, Max int64
}

func (e *TooLarge) Error() string {
	if e.Max == 0 {
		return "output is too large: " + e.Subject
	}
	return fmt.Sprintf("output is too large: %s takes %d bytes, the limit is %d", e.Subject, e.Bytes, e.Max)
}

// Unwrap returns an errkind.Unprocessable error, so that callers treat an exceeded size limit as a
// failure that retrying cannot fix.
func (e *TooLarge) Unwrap() error { return errkind.New(errkind.Unprocessable, "too large") }

// OutputMismatch is the error returned if a newly compacted block fails verification although its
// input blocks were readable. The new block is discarded. This indicates a bug or faulty hardware,
// so it is classified as an internal error and an operator should investigate.
type OutputMismatch struct {
	// Reasons describes the differences, the most significant first.
	Reasons []string
}

func (e *OutputMismatch) Error() string {
	return "output does not match the inputs: " + strings.Join(e.Reasons, "; ")
}

// Unwrap returns an errkind.Internal error, so that callers classify an OutputMismatch as an
// internal error.
func (e *OutputMismatch) Unwrap() error {
	return errkind.New(errkind.Internal, "compaction output samples do not match the input samples")
}

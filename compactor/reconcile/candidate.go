package reconcile

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
)

// verdict classifies a block that exists in the bucket but is missing from the tenant's manifest.
type verdict string

const (
	// verdictComplete means that the block appears complete, judging by its meta.json and object
	// sizes.
	verdictComplete verdict = "complete"
	// verdictIncomplete means that meta.json or another object is missing, or that an object's size
	// differs from meta.json.
	verdictIncomplete verdict = "incomplete"
	// verdictInvalidMeta means that the block's meta.json is corrupt or implausible.
	verdictInvalidMeta verdict = "invalid_meta"
	// verdictDownsampled means that Thanos downsampled the block, so it does not contain the
	// original samples.
	verdictDownsampled verdict = "downsampled"
)

// candidate is a block that exists in the bucket but is unknown to the tenant's manifest.
type candidate struct {
	verdict verdict
	reason  string // Human-readable reason why the block is not adopted.
	block   manifest.Block
	inputs  []ulid.ULID // The blocks from which this block was directly compacted.
	// hasFileList is true if meta.json lists the block's files and their sizes. Only in that case
	// is meta.json known to be the last object of the upload.
	hasFileList bool
	inspectedAs fingerprint // The state of the directory when the block was inspected.
	// implausible is true for an incomplete block whose meta.json fails checkPlausible.
	implausible bool
	// hasTombstones is true if only its tombstones make the block invalid.
	hasTombstones bool
	// resolution is the interval of a downsampled block, in milliseconds.
	resolution int64
}

// futureTolerance is how far a block's time range may extend past the time at which the block was
// written, before its meta.json is considered corrupt. Samples are accepted at most 30 minutes into
// the future, but the writer's clock may be wrong.
const futureTolerance = 24 * time.Hour

// inspectBlock determines whether a block in the bucket is complete and usable, by comparing its
// meta.json with the objects in its directory. Problems with the block are described in the result.
// An error means that a bucket request failed.
func inspectBlock(
	ctx context.Context, bkt bucket.Bucket, tenantID string, id ulid.ULID, f *blockDir,
) (*candidate, error) {
	c := &candidate{verdict: verdictComplete, inspectedAs: f.fingerprint()}
	object, ok := f.files[block.MetaName]
	if !ok {
		return c.reject(verdictIncomplete, "meta.json is missing"), nil
	}

	m, err := block.FetchConfirmedMeta(ctx, bkt, tenantID, id)
	switch {
	case errors.Is(err, bucket.ErrChecksum):
		c.inspectedAs = fingerprint{} // The next scan must read the file again.
		return c.reject(verdictInvalidMeta, "%s", err.Error()), nil
	case errors.Is(err, block.ErrNoMeta):
		return c.reject(verdictIncomplete, "meta.json disappeared after it was listed"), nil
	case errkind.Of(err) == errkind.Corrupt:
		return c.reject(verdictInvalidMeta, "%s", err.Error()), nil
	case err != nil:
		return nil, err
	}

	c.block = m.ManifestBlock(object.Size)
	for _, parent := range m.Compaction.Parents {
		c.inputs = append(c.inputs, parent.ULID)
	}
	if f.noCompact != "" { // Read the mark now, so that the block is not compacted before the next scan.
		if c.block.NoCompact, err = noCompactReason(ctx, bkt, f.noCompact); err != nil {
			return nil, err
		}
	}
	if m.Thanos != nil && m.Thanos.Downsample.Resolution > 0 {
		c.resolution = m.Thanos.Downsample.Resolution
		return c.reject(verdictDownsampled, "resolution is %d ms", m.Thanos.Downsample.Resolution), nil
	}

	files, complete := m.Files()
	if c.hasFileList = complete; !complete {
		c.checkRequiredFiles(f)
		files = nil
	}
	for _, file := range files {
		if o, ok := f.files[file.Name]; !ok {
			c.reject(verdictIncomplete, "%s is missing", file.Name)
		} else if o.Size != file.SizeBytes {
			c.reject(verdictIncomplete, "%s has %d bytes instead of %d", file.Name, o.Size, file.SizeBytes)
		}
	}

	checked := *c
	checked.checkPlausible(tenantID, m, object.LastModified)
	if c.verdict == verdictComplete {
		return &checked, nil
	}
	c.implausible = checked.verdict == verdictInvalidMeta // The verdict stays, so that a rebuild reports the block.
	return c, nil
}

// reject records why a block found in the bucket cannot be added to the tenant's manifest. It returns
// c.
func (c *candidate) reject(v verdict, reason string, args ...any) *candidate {
	c.verdict, c.reason = v, fmt.Sprintf(reason, args...)
	return c
}

// checkRequiredFiles marks a block as incomplete if its index or a chunk segment file is missing
// from the bucket. It also adds up the block's size from the files found. It is used for blocks
// whose meta.json does not list their files.
func (c *candidate) checkRequiredFiles(f *blockDir) {
	segments, contiguous := f.segments()
	if f.files[block.IndexName].Size == 0 {
		c.reject(verdictIncomplete, "index is missing")
	} else if !contiguous || segments == 0 && c.block.Chunks > 0 {
		c.reject(verdictIncomplete, "chunk segments are missing, found %d", segments)
	}
	c.block.SizeBytes += f.dataBytes() // So far, SizeBytes counts only meta.json.
}

// checkPlausible marks the block as rejected if its meta.json has inconsistent values, reports
// tombstones, or belongs to another tenant. meta.json has no checksum, so such checks are the only
// way to detect that it is corrupt.
func (c *candidate) checkPlausible(tenantID string, m *block.Meta, written time.Time) {
	b, s := &c.block, m.Stats
	writtenAt := max(written.UnixMilli(), ulid.Time(b.ULID.Time()).UnixMilli())
	switch {
	case b.MinTime == b.MaxTime && b.Samples > 0:
		c.reject(verdictInvalidMeta, "block has samples but an empty time range")
	case b.MaxTime > writtenAt+futureTolerance.Milliseconds():
		c.reject(verdictInvalidMeta, "max time %d is too far after the write time %d", b.MaxTime, writtenAt)
	case s.NumSamples > 0 && (s.NumChunks > s.NumSamples || s.NumChunks == 0 || s.NumSeries > s.NumChunks):
		c.reject(verdictInvalidMeta, "inconsistent counts: %d samples, %d chunks, %d series",
			s.NumSamples, s.NumChunks, s.NumSeries)
	case s.NumFloatSamples+s.NumHistogramSamples > 0 && s.NumFloatSamples+s.NumHistogramSamples != s.NumSamples:
		c.reject(verdictInvalidMeta, "inconsistent counts: %d floats and %d histograms, but %d samples in total",
			s.NumFloatSamples, s.NumHistogramSamples, s.NumSamples)
	case m.TenantLabel() != "" && m.TenantLabel() != tenantID:
		c.reject(verdictInvalidMeta, "block belongs to tenant %q", m.TenantLabel())
	case s.NumTombstones > 0:
		c.reject(verdictInvalidMeta, "block has %d tombstones, which are not supported", s.NumTombstones)
		c.hasTombstones = true
	}
}

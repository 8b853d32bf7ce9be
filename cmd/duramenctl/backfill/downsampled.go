package backfill

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/extent"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/downsampled"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

const conversionNotice = `Converted blocks have one sample per series every 5 minutes or every hour:
  - Float series named *_total, *_count, *_sum or *_bucket are treated as counters. An interval with
    a decrease keeps its minimum and maximum. rate() is inexact if resets are a few intervals apart,
    and too low if one interval has several resets.
  - Other series and native histograms become averages. Peaks are lost.
  - rate() and increase() need a range of at least two intervals.
  - Queries cannot distinguish converted samples from raw samples.
`

// conversion is a block to create from a part of a downsampled block.
type conversion struct {
	source localBlock
	output extent.Extent
}

// resolution returns the interval of a downsampled block in milliseconds, or 0 for a raw block.
func (l localBlock) resolution() int64 {
	if l.Thanos == nil {
		return 0
	}
	return l.Thanos.Downsample.Resolution
}

// uploadDownsampled implements -downsampled.
func (s *uploadFlags) uploadDownsampled(ctx context.Context, b *target.Bucket, dirs []string) error {
	local, err := findUnmarkedBlocks(dirs)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(local, func(l localBlock) bool { return l.resolution() > 0 }) {
		return cli.Usagef("no downsampled blocks found")
	}
	m, stored, err := s.blocksInBucket(ctx, b)
	if err != nil {
		return err
	}
	recorded, err := extent.ReadRecords(ctx, b, s.server.Tenant)
	if err != nil {
		return err
	}
	unrecorded := slices.DeleteFunc(stored, func(e extent.Extent) bool {
		return slices.ContainsFunc(recorded, func(r extent.Extent) bool { return r.ULID == e.ULID })
	})
	plan := s.planConversions(b.Env.Stdout, local, slices.Concat(recorded, unrecorded))
	// The manifest rejects the ULID of a recently removed block, even if its record was deleted.
	plan = slices.DeleteFunc(plan, func(c conversion) bool { return m.Knows(c.output.ULID) })
	if err := s.checkRawUploaded(local, plan); err != nil {
		return err
	}

	if err := printPlan(b.Env.Stdout, plan); err != nil || s.dryRun {
		return err
	}
	if !s.confirm {
		if len(plan) == 0 {
			return nil
		}
		return cli.Usagef("nothing was uploaded: add -confirm to accept the reduced precision")
	}
	if err := extent.WriteRecord(ctx, b, s.server.Tenant, unrecorded...); err != nil {
		return err
	}
	return s.convertAll(ctx, b, plan)
}

func printPlan(w io.Writer, plan []conversion) error {
	for _, c := range plan {
		fmt.Fprintf(w, "%s: convert %s to %s, resolution %s, external labels %s\n",
			c.source.ULID, target.FormatTime(c.output.MinTime), target.FormatTime(c.output.MaxTime),
			model.Duration(time.Duration(c.source.resolution())*time.Millisecond), labels.FromMap(c.output.Labels))
	}
	text := conversionNotice
	if len(plan) == 0 {
		text = "nothing to convert: blocks in the bucket cover all time ranges, or covered them in an earlier run\n"
	}
	_, err := io.WriteString(w, text)
	return err
}

// checkRawUploaded returns an error if a local raw block has better samples for a planned conversion.
func (s *uploadFlags) checkRawUploaded(local []localBlock, plan []conversion) error {
	for _, l := range local {
		e := l.extent(s.labels)
		overlaps := func(c conversion) bool { return e.Overlaps(c.output, s.allowOverlap) }
		if l.resolution() == 0 && slices.ContainsFunc(plan, overlaps) {
			return cli.Usagef("raw block %s is not in the bucket: first upload the raw blocks without -downsampled, "+
				"or omit them from the arguments", l.ULID)
		}
	}
	return nil
}

// findUnmarkedBlocks returns the blocks in dirs that are not marked for deletion.
func findUnmarkedBlocks(dirs []string) (found []localBlock, _ error) {
	for _, dir := range dirs {
		folders, err := blockDirs(dir)
		if err != nil {
			return nil, err
		}
		for _, folder := range folders {
			l := localBlock{dir: folder}
			_, err := os.Stat(filepath.Join(folder, block.DeletionMarkName))
			if errors.Is(err, fs.ErrNotExist) {
				l.Meta, err = block.ReadMeta(folder)
				found = append(found, l)
			}
			if err != nil {
				return nil, err
			}
		}
	}
	return found, nil
}

// blocksInBucket returns the tenant's manifest and its blocks. The result includes raw blocks
// that a server has yet to add to the manifest, because converted samples must not overlap them.
func (s *uploadFlags) blocksInBucket(
	ctx context.Context, b *target.Bucket,
) (*manifest.Manifest, []extent.Extent, error) {
	inv, err := blockcheck.TakeInventory(ctx, b, b.Manifests, s.server.Tenant)
	if err == nil {
		err = inv.SourcesErr
	}
	if err != nil {
		return nil, nil, err
	}
	blocks := slices.Clone(inv.Manifest.Blocks)
	for _, id := range inv.Unlisted() {
		files := inv.Blocks[id].Files
		if files[block.MetaName] == 0 || files[block.DeletionMarkName] > 0 || inv.Removed(id) {
			continue
		}
		meta, err := block.FetchMeta(ctx, b, s.server.Tenant, id)
		if err != nil {
			return nil, nil, err
		}
		// An interrupted conversion must be resumed, so its block does not count.
		entry := meta.ManifestBlock(0)
		if entry.Writer != convertedWriter && (localBlock{Meta: meta}).resolution() == 0 {
			blocks = append(blocks, entry)
		}
	}
	return inv.Manifest, extentsOf(blocks...), nil
}

// planConversions selects the time ranges of downsampled blocks that overlap neither a covering block
// nor a block with a finer resolution. It modifies both slices, and prints warnings to w.
func (s *uploadFlags) planConversions(
	w io.Writer, local []localBlock, covering []extent.Extent,
) (plan []conversion) {
	// Among overlapping blocks of one resolution, the block with the most sources has replaced the others.
	slices.SortFunc(local, func(a, b localBlock) int {
		return cmp.Or(cmp.Compare(a.resolution(), b.resolution()),
			cmp.Compare(len(b.Compaction.Sources), len(a.Compaction.Sources)), a.ULID.Compare(b.ULID))
	})
	for _, l := range local {
		if l.resolution() == 0 {
			continue
		}
		whole := l.extent(s.labels)
		whole.Converted = true
		gaps := extent.Uncovered(whole, covering, s.allowOverlap)
		sameRange := func(a, b extent.Extent) bool { return a.MinTime == b.MinTime && a.MaxTime == b.MaxTime }
		if !slices.EqualFunc(gaps, extent.Uncovered(whole, covering, true), sameRange) {
			fmt.Fprintf(w, "%s: skipping time ranges in which blocks with other external labels can contain series "+
				"with %s; if they have no series in common, add -allow-overlap\n", l.ULID, labels.FromMap(whole.Labels))
		}

		for _, gap := range gaps {
			// Raw blocks often start at their first sample, which leaves short gaps between them.
			if gap.MaxTime-gap.MinTime >= l.resolution() {
				// The ULID is the same in each run.
				sum := sha256.Sum256(fmt.Appendln(nil, l.ULID, gap.MinTime, gap.MaxTime, labels.FromMap(gap.Labels)))
				copy(gap.ULID[6:], sum[:])
				plan = append(plan, conversion{l, gap})
			}
		}
		covering = append(covering, whole)
	}
	return plan
}

// convertAll continues after a failed conversion, unless ctx is canceled or the bucket is unavailable.
func (s *uploadFlags) convertAll(ctx context.Context, b *target.Bucket, plan []conversion) error {
	var problems []error
	for i := range plan {
		if err := s.convert(ctx, b, &plan[i]); err != nil {
			problems = append(problems, err)
			if interrupted(ctx, err) {
				return errors.Join(problems...)
			}
		}
	}
	return cli.CheckFailed(errors.Join(problems...))
}

// convert writes one converted block to a temporary directory and uploads it.
func (s *uploadFlags) convert(ctx context.Context, b *target.Bucket, c *conversion) (err error) {
	temp, err := os.MkdirTemp("", "duramenctl-convert-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(temp)) }()

	id := c.output.ULID
	l := localBlock{dir: filepath.Join(temp, id.String()), Meta: &block.Meta{BlockMeta: tsdb.BlockMeta{
		ULID: id, MinTime: c.output.MinTime, MaxTime: c.output.MaxTime, Version: 1,
		Compaction: tsdb.BlockMetaCompaction{Level: 1, Sources: []ulid.ULID{id}},
	}}}
	// Skipping is not the default, because a later run cannot add series to a converted time range.
	onBadSeries := func(cause error) error {
		if !s.skipBadSeries {
			return fmt.Errorf("%w (copy the block again, or add -skip-bad-series)", cause)
		}
		_, err := fmt.Fprintf(b.Env.Stderr, "%s: skipping %v\n", c.source.ULID, cause)
		return err
	}
	if err := downsampled.Convert(ctx, c.source.dir, l.dir, l.Meta, onBadSeries); err != nil {
		return err
	}
	if l.Stats.NumSamples == 0 {
		_, err := fmt.Fprintf(b.Env.Stdout, "%s: no samples from %s to %s\n",
			c.source.ULID, target.FormatTime(l.MinTime), target.FormatTime(l.MaxTime))
		return cmp.Or(err, extent.WriteRecord(ctx, b, s.server.Tenant, c.output)) // The record ends the gap.
	}
	if l.bytes, err = dirSize(l.dir); err != nil {
		return err
	}

	flags := *s
	flags.labels = c.output.Labels
	u := &uploader{Bucket: b, uploadFlags: &flags, writer: convertedWriter}
	if err := u.uploadAll(ctx, []localBlock{l}); err != nil {
		return err
	}
	if len(u.problems) == 0 {
		if err := extent.WriteRecord(ctx, b, s.server.Tenant, c.output); err != nil {
			return err
		}
	}
	return u.finish(ctx)
}

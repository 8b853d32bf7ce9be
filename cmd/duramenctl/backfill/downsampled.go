package backfill

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"maps"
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
	output manifest.Block // Only the ULID, the time range and the labels are set.
}

// resolution returns the interval of a downsampled block in milliseconds, or 0 for a raw block.
func (l localBlock) resolution() int64 {
	if l.Thanos == nil {
		return 0
	}
	return l.Thanos.Downsample.Resolution
}

// uploadDownsampled implements -downsampled. It stops at the first error.
func (s *uploadFlags) uploadDownsampled(ctx context.Context, b *target.Bucket, dirs []string) error {
	local, err := findUnmarkedBlocks(dirs)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(local, func(l localBlock) bool { return l.resolution() > 0 }) {
		return cli.Usagef("no downsampled blocks found")
	}
	m, covering, err := s.rawBlocksInBucket(ctx, b)
	if err != nil {
		return err
	}
	// The manifest also remembers converted blocks that were deleted.
	plan := slices.DeleteFunc(planConversions(local, covering, s.labels),
		func(c conversion) bool { return m.Knows(c.output.ULID) })

	for i := range plan {
		c := &plan[i]
		fmt.Fprintf(b.Env.Stdout, "%s: convert %s to %s, resolution %s, external labels %s\n",
			c.source.ULID, target.FormatTime(c.output.MinTime), target.FormatTime(c.output.MaxTime),
			model.Duration(time.Duration(c.source.resolution())*time.Millisecond), labels.FromMap(c.output.Labels))
	}
	if len(plan) == 0 {
		_, err := fmt.Fprintln(b.Env.Stdout, "nothing to convert: raw or converted blocks cover all time ranges")
		return err
	}
	if _, err := fmt.Fprint(b.Env.Stdout, conversionNotice); err != nil || s.dryRun {
		return err
	}
	if !s.confirm {
		return cli.Usagef("nothing was uploaded: add -confirm to accept the reduced precision")
	}

	for i := range plan {
		if err := s.convert(ctx, b, &plan[i]); err != nil {
			return err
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

// rawBlocksInBucket returns the tenant's manifest and its blocks. The result includes raw blocks
// that a server has yet to add to the manifest, because converted samples must not overlap them.
func (s *uploadFlags) rawBlocksInBucket(
	ctx context.Context, b *target.Bucket,
) (*manifest.Manifest, []manifest.Block, error) {
	inv, err := blockcheck.TakeInventory(ctx, b, b.Manifests, s.server.Tenant)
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
		// An interrupted upload of this command must be resumed, so its block does not count.
		if entry := meta.ManifestBlock(0); entry.Writer != writer && (localBlock{Meta: meta}).resolution() == 0 {
			blocks = append(blocks, entry)
		}
	}
	return inv.Manifest, blocks, nil
}

// planConversions selects the time ranges of downsampled blocks that no block with the same external
// labels and a finer resolution covers. The local blocks get the extra labels. It modifies both slices.
func planConversions(local []localBlock, covering []manifest.Block, extra map[string]string) (plan []conversion) {
	// Among overlapping blocks of one resolution, the block with the most sources has replaced the others.
	slices.SortFunc(local, func(a, b localBlock) int {
		return cmp.Or(cmp.Compare(a.resolution(), b.resolution()),
			cmp.Compare(len(b.Compaction.Sources), len(a.Compaction.Sources)), a.ULID.Compare(b.ULID))
	})
	for _, l := range local {
		whole := manifest.Block{ULID: l.ULID, MinTime: l.MinTime, MaxTime: l.MaxTime, Labels: l.externalLabels(extra)}
		for _, gap := range uncovered(whole, covering) {
			// Raw blocks often start at their first sample, which leaves short gaps between them.
			if l.resolution() > 0 && gap.MaxTime-gap.MinTime >= l.resolution() {
				// The ULID is the same in each run. It keeps its time, on which series deletions depend.
				sum := sha256.Sum256(fmt.Appendln(nil, l.ULID, gap.MinTime, gap.MaxTime, labels.FromMap(gap.Labels)))
				copy(gap.ULID[6:], sum[:])
				plan = append(plan, conversion{l, gap})
			}
		}
		covering = append(covering, whole)
	}
	return plan
}

// uncovered returns the parts of a block that no other block with the same labels overlaps. It sorts others.
func uncovered(rest manifest.Block, others []manifest.Block) (gaps []manifest.Block) {
	slices.SortFunc(others, func(a, b manifest.Block) int { return cmp.Compare(a.MinTime, b.MinTime) })
	for i := range others {
		other := &others[i]
		if !other.Overlaps(rest.MinTime, rest.MaxTime-1) || !maps.Equal(other.Labels, rest.Labels) {
			continue
		}
		if gap := rest; gap.MinTime < other.MinTime {
			gap.MaxTime = other.MinTime
			gaps = append(gaps, gap)
		}
		if rest.MinTime = other.MaxTime; rest.MinTime >= rest.MaxTime {
			return gaps
		}
	}
	return append(gaps, rest)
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
	if err := downsampled.Convert(ctx, c.source.dir, l.dir, l.Meta); err != nil {
		return err
	}
	if l.Stats.NumSamples == 0 {
		_, err := fmt.Fprintf(b.Env.Stdout, "%s: no samples from %s to %s\n",
			c.source.ULID, target.FormatTime(l.MinTime), target.FormatTime(l.MaxTime))
		return err
	}
	if l.bytes, err = dirSize(l.dir); err != nil {
		return err
	}

	flags := *s
	flags.labels = c.output.Labels
	u := &uploader{Bucket: b, uploadFlags: &flags}
	if err := u.uploadAll(ctx, []localBlock{l}); err != nil {
		return err
	}
	return u.finish(ctx)
}

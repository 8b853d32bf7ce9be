// Package backfill implements "duramenctl blocks upload", which uploads local TSDB blocks from
// Prometheus or promtool to a bucket. It rejects blocks that are corrupt or have tombstones. After
// the upload, it can wait until a server returns samples from the new blocks. Command returns the
// command, and Upload provides the same function to other commands.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package backfill

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// uploadFlags holds the flags of "blocks upload".
type uploadFlags struct {
	bucket target.Flags
	labels map[string]string // external labels
	server cli.Server        // The tenant is the owner of the uploaded blocks. The URL is optional.
	wait   time.Duration
	dryRun bool
	show   int

	asNew, downsampled, confirm, allowOverlap, skipBadSeries bool
}

func (s *uploadFlags) registerFlags(f *flag.FlagSet) {
	s.bucket.RegisterBucket(f)
	s.labels = map[string]string{}
	s.server.RegisterTenant(f,
		"Tenant `ID` to upload the blocks for. If empty, the server at -url selects it. Without a server, it is\n"+
			"\"anonymous\" if there is no other tenant.")
	f.Func("external-label", "External label to add to every series, as `name=value`. May be repeated.", s.addLabel)
	s.server.RegisterURL(f, "",
		"Base URL of a Duramen server that uses this bucket. If set, the command waits until the\nserver returns a "+
			"sample from each block.")
	duration.Var(f, &s.wait, "wait", time.Minute, "Maximum time to wait for the blocks to become queryable at -url.")
	f.BoolVar(&s.dryRun, "dry-run", false, "Check the blocks and print the result without uploading them.")
	f.BoolVar(&s.asNew, "as-new", false,
		"Upload the blocks under new ULIDs. This restores samples that were deleted after an earlier upload.")
	f.BoolVar(&s.downsampled, "downsampled", false,
		"Convert and upload only downsampled Thanos blocks, for the time ranges that no raw block covers.")
	f.BoolVar(&s.confirm, "confirm", false, "Accept the reduced precision of -downsampled.")
	f.BoolVar(&s.allowOverlap, "allow-overlap", false,
		"Upload raw blocks that overlap converted blocks. With -downsampled, ignore blocks whose external\n"+
			"labels are not equal. Use it only if the blocks have no series in common.")
	f.BoolVar(&s.skipBadSeries, "skip-bad-series", false,
		"With -downsampled, print and omit unreadable series instead of rejecting their block.")
	f.IntVar(&s.show, "show", 20,
		"Maximum number of integrity errors to print per block. The total count includes those not printed.")
}

func (s *uploadFlags) addLabel(text string) error {
	name, value, ok := strings.Cut(text, "=")
	_, duplicate := s.labels[name]
	switch {
	case !ok || value == "":
		return fmt.Errorf("label %q must have the form name=value", text)
	case !model.UTF8Validation.IsValidLabelName(name) || !model.LabelValue(value).IsValid():
		return fmt.Errorf("%q is not a valid label: name and value must be non-empty and valid UTF-8", text)
	case strings.HasPrefix(name, model.ReservedLabelPrefix):
		return fmt.Errorf("%q: external label names must not start with %s", text, model.ReservedLabelPrefix)
	case duplicate:
		return fmt.Errorf("label %q is set more than once", name)
	}
	s.labels[name] = value
	return nil
}

// Command returns the "blocks upload" command.
func Command() cli.Command {
	var s uploadFlags
	return cli.Command{
		Name: "upload", Args: "-bucket=BUCKET [flags] DIR...",
		Summary: "upload TSDB blocks from Prometheus or promtool to a bucket",
		Long: `Each DIR is a block or a directory of blocks, such as a Prometheus data directory, a snapshot, or
the output of "promtool tsdb create-blocks-from". Each block is checked completely before it is
uploaded. Blocks that are corrupt or have tombstones are reported and skipped. Run the command
again to resume after an interruption or to upload new blocks.

A running Prometheus has not yet written its last 2 to 3 hours to a block. To include them, upload
a snapshot (POST /api/v1/admin/tsdb/snapshot).

A series deletion does not cover later uploads. But samples that were deleted from a block stay
deleted if you upload that block again, unless you add -as-new. The command warns in both cases.

With -downsampled, the command converts Thanos blocks with a resolution of 5 minutes or 1 hour to
ordinary blocks. It prints the planned conversions and their limitations, and requires -confirm.
Upload all raw blocks first.`,
		Example: `duramenctl blocks upload -bucket=./data/bucket -url=http://localhost:9009 /var/lib/prometheus/data
duramenctl blocks upload -bucket=./data/bucket -tenant=team-a -external-label=cluster=eu -external-label=replica=0 ./blocks`,
		Flags: s.registerFlags,
		Run:   s.run,
	}
}

func (s *uploadFlags) run(ctx context.Context, env cli.Env, dirs []string) error {
	if len(dirs) == 0 {
		return cli.Usagef("expected at least one block directory as argument")
	}
	if err := target.CheckWritableTenant(s.server.Tenant); err != nil {
		return err
	}
	if s.asNew && s.downsampled {
		return cli.Usagef("-as-new cannot be combined with -downsampled")
	}
	if s.wait <= 0 {
		return cli.Usagef("-wait must be positive, got %s", s.wait)
	}
	if s.server.URL != "" {
		if _, err := s.server.Client(); err != nil { // Report invalid server flags before the upload starts.
			return err
		}
	}
	return s.bucket.WithBucket(ctx, env, func(b *target.Bucket) error {
		if err := b.SelectTenant(ctx, &s.server); err != nil {
			return err
		}
		return s.upload(ctx, b, dirs)
	})
}

func (s *uploadFlags) upload(ctx context.Context, b *target.Bucket, dirs []string) error {
	if s.downsampled {
		return s.uploadDownsampled(ctx, b, dirs)
	}
	found, err := findBlocks(dirs)
	if err != nil {
		return err
	}
	for _, note := range found.notes {
		fmt.Fprintln(b.Env.Stderr, note)
	}
	u := &uploader{Bucket: b, uploadFlags: s, writer: writer, problems: found.problems}
	if err := u.uploadAll(ctx, found.blocks); err != nil {
		return err
	}
	return u.finish(ctx)
}

// Upload uploads the blocks in dir for the tenant server.Tenant, like the "blocks upload" command.
// It then waits until queries to the server return samples from these blocks. The wait argument
// limits how long it waits. The blocks may overlap converted Thanos blocks.
func Upload(ctx context.Context, b *target.Bucket, server *cli.Server, wait time.Duration, dir string) error {
	return (&uploadFlags{server: *server, wait: wait, allowOverlap: true}).upload(ctx, b, []string{dir})
}

// longBlockRange is the block duration above which the command prints a notice. Longer blocks are
// still uploaded.
const longBlockRange = 24 * time.Hour

// localBlock is a block on the local disk.
type localBlock struct {
	*block.Meta
	dir   string
	bytes int64
	// original is the ULID on disk if the block is uploaded under another ULID.
	original ulid.ULID
}

// externalLabels returns the labels in the block's meta.json, overridden by the extra labels.
func (l localBlock) externalLabels(extra map[string]string) map[string]string {
	all := map[string]string{}
	maps.Copy(all, l.ManifestBlock(0).Labels)
	maps.Copy(all, extra)
	return all
}

// localBlocks is the result of scanning the input directories for blocks.
type localBlocks struct {
	blocks   []localBlock // sorted by MinTime
	notes    []string     // notices for the user
	problems []error      // one error per block that cannot be uploaded
}

// findBlocks returns the TSDB blocks in dirs. Each directory is either a block or contains blocks.
// It omits duplicates, and obsolete blocks that Prometheus has already merged into another block.
func findBlocks(dirs []string) (f localBlocks, _ error) {
	note := func(format string, args ...any) { f.notes = append(f.notes, fmt.Sprintf(format, args...)) }
	for _, dir := range dirs {
		folders, err := blockDirs(dir)
		if err != nil {
			return f, err
		}
		if _, err := os.Stat(filepath.Join(dir, "wal")); err == nil {
			note("%s is a Prometheus data directory: its most recent samples are only in the WAL and are not uploaded",
				dir)
		}
		for _, folder := range folders {
			l := localBlock{dir: folder}
			if l.Meta, err = block.ReadMeta(folder); err == nil {
				l.bytes, err = dirSize(folder)
			}
			if err == nil && l.resolution() > 0 {
				err = fmt.Errorf("block %s was downsampled by Thanos: use -downsampled to convert it", l.ULID)
			}
			if err != nil {
				f.problems = append(f.problems, err)
				continue
			}
			f.blocks = append(f.blocks, l)
		}
	}

	f.dropCopies()

	// replaced holds the parents of the blocks found. Prometheus deletes such blocks shortly after
	// compacting them. A parent of shards is obsolete only if all shards are present.
	replaced := manifest.Coverage{}
	for _, l := range f.blocks {
		for _, parent := range l.Compaction.Parents {
			replaced[parent.ULID] = append(replaced[parent.ULID], l.ManifestBlock(0).Shard)
		}
	}
	slices.SortFunc(f.blocks, func(a, b localBlock) int {
		return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), a.ULID.Compare(b.ULID))
	})
	f.blocks = slices.DeleteFunc(f.blocks, func(b localBlock) bool {
		shard := b.ManifestBlock(0).Shard
		obsolete := b.Compaction.Deletable || manifest.CoversAllSeries(replaced[b.ULID]) ||
			shard != "" && replaced.HoldsPart(b.ULID, shard)
		if d := time.Duration(b.MaxTime-b.MinTime) * time.Millisecond; obsolete {
			note("skipping block %s: it was compacted into another block", b.ULID)
		} else if d > longBlockRange {
			note("block %s covers %s: long blocks will never be split", b.ULID, d.Round(time.Hour))
		}
		return obsolete
	})
	return f, nil
}

// blockDirs returns dir itself if it is a block directory, and otherwise the block directories
// directly inside it.
func blockDirs(dir string) (found []string, _ error) {
	abs, err := filepath.Abs(dir) // Abs resolves the base name of ".".
	if err != nil {
		return nil, err
	}
	if _, err := ulid.ParseStrict(filepath.Base(abs)); err == nil {
		_, err := os.Stat(filepath.Join(abs, block.MetaName))
		return []string{abs}, err
	}
	entries, err := os.ReadDir(abs)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		if _, err := ulid.ParseStrict(e.Name()); err == nil {
			found = append(found, filepath.Join(abs, e.Name()))
		}
	}
	if len(found) == 0 {
		return nil, cli.Usagef("no blocks found in %s: a block is a directory whose name is a ULID", dir)
	}
	return found, nil
}

func dirSize(folder string) (bytes int64, _ error) {
	err := filepath.WalkDir(folder, func(_ string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		info, err := e.Info()
		if err == nil {
			bytes += info.Size()
		}
		return err
	})
	return bytes, err
}

// Errors for blocks that cannot be uploaded. Each message explains how to recover the samples.
var (
	errFaults = errors.New(`to recover the readable float samples, run "promtool tsdb dump-openmetrics DATA_DIR ` +
		`>all.txt" and then "promtool tsdb create-blocks-from openmetrics all.txt OUTPUT_DIR"; DATA_DIR must contain ` +
		`the blocks and a wal directory`)
	errTombstones = errors.New("block has tombstones, so deleted samples would reappear; remove the samples in " +
		"Prometheus (POST /api/v1/admin/tsdb/clean_tombstones, requires --web.enable-admin-api) and upload the " +
		"rewritten block")
)

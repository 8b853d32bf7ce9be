// Package backfill implements "duramenctl blocks upload", which uploads local TSDB blocks from
// Prometheus or promtool to a bucket. It rejects blocks that are corrupt or have tombstones. After
// the upload, it can wait until a server returns samples from the new blocks. Command returns the
// command, and Upload provides the same function to other commands.
package backfill

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/tenant"
)

// uploadFlags holds the flags of "blocks upload".
type settings struct {
	bucket target.Flags
	labels map[string]string // external labels
	server cli.Server        // The tenant is the owner of the uploaded blocks. The URL is optional.
	wait   time.Duration
	dryRun bool
	show   int
}

func (s *settings) registerFlags(f *flag.FlagSet) {
	s.bucket.RegisterBucket(f)
	s.labels = map[string]string{}
	f.StringVar(&s.server.Tenant, "tenant", "anonymous", "The tenant to whom the blocks will belong. A single node shows those of its tenancy.default-tenant.")
	f.Func("external-label", "A `name=value` that each series gets, as the external labels of a Prometheus. Can be given again.", s.addLabel)
	s.server.RegisterURL(f, "", "Where a Duramen on this bucket listens: it is asked for one sample of each block, until it has it.")
	duration.Var(f, &s.wait, "wait", time.Minute, "How long -url is asked.")
	f.BoolVar(&s.dryRun, "dry-run", false, "Check the blocks and say what would be sent, and send nothing.")
	f.IntVar(&s.show, "show", 20, "How many faults of one block are shown; all are counted.")
}

func (s *settings) addLabel(text string) error {
	name, value, ok := strings.Cut(text, "=")
	_, twice := s.labels[name]
	switch {
	case !ok || value == "":
		return fmt.Errorf("%q is not name=value", text)
	case !model.UTF8Validation.IsValidLabelName(name) || !model.LabelValue(value).IsValid():
		return fmt.Errorf("%q is no label", text)
	case strings.HasPrefix(name, model.ReservedLabelPrefix):
		return fmt.Errorf("%q: names that begin with %s are not for external labels", text, model.ReservedLabelPrefix)
	case twice:
		return fmt.Errorf("%q is given twice", name)
	}
	s.labels[name] = value
	return nil
}

// Command returns the "blocks upload" command.
func Command() cli.Command {
	var s settings
	return cli.Command{
		Name: "upload", Args: "-bucket=BUCKET [flags] DIR...",
		Summary: "bring blocks of a Prometheus, or made by promtool, into a bucket",
		Long: `A DIR is a block, or a folder of blocks: the data directory of a Prometheus, a snapshot of one, or what
"promtool tsdb create-blocks-from" wrote. Each block is read to its last byte first; one with a fault, or with deleted
samples, is named and not sent. Run it again after an interruption, or later with new blocks.

A running Prometheus has its newest two to three hours in no block; a snapshot (POST /api/v1/admin/tsdb/snapshot) has them.
Samples of the last 11 hours are seen by queries when they are 11 hours old, because recent data is asked of ingesters.`,
		Example: `duramenctl blocks upload -bucket=./data/bucket -url=http://localhost:9009 /var/lib/prometheus/data
duramenctl blocks upload -bucket=./data/bucket -tenant=team-a -external-label=cluster=eu -external-label=replica=0 ./blocks`,
		Flags: s.registerFlags,
		Run:   s.run,
	}
}

func (s *settings) run(ctx context.Context, env cli.Env, dirs []string) error {
	if len(dirs) == 0 {
		return cli.Usagef("give at least one directory of blocks")
	}
	if err := tenant.ValidateID(s.server.Tenant); err != nil {
		return cli.Usagef("-tenant: %w", err)
	}
	if s.wait <= 0 {
		return cli.Usagef("-wait: %s is not above zero", s.wait)
	}
	if s.server.URL != "" {
		if _, err := s.server.Client(); err != nil { // Report invalid server flags before the upload starts.
			return err
		}
	}
	return s.bucket.With(env, func(b *target.Bucket) error { return s.upload(ctx, b, dirs) })
}

func (s *settings) upload(ctx context.Context, b *target.Bucket, dirs []string) error {
	found, err := find(dirs)
	if err != nil {
		return err
	}
	for _, note := range found.notes {
		fmt.Fprintln(b.Env.Stderr, note)
	}
	u := &uploader{Bucket: b, settings: s, wrong: found.wrong}
	if err := u.uploadAll(ctx, found.blocks); err != nil {
		return err
	}
	return u.end(ctx)
}

// Upload uploads the blocks in dir for the tenant server.Tenant, like "blocks upload". It then
// waits up to wait until the server returns samples from them.
func Upload(ctx context.Context, b *target.Bucket, server *cli.Server, wait time.Duration, dir string) error {
	return (&settings{server: *server, wait: wait}).upload(ctx, b, []string{dir})
}

// QueryableBefore returns the time before which uploaded samples are visible to queries. Queries
// read newer samples only from ingesters, not from the bucket.
func Seen(now time.Time) time.Time { return now.Add(-ingesterWindow) }

// longBlockRange is the block duration above which the command prints a notice. Longer blocks are
// still uploaded.
const maxRange = 24 * time.Hour

// localBlock is a block on the local disk.
type localBlock struct {
	*block.Meta
	dir   string
	bytes int64
}

// localBlocks is the result of scanning the input directories for blocks.
type localBlocks struct {
	blocks []localBlock // sorted by MinTime
	notes  []string     // notices for the user
	wrong  []error      // one error per unreadable block
}

// findBlocks returns the blocks in dirs. Each directory is either a block or contains blocks.
// Duplicates and blocks that Prometheus has already compacted are omitted.
func find(dirs []string) (f localBlocks, _ error) {
	note := func(format string, args ...any) { f.notes = append(f.notes, fmt.Sprintf(format, args...)) }
	// replaced holds the parents of the blocks found. Prometheus deletes such blocks shortly after
	// compacting them.
	replaced := map[ulid.ULID]bool{}
	for _, dir := range dirs {
		folders, err := folders(dir)
		if err != nil {
			return f, err
		}
		if _, err := os.Stat(filepath.Join(dir, "wal")); err == nil {
			note("%s is the data of a Prometheus: its newest hours are in its log and in no block yet", dir)
		}
		for _, folder := range folders {
			l := localBlock{dir: folder}
			if l.Meta, err = block.ReadMeta(folder); err == nil {
				l.bytes, err = sizeOf(folder)
			}
			if err != nil {
				f.wrong = append(f.wrong, err)
				continue
			}
			for _, parent := range l.Compaction.Parents {
				replaced[parent.ULID] = true
			}
			f.blocks = append(f.blocks, l)
		}
	}

	slices.SortFunc(f.blocks, func(a, b localBlock) int {
		return cmp.Or(cmp.Compare(a.MinTime, b.MinTime), a.ULID.Compare(b.ULID))
	})
	f.blocks = slices.CompactFunc(f.blocks, func(a, b localBlock) bool { return a.ULID == b.ULID })
	f.blocks = slices.DeleteFunc(f.blocks, func(b localBlock) bool {
		gone := replaced[b.ULID] || b.Compaction.Deletable
		if d := time.Duration(b.MaxTime-b.MinTime) * time.Millisecond; gone {
			note("block %s is left out: another block was made of it", b.ULID)
		} else if d > maxRange {
			note("block %s covers %s: it is taken as it is, and is never split", b.ULID, d.Round(time.Hour))
		}
		return gone
	})
	return f, nil
}

// blockDirs returns dir itself if it is a block directory, and otherwise the block directories
// directly inside it.
func folders(dir string) (found []string, _ error) {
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
		return nil, cli.Usagef("%s is no block and has none: a block is a folder whose name is a ULID", dir)
	}
	return found, nil
}

func sizeOf(folder string) (bytes int64, _ error) {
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
	errFaults = errors.New("of what Prometheus still reads, floats get into a new block by promtool tsdb dump-openmetrics DATA " +
		">all.txt, where DATA is the folder of the blocks with a folder wal in it, and promtool tsdb create-blocks-from openmetrics all.txt NEW")
	errTombstones = errors.New("it has deleted samples, which would come back: have its Prometheus remove them " +
		"(POST /api/v1/admin/tsdb/clean_tombstones, with --web.enable-admin-api), and upload the block that it makes")
)

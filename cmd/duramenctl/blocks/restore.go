package blocks

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"slices"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

// restorer holds the flags and the buckets of "blocks restore".
type restorer struct {
	from, scratch, tenant string

	backup bucket.Bucket
	to     *target.Bucket
}

func restoreCommand() cli.Command {
	var flags target.Flags
	var r restorer
	return cli.Command{
		Name: "restore", Args: "-from=BACKUP [flags] TENANT ULID...",
		Summary: "restore missing or corrupt blocks from a backup",
		Long: `Downloads and verifies each block, and then writes its files to the bucket. Intact blocks are skipped.
The manifest must list the blocks, and is not changed. Servers may keep running.`,
		Example: "duramenctl blocks restore -from=./backup -bucket=./data/bucket team-a 01KAH2V5X4S3P8Y4QW4Q5B6Z7C",
		Flags: func(f *flag.FlagSet) {
			flags.RegisterBucket(f)
			f.StringVar(&r.from, "from", "", "The backup's `location`, in the format of -bucket.")
			f.StringVar(&r.scratch, "scratch", os.TempDir(), "Directory with room for one block.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			tenantID, ids, err := target.ParseBlockArgs(args)
			if err != nil || len(ids) == 0 || r.from == "" {
				return cmp.Or(err, cli.Usagef("-from, a tenant ID and at least one block ID are required"))
			}
			backup, err := target.OpenBucket(ctx, env, r.from, false)
			if err != nil {
				return err
			}
			r.tenant, r.backup = tenantID, backup
			err = flags.WithBucket(ctx, env, func(b *target.Bucket) error {
				r.to = b
				for _, id := range ids {
					outcome, err := r.restore(ctx, id)
					if err != nil {
						return fmt.Errorf("block %s: %w", id, err)
					}
					fmt.Fprintf(env.Stdout, "%s/%s: %s\n", tenantID, id, outcome)
				}
				return nil
			})
			return errors.Join(err, backup.Close())
		},
	}
}

func (r *restorer) restore(ctx context.Context, id ulid.ULID) (outcome string, _ error) {
	m, err := r.to.Manifests.Refresh(ctx, r.tenant)
	if err != nil {
		return "", err
	}
	at := slices.IndexFunc(m.Blocks, func(b manifest.Block) bool { return b.ULID == id })
	if at < 0 {
		return "", errors.New(`not in the manifest; after a repair, see "duramenctl quarantine restore -h"`)
	}
	entry, live := m.Blocks[at], blockcheck.InBucket(r.to, r.tenant, id)
	if err := requireIntact(ctx, live, entry); !errors.Is(err, cli.ErrCheckFailed) {
		return "already intact", err
	}

	// Only a verified local copy is uploaded, so that a faulty read cannot overwrite an intact file.
	dir, err := os.MkdirTemp(r.scratch, "duramenctl-restore-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	local, err := bucket.NewFilesystem(dir)
	if err != nil {
		return "", err
	}
	err = r.copyVerified(ctx, r.backup, local, entry)
	if err != nil {
		err = fmt.Errorf("read the backup: %w", err)
	} else {
		err = r.copyVerified(ctx, local, r.to, entry)
	}
	return "restored", errors.Join(err, local.Close())
}

// copyVerified copies the chunks, the index and finally meta.json, and checks the copy. It omits the series
// index, because the manifest may describe another build. Queries rebuild a missing series index.
func (r *restorer) copyVerified(ctx context.Context, from, to bucket.Bucket, entry manifest.Block) error {
	sizes, err := blockcheck.InBucket(from, r.tenant, entry.ULID).List(ctx)
	if err != nil || len(sizes) == 0 {
		return cmp.Or(err, fmt.Errorf("%s does not have the block", from.Name()))
	}
	for _, name := range slices.Sorted(maps.Keys(sizes)) {
		if _, isChunks := block.ParseSegmentName(name); !isChunks && name != block.IndexName && name != block.MetaName {
			continue
		}
		key := block.Key(r.tenant, entry.ULID, name)
		body, err := from.Get(ctx, key)
		if err != nil {
			return err
		}
		if err := errors.Join(block.Put(ctx, to, key, body, sizes[name]), body.Close()); err != nil {
			return err
		}
	}
	return requireIntact(ctx, blockcheck.InBucket(to, r.tenant, entry.ULID), entry)
}

// requireIntact returns cli.ErrCheckFailed if a block is corrupt or differs from its manifest entry.
func requireIntact(ctx context.Context, src blockcheck.Source, entry manifest.Block) (first error) {
	report := func(f blockcheck.Fault) {
		if first == nil && f.File != block.SeriesIndexName {
			first = cli.CheckFailed(errors.New(f.String()))
		}
	}
	sum, err := blockcheck.Check(ctx, src, entry.ULID, blockcheck.Options{}, report)
	if err == nil && sum.Meta != nil {
		for _, f := range blockcheck.CompareEntry(sum.Meta, sum.MetaBytes, entry) {
			report(f)
		}
	}
	return cmp.Or(err, first)
}

package repair

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings/bytesize"
)

// QuarantineCommand returns the commands that review lossy repairs.
func QuarantineCommand() cli.Command {
	return cli.Command{
		Name: "quarantine", Summary: "undo or accept repairs that lost samples",
		Example:  "duramenctl quarantine restore -bucket=./data/bucket team-a",
		Commands: []cli.Command{restoreCommand(), acceptCommand()},
	}
}

func restoreCommand() cli.Command {
	var flags target.Flags
	var cfg merge.Config
	r := repair.RestoreRequest{Writer: writer}
	restore := func(ctx context.Context, b *target.Bucket, m *manifest.Manifest, id ulid.ULID) error {
		r.Tenant, r.Block, r.ULID = m.Tenant, id, ulid.Make()
		err := repair.Restore(ctx, cfg, b, b.Manifests, r)
		if errors.Is(err, repair.ErrDeletionsUnknown) {
			return fmt.Errorf("%w; use -accept-lost-tombstones, and repeat the deletions", err)
		}
		return err
	}
	return cli.Command{
		Name: "restore", Args: "[flags] TENANT [ULID...]", Summary: "restore the samples of quarantined blocks",
		Long: `Verifies each block, adds a copy of it to the manifest, and clears its lost time ranges. Deleted
series stay deleted. Without ULIDs, restores the blocks of all lossy repairs that were not accepted.
If a block is still corrupt, the exit code is 3. Replace its files from a backup, and retry.`,
		Example: "duramenctl quarantine restore -bucket=./data/bucket team-a 01KAH2V5X4S3P8Y4QW4Q5B6Z7C",
		Flags: func(f *flag.FlagSet) {
			flags.RegisterBucket(f)
			f.StringVar(&cfg.Scratch, "scratch", os.TempDir(), "Directory for temporary files.")
			bytesize.Var(f, &cfg.MaxSymbolBytes, "max-memory-bytes", merge.DefaultSymbolBytes,
				"Memory limit for the label names and values of a block.")
			f.BoolVar(&r.AcceptLostDeletions, "accept-lost-tombstones", false,
				"Restore a block even if the manifest no longer has all series deletions that may apply to it.")
		},
		Run: forEachRepair(&flags, "restored", restore),
	}
}

func acceptCommand() cli.Command {
	var flags target.Flags
	accept := func(ctx context.Context, b *target.Bucket, m *manifest.Manifest, id ulid.ULID) error {
		return repair.Accept(ctx, b.Manifests, m, id)
	}
	return cli.Command{
		Name: "accept", Args: "[flags] TENANT [ULID...]", Summary: "accept the loss of samples in repaired blocks",
		Long: `Marks the lossy repairs of the given blocks, or of all blocks, as reviewed. This resolves the alert.
Queries still return a warning, and a block can be restored for as long as its objects exist.`,
		Example: "duramenctl quarantine accept -bucket=./data/bucket team-a 01KAH2V5X4S3P8Y4QW4Q5B6Z7C",
		Flags:   flags.RegisterBucket,
		Run:     forEachRepair(&flags, "loss accepted", accept),
	}
}

// forEachRepair returns the Run function of a command that applies action to the blocks in its arguments, or to
// all unreviewed blocks. A corrupt block does not stop the command.
func forEachRepair(
	flags *target.Flags, outcome string,
	action func(context.Context, *target.Bucket, *manifest.Manifest, ulid.ULID) error,
) func(context.Context, cli.Env, []string) error {
	return func(ctx context.Context, env cli.Env, args []string) error {
		tenantID, ids, err := target.ParseBlockArgs(args)
		if tenantID == "" {
			return cmp.Or(err, cli.Usagef("a tenant ID is required as argument"))
		}
		return flags.WithBucket(ctx, env, func(b *target.Bucket) error {
			m, err := b.Manifests.Refresh(ctx, tenantID)
			if err != nil || m.Version == 0 {
				return cmp.Or(err, fmt.Errorf("tenant %s has no manifest in %s", tenantID, b.Name()))
			}
			if len(ids) == 0 {
				ids = repair.Unreviewed(m)
			}
			if len(ids) == 0 {
				fmt.Fprintln(env.Stdout, "no lossy repair awaits a review")
			}

			var problems error
			for _, id := range ids {
				err := action(ctx, b, m, id)
				if err == nil {
					fmt.Fprintf(env.Stdout, "%s/%s: %s\n", tenantID, id, outcome)
					continue
				}
				problems = errors.Join(problems, fmt.Errorf("block %s: %w", id, err))
				if errkind.Of(err) != errkind.Corrupt {
					return problems
				}
			}
			return cli.CheckFailed(problems)
		})
	}
}

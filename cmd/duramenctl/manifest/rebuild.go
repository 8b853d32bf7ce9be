package manifest

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/compactor/reconcile"
)

func rebuildCommand() cli.Command {
	var s target.Flags
	var o reconcile.RebuildOptions
	return cli.Command{
		Name:    "rebuild",
		Args:    "[flags] TENANT",
		Summary: "rebuild an unreadable manifest from the blocks in the bucket",
		Long: `Builds a new manifest from all blocks that are complete, not marked for deletion, and not
contained in another block. Series deletions and the records of lost samples are kept. Blocks that
were removed after the latest readable version can reappear.
Rollups are dropped, and the compactor rebuilds them.

A missing or incomplete block stays listed if that version lists it, so that it can be repaired.
For other incomplete blocks and missing shards, the manifest permanently records a data loss.

By default, the command only shows the result. Set -accept-lost-tombstones to write it.

It is safe to run this command while servers are running. It does not read the contents of the
blocks, so run "duramenctl blocks check" afterwards.`,
		Example: `duramenctl manifest rebuild -bucket=./data/bucket team-a
duramenctl manifest rebuild -bucket=./data/bucket -accept-lost-tombstones team-a`,
		Flags: func(f *flag.FlagSet) {
			s.RegisterFlags(f)
			f.BoolVar(&o.AcceptLostTombstones, "accept-lost-tombstones", false,
				"Write the rebuilt manifest (block list) instead of only showing it. Blocks that were\nremoved "+
					"after the last readable manifest version can reappear.")
			f.BoolVar(&o.Force, "force", false,
				"Rebuild the tenant's manifest (block list) even if its latest version is readable.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			tenantID, err := target.ParseTenantArg(args)
			if err != nil {
				return err
			}
			return s.WithBucket(ctx, env, func(b *target.Bucket) error { return rebuild(ctx, b, tenantID, o) })
		},
	}
}

// rebuildOutput is the result of "manifest rebuild", including that of a dry run.
type rebuildOutput struct {
	*reconcile.RebuildResult

	// Change holds the differences from the latest readable version to the rebuilt manifest.
	Change versionDiff `json:"change"`
}

func rebuild(ctx context.Context, b *target.Bucket, tenantID string, o reconcile.RebuildOptions) error {
	if _, err := b.Tenants(ctx, tenantID); err != nil {
		return err
	}
	o.Now = time.Now()
	r, err := reconcile.Rebuild(ctx, b, b.Manifests, tenantID, o)
	if errors.Is(err, manifest.ErrReadable) {
		return fmt.Errorf("%w: there is nothing to rebuild (use -force to rebuild anyway)", err)
	}
	if err != nil {
		return err
	}

	var problems []error
	for _, x := range r.Excluded {
		if x.Missing {
			problems = append(problems, fmt.Errorf("block %s: %s", x.ULID, x.Reason))
		}
	}
	for _, d := range r.Damaged {
		problems = append(problems, fmt.Errorf("block %s: %s; restore it, or run duramenctl repair after the rebuild",
			d.ULID, d.Reason))
	}
	out := rebuildOutput{r, compare(r.Readable, r.Manifest)}
	return b.Write(out, out.write, problems...)
}

func (r *rebuildOutput) write(w cli.Text) {
	tenantID, readable := r.Manifest.Tenant, r.Readable.Version
	switch {
	case r.Newest == 0:
		w.Linef("tenant %s has no manifest", tenantID)
	case readable == 0:
		w.Linef("tenant %s: no manifest version is readable; the latest version is %d", tenantID, r.Newest)
	case readable < r.Newest:
		w.Linef("tenant %s: manifest version %d is unreadable; changes since the readable version %d:",
			tenantID, r.Newest, readable)
	default:
		w.Linef("tenant %s: manifest version %d is readable; changes since that version:", tenantID, r.Newest)
	}

	r.Change.write(w)
	for _, b := range r.Excluded {
		status := "excluded"
		if b.Missing {
			status = "lost"
		}
		w.Linef("%s: %s: %s", status, b.ULID, b.Reason)
	}
	for _, b := range r.Damaged {
		w.Linef("damaged: %s: %s", b.ULID, b.Reason)
	}

	switch {
	case r.Manifest.Version > 0:
		w.Linef("wrote manifest version %d with %d blocks", r.Manifest.Version, len(r.Manifest.Blocks))
	case r.Newest == 0:
		w.Linef("dry run: use -accept-lost-tombstones to write a manifest with %d blocks", len(r.Manifest.Blocks))
	default:
		w.Linef("dry run: use -accept-lost-tombstones to write manifest version %d with %d blocks",
			r.Newest+1, len(r.Manifest.Blocks))
	}
}

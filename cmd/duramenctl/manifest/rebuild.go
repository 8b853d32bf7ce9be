package manifest

import (
	"context"
	"errors"
	"flag"
	"fmt"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/manifest/reconcile"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
)

func rebuildCommand() cli.Command {
	var s target.Flags
	var o reconcile.RebuildOptions
	return cli.Command{
		Name: "rebuild", Args: "[flags] TENANT", Summary: "make a manifest from the blocks in the bucket, when it cannot be read",
		Long: `Every block that is complete, is not marked for deletion and is in no other block enters the new manifest. What the newest
version that can be read remembers of removed blocks, lost samples and deletions is taken over; what was removed or deleted after it
can come back: that is what -accept-lost-tombstones accepts. Without that flag nothing is written, and what would be is shown.

Servers may run meanwhile. Nothing that a block holds is read: run "duramenctl blocks check" afterwards.`,
		Example: `duramenctl manifest rebuild -bucket=./data/bucket team-a
duramenctl manifest rebuild -bucket=./data/bucket -accept-lost-tombstones team-a`,
		Flags: func(f *flag.FlagSet) {
			s.RegisterFlags(f)
			f.BoolVar(&o.AcceptLostTombstones, "accept-lost-tombstones", false, "Write the new manifest, and accept that it forgets what was "+
				"removed, deleted or lost since the last version that can be read.")
			f.BoolVar(&o.Force, "force", false, "Rebuild although the newest version can be read.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			tenantID, err := target.OneTenant(args)
			if err != nil {
				return err
			}
			return s.With(env, func(b *target.Bucket) error { return rebuild(ctx, b, tenantID, o) })
		},
	}
}

// rebuildOutput is the result of "manifest rebuild", including that of a dry run.
type rebuilt struct {
	*reconcile.RebuildResult

	// Change holds the differences from the latest readable version to the rebuilt manifest.
	Change change `json:"change"`
}

func rebuild(ctx context.Context, b *target.Bucket, tenantID string, o reconcile.RebuildOptions) error {
	if _, err := b.Tenants(ctx, tenantID); err != nil {
		return err
	}
	r, err := reconcile.Rebuild(ctx, b, b.Manifests, tenantID, o)
	if errors.Is(err, manifest.ErrReadable) {
		return fmt.Errorf("%w: there is nothing to rebuild (-force does it nevertheless)", err)
	}
	if err != nil {
		return err
	}

	var wrong []error
	for _, x := range r.Excluded {
		if x.Missing {
			wrong = append(wrong, fmt.Errorf("block %s: %s", x.ULID, x.Reason))
		}
	}
	out := rebuilt{r, compare(r.Readable, r.Manifest)}
	return b.Write(out, out.write, wrong...)
}

func (r *rebuilt) write(w cli.Text) {
	tenantID, readable := r.Manifest.Tenant, r.Readable.Version
	switch {
	case r.Newest == 0:
		w.Linef("tenant %s has no version of a manifest", tenantID)
	case readable == 0:
		w.Linef("tenant %s: no version of the manifest can be read; the newest is %d", tenantID, r.Newest)
	case readable < r.Newest:
		w.Linef("tenant %s: version %d of the manifest cannot be read; compared with version %d, which can:", tenantID, r.Newest, readable)
	default:
		w.Linef("tenant %s: version %d of the manifest can be read; compared with it:", tenantID, r.Newest)
	}

	r.Change.write(w)
	for _, b := range r.Excluded {
		what := "left out"
		if b.Missing {
			what = "lost"
		}
		w.Linef("%s: %s: %s", what, b.ULID, b.Reason)
	}

	if r.Manifest.Version > 0 {
		w.Linef("written: version %d with %d blocks", r.Manifest.Version, len(r.Manifest.Blocks))
	} else {
		w.Linef("nothing was written: with -accept-lost-tombstones, version %d with %d blocks would be", r.Newest+1, len(r.Manifest.Blocks))
	}
}

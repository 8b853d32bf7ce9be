// Package bucket implements the "duramenctl bucket" command group, which Command returns. Its copy
// command copies tenants from one bucket to another. A copy is verified and can be interrupted and
// resumed at any point. A manifest is written only after its blocks, so the destination is always
// consistent.
//
// By default, the command rejects a destination whose manifest history has diverged from the
// source. It does not overwrite block data that differs from the source. See the copier type for
// the order of operations.
package bucket

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/bucket/backend"
	"github.com/duramendb/duramen/chunkstore/bucket/identity"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/unitfmt"
)

// Command returns the "bucket" command group.
func Command() cli.Command {
	return cli.Command{
		Name: "bucket", Summary: "copy a bucket, between disks and S3 servers",
		Example:  "duramenctl bucket copy -from=./data/bucket -to='s3://metrics/?endpoint=minio:9000&insecure=true'",
		Commands: []cli.Command{copyCommand()},
	}
}

// maxParallel is the maximum value of -parallel. It bounds the number of connections and buffers.
const maxParallel = 64

// copyFlags holds the flags of "bucket copy".
type settings struct {
	options

	from, to    string
	newIdentity bool
}

func (s *settings) registerFlags(f *flag.FlagSet) {
	f.StringVar(&s.from, "from", "", "The `bucket` to copy from: a directory or an s3:// URL. One set of keys serves both buckets; for two,\n"+
		"name a credentials_file or a profile in the URLs.")
	f.StringVar(&s.to, "to", "", "The `bucket` to copy to. A directory is made when it is missing, an S3 bucket has to exist.")
	f.StringVar(&s.verify, "verify", verifySent, "What is compared beside sizes: \"sent\" reads back each object that was sent; \"all\" reads also "+
		"what was there\nbefore, in both buckets; \"sizes\" reads nothing back.")
	f.IntVar(&s.parallel, "parallel", 4, "How many blocks are copied at the same time.")
	f.BoolVar(&s.dryRun, "dry-run", false, "Say what would be sent, and send nothing.")
	f.BoolVar(&s.replaceDiverged, "replace-diverged", false, "Let the source win over a destination that has a history of its own. What only the "+
		"destination has is\nnot queried any more. Stop whatever writes there first.")
	f.BoolVar(&s.newIdentity, "new-identity", false, "Leave the identity of the source behind: for a copy that another cluster uses, beside that of "+
		"the source.")
	f.BoolVar(&s.acceptIncomplete, "accept-incomplete", false, "Copy a tenant's manifest although blocks that it lists lack objects in the source.")
}

func copyCommand() cli.Command {
	var s settings
	return cli.Command{
		Name: "copy", Args: "-from=BUCKET -to=BUCKET [flags] [TENANT...]",
		Summary: "copy all tenants, or some, from one bucket to another",
		Long: `Blocks that the newest manifest of a tenant lists are copied, and then the manifest: at no moment does the destination name
what it has not. Run it again after an interruption, or to bring over what is new. The source may be written to meanwhile. The copy of
all tenants gets the identity of the source, unless it has one: nodes of the source start on it. For a second cluster beside that of
the source, such as one for tests, use -new-identity: two clusters with one identity would become one when their members meet.`,
		Example: `duramenctl bucket copy -from=./data/bucket -to='s3://metrics/?endpoint=minio:9000&insecure=true'
duramenctl bucket copy -from=./data/bucket -to=/mnt/backup/bucket -dry-run team-a team-b`,
		Flags: s.registerFlags,
		Run:   s.run,
	}
}

func (s *settings) validate(tenants []string) error {
	switch {
	case !slices.Contains([]string{verifySent, verifySizes, verifyAll}, s.verify):
		return cli.Usagef("-verify: %q is none of sent, sizes and all", s.verify)
	case s.parallel < 1 || s.parallel > maxParallel:
		return cli.Usagef("-parallel: %d is not 1 to %d", s.parallel, maxParallel)
	case s.from == "" || s.to == "":
		return cli.Usagef("give -from and -to")
	}

	for _, id := range tenants {
		if _, err := target.OneTenant([]string{id}); err != nil {
			return err
		}
	}

	switch in, out := inside(s.to, s.from), inside(s.from, s.to); {
	case s.from == s.to || in && out:
		return cli.Usagef("-from and -to are one bucket")
	case in:
		return cli.Usagef("-to lies in -from: the copy would be a tenant or a block of what is copied")
	case out:
		return cli.Usagef("-from lies in -to: what is copied would be a tenant or a block of the copy")
	}
	return nil
}

// isInside reports whether bucket and other are both directories and bucket is equal to or below
// other.
func inside(bucket, other string) bool {
	var dirs [2]string
	for i, text := range []string{bucket, other} {
		cfg, err := backend.ParseURL(text)
		if err != nil || cfg.Backend != backend.Filesystem {
			return false
		}
		dirs[i] = resolved(cfg.Filesystem.Directory)
	}
	rel, err := filepath.Rel(dirs[1], dirs[0])
	return err == nil && filepath.IsLocal(rel)
}

// resolvePath returns the absolute form of path, with symbolic links resolved in the part of the
// path that exists.
func resolved(path string) string {
	// Resolve links before calling Abs, which would remove a ".." after a link lexically.
	real, err := filepath.EvalSymlinks(path)
	if parent := filepath.Dir(path); err != nil && parent != path {
		return filepath.Join(resolved(parent), filepath.Base(path))
	}
	if abs, err := filepath.Abs(real); err == nil {
		return abs
	}
	return path
}

func (s *settings) run(ctx context.Context, env cli.Env, tenants []string) (err error) {
	if err := s.validate(tenants); err != nil {
		return err
	}
	src, err := target.OpenBucket(env, s.from, false)
	if err != nil {
		return fmt.Errorf("-from: %w", err)
	}
	defer func() { err = errors.Join(err, src.Close()) }()

	c := &copying{settings: s, env: env, src: src}
	dst, err := target.OpenBucket(env, s.to, !s.dryRun)
	switch {
	case s.dryRun && errors.Is(err, fs.ErrNotExist): // A dry run treats a missing directory as empty.
		c.dst = bucket.NewInMemory()
	case err != nil:
		return fmt.Errorf("-to: %w", err)
	default:
		defer func() { err = errors.Join(err, dst.Close()) }()
		c.dst = dst
	}
	return c.all(ctx, tenants)
}

// copyRun holds the state of one run of "bucket copy".
type copying struct {
	*settings

	env      cli.Env
	src, dst bucket.Bucket
}

// copyTenants copies the given tenants in order, or all tenants if the list is empty. It continues
// with the next tenant after a contentError, and stops at any other error.
func (c *copying) all(ctx context.Context, tenants []string) error {
	named, found := len(tenants) > 0, false // found is true once a tenant with a manifest has been seen in the source.
	// Problems holds errors in the bucket contents that prevent a tenant from being copied. missing
	// holds errors about tenants that have nothing to copy.
	var wrong, missing []error
	if !named {
		var err error
		if tenants, err = newOwner(c.src).Tenants(ctx); err != nil {
			return fmt.Errorf("-from: %w", err)
		}
	}

	for _, id := range tenants {
		p, err := c.tenant(ctx, id)
		found = found || p.from > 0 || errors.Is(err, errManifest)
		switch {
		case errors.As(err, new(contentError)) && ctx.Err() == nil:
			wrong = append(wrong, err)
		case err != nil:
			return errors.Join(append(wrong, fmt.Errorf("%w (run it again to go on)", err))...)
		case p.from == 0 && p.unlisted > 0:
			wrong = append(wrong, fmt.Errorf("tenant %s has %d blocks and no manifest in %s: nothing of it is copied", id, p.unlisted, c.src.Name()))
		case p.from == 0 && named:
			missing = append(missing, fmt.Errorf("tenant %s has no manifest in %s", id, c.src.Name()))
		default:
			if _, err := fmt.Fprintln(c.env.Stdout, id+": "+p.text(c.dryRun)); err != nil {
				return err
			}
		}
	}

	if !named && !c.newIdentity && !c.dryRun && found && len(wrong) == 0 { // the copy of a whole bucket can pass for it
		from, to, err := identity.Copy(ctx, c.src, c.dst)
		if err != nil {
			return fmt.Errorf("copy the identity of the bucket: %w (run it again to go on)", err)
		}
		if from != "" && to != from {
			_, err = fmt.Fprintf(c.env.Stdout, "the destination keeps its own identity, %s: a node of the source starts on it with "+
				"bucket.accept_new_identity=%s\n", to, from)
		}
		if err != nil {
			return err
		}
	}

	if !named && !found {
		missing = append(missing, target.NoBucket(c.src.Name()))
	}
	if len(missing) > 0 { // A missing tenant takes precedence, so the exit code is 1 instead of 3.
		return errors.Join(slices.Concat(wrong, missing)...)
	}
	return cli.Wrong(errors.Join(wrong...))
}

// copyTenant copies one tenant and prints the progress.
func (c *copying) tenant(ctx context.Context, id string) (plan, error) {
	var progress *cli.Progress
	o := c.options
	o.onPlan = func(p plan) {
		total := p.bytes
		if o.verify == verifyAll {
			total += p.existingBytes
		}
		progress = cli.NewProgress(c.env, "copy "+id, total, "bytes")
	}
	o.onBytes = func(n int64) { progress.Add(n) }
	p, err := newCopier(c.src, c.dst, o).tenant(ctx, id)
	if progress != nil && !o.dryRun && (p.bytes > 0 || o.verify == verifyAll) {
		progress.Done()
	}
	return p, err
}

// summary returns the line of output that describes the copy of one tenant.
func (p *plan) text(dryRun bool) string {
	did, nothing := "copied", "copied"
	if dryRun {
		did, nothing = "would copy", "copy"
	}
	text := "has no manifest, nothing " + nothing
	if p.from > 0 {
		text = fmt.Sprintf("%s version %d with %d blocks: %d objects, %s; %d objects, %s, were there", did, p.from, p.blocks, p.objects,
			unitfmt.Bytes(p.bytes), p.existingObjects, unitfmt.Bytes(p.existingBytes))
	}
	if p.unlisted > 0 {
		text += fmt.Sprintf("; %d blocks that no manifest lists are left behind", p.unlisted)
	}
	return text
}

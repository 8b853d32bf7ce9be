// Package bucket is the group of commands that work on whole buckets. A copy can be resumed at any byte, is verified, and never
// lets a reader of the destination meet a name before what it names. It refuses a destination that has a history of its own, and
// never overwrites what differs. Read copier.go for the order of a copy, and package chunkstore/manifest for what a history is.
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

// Command returns the group.
func Command() cli.Command {
	return cli.Command{
		Name: "bucket", Summary: "copy a bucket, between disks and S3 servers",
		Example:  "duramenctl bucket copy -from=./data/bucket -to='s3://metrics/?endpoint=minio:9000&insecure=true'",
		Commands: []cli.Command{copyCommand()},
	}
}

// maxParallel bounds the connections and buffers of a copy.
const maxParallel = 64

// settings are the flags of copy.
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

// inside reports whether a bucket is a directory that lies in that of another one, or is it.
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

// resolved returns an absolute path whose links are followed as far as it exists.
func resolved(path string) string {
	real, err := filepath.EvalSymlinks(path) // before Abs, which takes ".." behind a link for its way back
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
	case s.dryRun && errors.Is(err, fs.ErrNotExist): // a directory that would be made counts as empty
		c.dst = bucket.NewInMemory()
	case err != nil:
		return fmt.Errorf("-to: %w", err)
	default:
		defer func() { err = errors.Join(err, dst.Close()) }()
		c.dst = dst
	}
	return c.all(ctx, tenants)
}

// copying is one run of copy.
type copying struct {
	*settings

	env      cli.Env
	src, dst bucket.Bucket
}

// all copies one tenant after another. One that cannot be copied to its end keeps no other from it.
func (c *copying) all(ctx context.Context, tenants []string) error {
	named, found := len(tenants) > 0, false // a tenant has a manifest in the source
	var wrong, missing []error              // what the buckets hold keeps a tenant from being copied; there is nothing to copy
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
	if len(missing) > 0 { // which outweighs what was there and is wrong
		return errors.Join(slices.Concat(wrong, missing)...)
	}
	return cli.Wrong(errors.Join(wrong...))
}

// tenant copies one tenant and shows how far it is.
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

// text is the line of a tenant.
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

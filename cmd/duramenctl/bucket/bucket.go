// Package bucket implements the "duramenctl bucket" command group, which Command returns. Its copy
// command copies tenants from one bucket to another. A copy is verified and can be interrupted and
// resumed at any point. A manifest is written only after its blocks, so the destination is always
// consistent.
//
// By default, the command rejects a destination whose manifest history has diverged from the
// source. It does not overwrite block data that differs from the source. See the copier type for
// the order of operations.
//
// A manifest is the versioned list of a tenant's blocks and series deletions in the bucket.
package bucket

import (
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

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/bucket/backup"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/bucket/receipt"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/unitfmt"
)

// Command returns the "bucket" command group.
func Command() cli.Command {
	return cli.Command{
		Name: "bucket", Summary: "copy data between buckets",
		Example:  "duramenctl bucket copy -from=./data/bucket -to='s3://metrics/?endpoint=minio:9000&insecure=true'",
		Commands: []cli.Command{copyCommand()},
	}
}

// maxParallel is the maximum value of -parallel. It bounds the number of connections and buffers.
const maxParallel = 64

// copyFlags holds the flags of "bucket copy".
type copyFlags struct {
	options

	from, to     string
	fromConfig   string
	newIdentity  bool
	recordBackup bool
}

func (s *copyFlags) registerFlags(f *flag.FlagSet) {
	f.StringVar(&s.from, "from", "", "Source `bucket`: a directory or an s3://, gs:// or azure:// URL.\nTwo S3 "+
		"buckets use the same credentials, unless their URLs set credentials_file or profile.")
	f.StringVar(&s.to, "to", "",
		"Destination `bucket`. A missing directory is created. A remote bucket must already exist.")
	f.StringVar(&s.fromConfig, "from-config", "",
		"Duramen configuration `file` of the source bucket. DURAMEN_BUCKET_* variables override it.\n"+
			"Alternative to -from.")
	f.BoolVar(&s.recordBackup, "record", false,
		"After a successful copy of all tenants, store its start time in the source, for backup.max_age.")
	s.verify = verifySent
	f.Var((*verifyFlag)(&s.verify), "verify",
		"How to verify the copy. \"sizes\" only compares object sizes. \"sent\" also reads back each\ncopied object. "+
			"\"all\" also compares the content of objects that were already in the\ndestination. "+
			"\"blocks\", or -verify without a value, also decodes every block.")
	f.IntVar(&s.parallel, "parallel", 4, "Number of blocks to copy concurrently.")
	f.BoolVar(&s.dryRun, "dry-run", false, "Print the amount of data to copy without copying it.")
	f.BoolVar(&s.replaceDiverged, "replace-diverged", false,
		"Overwrite a tenant's manifest (block list) and rules in the destination if they have diverged\nfrom the "+
			"source. Blocks that exist only in the destination are printed and kept.\n"+
			"Stop all writers to the destination first.")
	f.BoolVar(&s.newIdentity, "new-identity", false,
		"Do not copy the bucket ID, which a cluster uses to recognize its own bucket.\nSet this if the copy is for a "+
			"separate cluster.")
	f.BoolVar(&s.acceptIncomplete, "accept-incomplete", false,
		"Copy a tenant's manifest (block list) even if files of some listed blocks are missing from\nthe "+
			"source bucket.")
}

func copyCommand() cli.Command {
	var s copyFlags
	return cli.Command{
		Name: "copy", Args: "-from=BUCKET -to=BUCKET [flags] [TENANT...]",
		Summary: "copy some or all tenants from one bucket to another",
		Long: `Copies each tenant's blocks first and its manifest (the list of its blocks) last, so the
destination never references missing data. The source may receive writes during the copy.
Run the command again to resume after an interruption or to copy new data.
The copy includes rules, the Alertmanager state, metric metadata and quarantined blocks.
Rollups are not copied. A server that uses the destination rebuilds them.

Each bucket stores a unique ID. If all tenants are copied and the destination has no ID yet, it gets
the source's ID, so that the source cluster can switch to the copy. Use -new-identity if the
copy is for a second cluster, such as a test cluster. Two clusters with the same bucket ID merge
if their members contact each other.`,
		Example: `duramenctl bucket copy -from=./data/bucket -to='s3://metrics/?endpoint=minio:9000&insecure=true'
duramenctl bucket copy -from=./data/bucket -to=/mnt/backup/bucket -dry-run team-a team-b`,
		Flags: s.registerFlags,
		Run:   s.run,
	}
}

func (s *copyFlags) validate(tenants []string) error {
	switch {
	case !slices.Contains([]string{verifySent, verifySizes, verifyAll, verifyBlocks}, s.verify):
		return cli.Usagef(`-verify must be "sent", "sizes", "all" or "blocks", got %q`, s.verify)
	case s.parallel < 1 || s.parallel > maxParallel:
		return cli.Usagef("-parallel must be between 1 and %d, got %d", maxParallel, s.parallel)
	case s.recordBackup && (s.dryRun || s.acceptIncomplete || len(tenants) > 0):
		return cli.Usagef("-record cannot be combined with -dry-run, -accept-incomplete or tenant IDs")
	case s.from != "" && s.fromConfig != "":
		return cli.Usagef("-from and -from-config are mutually exclusive")
	case s.from+s.fromConfig == "" || s.to == "":
		return cli.Usagef("-from and -to are required")
	}

	for _, id := range tenants {
		if _, err := target.ParseTenantArg([]string{id}); err != nil {
			return err
		}
	}

	return checkSeparate(s.from, s.to)
}

// checkSeparate rejects two bucket locations that are equal or nested.
func checkSeparate(from, to string) error {
	switch in, out := isInside(to, from), isInside(from, to); {
	case from == to || in && out:
		return cli.Usagef("-from and -to refer to the same bucket")
	case in:
		return cli.Usagef("-to must not be inside -from: the copy would appear as a tenant or block of the source")
	case out:
		return cli.Usagef("-from must not be inside -to: the source would appear as a tenant or block of the copy")
	}
	return nil
}

// isInside reports whether the path bucket is the same directory as the path other, or a
// subdirectory of it. It returns false unless both are local directories.
func isInside(bucket, other string) bool {
	var dirs [2]string
	for i, text := range []string{bucket, other} {
		cfg, err := backend.ParseURL(text)
		if err != nil || cfg.Backend != backend.Filesystem {
			return false
		}
		dirs[i] = resolvePath(cfg.Filesystem.Directory)
	}
	rel, err := filepath.Rel(dirs[1], dirs[0])
	return err == nil && filepath.IsLocal(rel)
}

// resolvePath returns the absolute form of path, with symbolic links resolved in the part of the
// path that exists.
func resolvePath(path string) string {
	// Resolve links before calling Abs, which would remove a ".." after a link lexically.
	real, err := filepath.EvalSymlinks(path)
	if parent := filepath.Dir(path); err != nil && parent != path {
		return filepath.Join(resolvePath(parent), filepath.Base(path))
	}
	if abs, err := filepath.Abs(real); err == nil {
		return abs
	}
	return path
}

func (s *copyFlags) run(ctx context.Context, env cli.Env, tenants []string) (err error) {
	if err := s.validate(tenants); err != nil {
		return err
	}
	src, err := s.openSource(ctx, env)
	if err != nil {
		return fmt.Errorf("-from: %w", err)
	}
	defer func() { err = errors.Join(err, src.Close()) }()

	c := &copyRun{copyFlags: s, env: env, src: src}
	dst, err := target.OpenBucket(ctx, env, s.to, !s.dryRun)
	switch {
	case s.dryRun && errors.Is(err, fs.ErrNotExist): // A dry run treats a missing directory as empty.
		c.dst = bucket.NewInMemory()
	case err != nil:
		return fmt.Errorf("-to: %w", err)
	default:
		defer func() { err = errors.Join(err, dst.Close()) }()
		c.dst = dst
	}
	if c.dst.Name() == src.Name() {
		return cli.Usagef("-from and -to refer to the same bucket")
	}
	start := time.Now()
	if err := c.copyTenants(ctx, tenants); err != nil || !s.recordBackup {
		return err
	}
	return backup.Record(ctx, src, time.Since(start))
}

func (s *copyFlags) openSource(ctx context.Context, env cli.Env) (*backend.Store, error) {
	if s.fromConfig == "" {
		return target.OpenBucket(ctx, env, s.from, false)
	}
	src, dir, err := target.OpenServerBucket(ctx, env, s.fromConfig, os.Environ())
	if err != nil || dir == "" {
		return src, err
	}
	if err := checkSeparate(dir, s.to); err != nil {
		return nil, errors.Join(err, src.Close())
	}
	return src, nil
}

// copyRun holds the state of one run of "bucket copy".
type copyRun struct {
	*copyFlags

	env      cli.Env
	src, dst bucket.Bucket
}

// copyTenants copies the data of the given tenants to the destination bucket. An empty list means
// all tenants. If a tenant's stored data prevents the copy (a contentError), it continues with the
// next tenant. Any other error stops the copy.
func (c *copyRun) copyTenants(ctx context.Context, tenants []string) error {
	named, found := len(tenants) > 0, false // found is true once a tenant with data has been seen in the source.
	// Problems holds errors in the bucket contents that prevent a tenant from being copied. missing
	// holds errors about tenants that have nothing to copy.
	var problems, missing []error
	var receipts []string
	if !named {
		var err error
		if receipts, err = receipt.Missing(ctx, c.src, c.dst); err != nil {
			return err
		}
		if tenants, err = layout.Tenants(ctx, c.src); err != nil {
			return fmt.Errorf("-from: %w", err)
		}
	}

	for _, id := range tenants {
		p, err := c.copyTenant(ctx, id)
		if _, printErr := fmt.Fprint(c.env.Stdout, p.notices(id)); printErr != nil {
			return errors.Join(err, printErr)
		}
		found = found || p.from > 0 || p.otherObjects > 0 || errors.Is(err, errCorruptManifest)
		switch {
		case errors.As(err, new(contentError)) && ctx.Err() == nil:
			problems = append(problems, err)
		case err != nil:
			return errors.Join(append(problems,
				fmt.Errorf("copy stopped: %w (run the command again to resume)", err))...)
		case p.from == 0 && p.unlisted > 0:
			problems = append(problems,
				fmt.Errorf("tenant %s has %d blocks but no manifest in %s; its blocks were skipped, because the "+
					"manifest lists the blocks to copy", id, p.unlisted, c.src.Name()))
		case p.from == 0 && p.otherObjects == 0 && named:
			missing = append(missing,
				fmt.Errorf("tenant %s has no manifest in %s (the manifest lists the blocks to copy)", id, c.src.Name()))
		default:
			if _, err := fmt.Fprintln(c.env.Stdout, id+": "+p.summary(c.dryRun)); err != nil {
				return err
			}
		}
	}

	// Only a complete copy may take the place of the source, so only a complete copy gets its identity.
	copiedAll := !named && found && len(problems) == 0
	if copiedAll && !c.newIdentity && !c.dryRun {
		if err := c.markComplete(ctx, receipts); err != nil {
			return err
		}
	}

	if !named && !found {
		missing = append(missing, target.NoBucketError(c.src.Name()))
	}
	if len(missing) > 0 { // A missing tenant takes precedence, so the exit code is 1 instead of 3.
		return errors.Join(slices.Concat(problems, missing)...)
	}
	return cli.CheckFailed(errors.Join(problems...))
}

// markComplete copies the given receipts, the hashes of generated tokens and the identity.
func (c *copyRun) markComplete(ctx context.Context, receipts []string) error {
	for _, name := range receipts {
		if err := receipt.Put(ctx, c.dst, name); err != nil {
			return fmt.Errorf("%w (run the command again to resume)", err)
		}
	}

	// A server that finds an identity without the hashes assumes that its clients have no tokens.
	hashes, err := bucket.ReadConfirmed(ctx, c.src, layout.GeneratedTokensKey, 1<<20)
	if err == nil {
		err = c.dst.PutIfAbsent(ctx, layout.GeneratedTokensKey, hashes)
	}
	if err != nil && !errors.Is(err, bucket.ErrNotFound) && !errors.Is(err, bucket.ErrExists) {
		return fmt.Errorf("copy the hashes of the generated tokens: %w (run the command again to resume)", err)
	}

	from, to, err := identity.Copy(ctx, c.src, c.dst)
	if err != nil {
		return fmt.Errorf("failed to copy the source bucket's ID object to the destination bucket: %w (run the "+
			"command again to resume)", err)
	}
	if from != "" && to != from {
		_, err = fmt.Fprintf(c.env.Stdout,
			"the destination keeps its existing bucket identity %s; to start a node of the source cluster on it, "+
				"set bucket.accept_new_identity=%s\n", to, from)
	}
	return err
}

// copyTenant copies one tenant and prints the progress.
func (c *copyRun) copyTenant(ctx context.Context, id string) (plan, error) {
	var progress *cli.Progress
	o := c.options
	o.onPlan = func(p plan) {
		total := p.bytes
		if o.comparesExisting() {
			total += p.existingBytes
		}
		progress = cli.NewProgress(c.env, "copy "+id, total, "bytes")
	}
	o.onBytes = func(n int64) { progress.Add(n) }
	p, err := newCopier(c.src, c.dst, o).copyTenant(ctx, id)
	if progress != nil && !o.dryRun && (p.bytes > 0 || o.comparesExisting()) {
		progress.Done()
	}
	return p, err
}

// notices returns one line for each block or deletion that needs the attention of the operator.
func (p *plan) notices(tenantID string) string {
	var text strings.Builder
	for _, notice := range p.divergence {
		fmt.Fprintf(&text, "%s: %s\n", tenantID, notice)
	}
	for _, id := range p.keptIndexes {
		fmt.Fprintf(&text, "%s: the series index of block %s is corrupt in the source; kept the intact copy\n",
			tenantID, id)
	}
	return text.String()
}

// summary returns the line of output that describes the copy of one tenant.
func (p *plan) summary(dryRun bool) string {
	verb, nothing := "copied", "copied"
	if dryRun {
		verb, nothing = "would copy", "to copy"
	}
	text := "no manifest, nothing " + nothing
	if p.from > 0 {
		text = fmt.Sprintf("%s version %d with %d blocks: %d objects, %s; %d objects, %s, already present", verb,
			p.from, p.blocks, p.objects, unitfmt.Bytes(p.bytes), p.existingObjects, unitfmt.Bytes(p.existingBytes))
	}
	if p.otherObjects > 0 {
		if p.from == 0 {
			text = "no manifest"
		}
		text += fmt.Sprintf("; %s %d objects with rules and metadata", verb, p.otherObjects)
	}
	if p.healed > 0 {
		text += fmt.Sprintf("; replaced %d corrupt blocks in the destination", p.healed)
	}
	if p.healedRules {
		text += "; replaced corrupt rules in the destination"
	}
	if p.unlisted > 0 {
		text += fmt.Sprintf("; skipped %d blocks that are not in the manifest", p.unlisted)
	}
	return text
}

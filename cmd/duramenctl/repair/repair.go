// Package repair implements the duramenctl command that replaces corrupt blocks with their
// recoverable data. The compactor does the same automatically when it encounters a corrupt block,
// but the command can show the outcome first. Command is the entry point, and package
// compactor/repair performs the repair. QuarantineCommand undoes or accepts a lossy repair.
package repair

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
)

// writer identifies the blocks that the commands write.
const writer = manifest.CompactorWriter + "duramenctl"

// settings holds the flags of the repair command.
type settings struct {
	target.Flags

	apply, accept bool
	cfg           repair.Config
}

// Command returns the duramenctl repair command.
func Command() cli.Command {
	var s settings
	return cli.Command{
		Name: "repair", Args: "[flags] TENANT [ULID...]", Summary: "replace corrupt blocks with their recoverable data",
		Long: `Reads the given blocks completely, or all blocks in the tenant's manifest. For each corrupt block,
prints the faults and how much data is readable or lost. With -apply, replaces the block with a new
one, as a running compactor would. The new block holds the readable data and any data restored from
the blocks that it was compacted from. A block that is missing from the bucket is left unchanged:
restore it from a backup, or drop it with -apply -accept-loss and its ULID. A repair needs twice the
index size on the local disk. Exit code 3 means that samples are lost, or may be lost with -apply.`,
		Example: `duramenctl repair -bucket=./data/bucket team-a
duramenctl repair -bucket=./data/bucket -apply team-a 01KAH2V5X4S3P8Y4QW4Q5B6Z7C
duramenctl repair -bucket=./data/bucket -apply -accept-loss team-a 01KAH2V5X4S3P8Y4QW4Q5B6Z7C`,
		Flags: func(f *flag.FlagSet) {
			s.RegisterFlags(f)
			f.StringVar(&s.cfg.Merge.Scratch, "scratch", os.TempDir(), "Directory for temporary files.")
			f.BoolVar(&s.apply, "apply", false, "Write the repaired blocks and replace the corrupt blocks with them.")
			f.BoolVar(&s.accept, "accept-loss", false,
				"Repair the given blocks even if they are missing from the bucket, or differ from the\nobject "+
					"store's checksums. Their unreadable samples are lost.")
			bytesize.Var(f, &s.cfg.Merge.MaxSymbolBytes, "max-memory-bytes", merge.DefaultSymbolBytes,
				"Memory limit for the label names and values of a block. Each name or value takes about 200\nbytes "+
					"plus twice its length. A block that needs more is not repaired.")
			duration.RetentionVar(f, &s.cfg.CorruptBlockRetention, "keep", repair.DefaultKeep,
				"Time for which the objects of a corrupt block are kept in the bucket after the block is replaced.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			switch {
			case s.cfg.Merge.MaxSymbolBytes <= 0:
				return cli.Usagef("-max-memory-bytes must be greater than zero, got %d", s.cfg.Merge.MaxSymbolBytes)
			case s.cfg.CorruptBlockRetention < 0:
				return cli.Usagef("-keep: %s must not be negative", s.cfg.CorruptBlockRetention)
			case len(args) == 0:
				return cli.Usagef("a tenant ID is required as argument")
			case s.accept && (!s.apply || len(args) == 1):
				return cli.Usagef("-accept-loss requires -apply and the ULIDs of the blocks as arguments")
			}
			tenantID, ids, err := target.ParseBlockArgs(args)
			if err != nil {
				return err
			}
			return s.WithBucket(ctx, env, func(b *target.Bucket) error {
				return (&command{Bucket: b, settings: s, tenant: tenantID}).run(ctx, ids)
			})
		},
	}
}

// command holds the state of one invocation of the repair command.
type command struct {
	*target.Bucket

	settings settings
	tenant   string
	lossy    int
	unknown  int // blocks whose loss a dry run cannot determine
}

func (c *command) run(ctx context.Context, ids []ulid.ULID) error {
	m, err := c.Manifests.Refresh(ctx, c.tenant)
	if err != nil {
		return err
	}
	if m.Version == 0 {
		return fmt.Errorf("tenant %s has no manifest in %s (the manifest lists the tenant's blocks), so there is "+
			"nothing to repair", c.tenant, c.Name())
	}

	named := len(ids) > 0
	if !named {
		for i := range m.Blocks {
			ids = append(ids, m.Blocks[i].ULID)
		}
	}

	corrupt := 0
	for _, id := range ids {
		m, err := c.Manifests.Refresh(ctx, c.tenant) // This command or a server may have changed the manifest.
		if err != nil {
			return err
		}
		b, ok := m.Find(id)
		if !ok && !named {
			continue // The block was compacted or removed in the meantime.
		}
		if !ok {
			return fmt.Errorf("block %s is not in the manifest (block list) of tenant %s", id, c.tenant)
		}

		cause, err := c.fault(ctx, b)
		if err != nil {
			return err
		}
		if cause == "" {
			continue
		}
		corrupt++
		entry, err := c.Manifests.SourcesForRepair(ctx, m, *b, !c.settings.apply)
		if err != nil {
			return err
		}
		if err := c.repairBlock(ctx, m, &entry, cause); err != nil {
			return err
		}
	}

	if !c.JSON {
		if _, err := fmt.Fprintf(c.Env.Stdout, "%d of %d blocks are corrupt\n", corrupt, len(ids)); err != nil {
			return err
		}
	}
	if c.lossy > 0 && !c.settings.apply {
		return cli.CheckFailed(fmt.Errorf("samples of %d blocks cannot be recovered; nothing was written to the bucket",
			c.lossy))
	}
	if c.lossy > 0 {
		return cli.CheckFailed(fmt.Errorf("repair could not recover all data: some samples of %d blocks are lost",
			c.lossy))
	}
	if c.unknown > 0 {
		return cli.CheckFailed(fmt.Errorf("%d blocks need samples from their parent blocks; run the repair with -apply",
			c.unknown))
	}
	return nil
}

// fault returns a description of the block's first fault, or "" if the block is intact.
func (c *command) fault(ctx context.Context, b *manifest.Block) (string, error) {
	faults, sum, err := blockcheck.CollectFaults(ctx, blockcheck.InBucket(c, c.tenant, b.ULID), b.ULID, 1)
	if err != nil {
		return "", err
	}
	if len(faults) == 0 && sum.Meta != nil {
		faults = blockcheck.CompareEntry(sum.Meta, sum.MetaBytes, *b)
	}
	if len(faults) == 0 {
		return "", nil
	}
	return faults[0].String(), nil
}

// repairBlock repairs one block and prints a report. Unless the -apply flag is set, the repair is
// only a dry run.
func (c *command) repairBlock(ctx context.Context, m *manifest.Manifest, b *manifest.Block, cause string) error {
	cfg, now := c.settings.cfg, time.Now()
	parents, err := repair.FindParents(ctx, c, m, b, now.UnixMilli())
	if err != nil {
		return err
	}

	res, err := repair.Run(ctx, cfg, c, repair.Request{
		Tenant:     c.tenant,
		Corrupt:    *b,
		Parents:    parents,
		AcceptLoss: c.settings.accept,
		Writer:     writer,
		ULID:       ulid.Make(),
		Cause:      cause,
		DryRun:     !c.settings.apply,
		Now:        now,
	})
	if errors.Is(err, bucket.ErrChecksum) {
		return fmt.Errorf("%w; if the stored object is corrupt, use -accept-loss with the block's ULID", err)
	}
	if errors.Is(err, repair.ErrBlockMissing) {
		c.lossy++
		_, err := fmt.Fprintf(c.Env.Stderr,
			"%s/%s: the block is missing from the bucket: restore it from a backup, or drop it with -accept-loss "+
				"and its ULID\n", c.tenant, b.ULID)
		return err
	}
	if err != nil {
		return err
	}

	if c.settings.apply {
		// If this machine was suspended, a server may have deleted the new block as an orphan.
		if !res.Empty && !res.OnlyMeta {
			if _, err := c.Stat(ctx, block.Key(c.tenant, res.Block.ULID, block.MetaName)); err != nil {
				return fmt.Errorf("could not check new block %s: %w; run the repair again", res.Block.ULID, err)
			}
		}
		if err := repair.Commit(ctx, cfg, c, c.Manifests, res); err != nil {
			return err
		}
	}

	if res.Report.LossUnknown {
		c.unknown++
	} else if !res.Report.Lossless {
		c.lossy++
	}
	return c.writeReport(res)
}

// maxShown is the maximum number of series with lost chunks that the text output lists.
const maxShown = 20

// writeReport prints the report of one repair.
func (c *command) writeReport(res *repair.Result) error {
	r := res.Report
	return c.Write(r, func(w cli.Text) {
		name := r.Tenant + "/" + r.Block.ULID.String()
		for _, f := range r.Files {
			for _, x := range f.Faults {
				w.Linef("%s/%s", name, x)
			}
			if f.More > 0 {
				w.Linef("%s/%s: %d more faults", name, f.File, f.More)
			}
		}
		verb := "recovered"
		if r.LossUnknown {
			verb = "could read"
		}
		w.Linef("%s: %s %d of %d series, %d of %d chunks, %d of %d samples", name, verb, r.Recovered.Series,
			r.Block.Series, r.Recovered.Chunks, r.Block.Chunks, r.Recovered.Samples, r.Block.Samples)
		if from := strings.Join(r.RestoredFrom, ", "); from != "" && c.settings.apply {
			w.Linef("%s: %d samples were restored from parent blocks: %s", name, r.Restored, from)
		} else if from != "" {
			w.Linef("%s: parent blocks are still in the bucket and would be used to restore samples: %s", name, from)
		}
		switch {
		case r.Lossless:
			w.Linef("%s: no data is lost", name)
		case r.LossUnknown:
			w.Linef("%s: the parent blocks may restore all samples; only -apply reads them", name)
		default:
			writeLost(w, name, r)
		}
		w.Linef("%s: %s", name, c.outcome(res))
	})
}

func writeLost(w cli.Text, name string, r *repair.Report) {
	atLeast := "at least "
	if r.SamplesExact {
		atLeast = ""
	}
	w.Linef("%s: lost %s%d samples in %d chunks; %d series are lost entirely",
		name, atLeast, r.Lost.Samples, r.Lost.Chunks, r.Lost.Series)
	date := func(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04:05.000") }
	for _, x := range r.Ranges {
		w.Linef("%s: lost between %s and %s", name, date(x.MinTime), date(x.MaxTime))
	}
	for _, x := range r.LostSeries[:min(len(r.LostSeries), maxShown)] {
		w.Linef("%s: lost %d chunks of %s", name, x.Chunks, x.Series)
	}
	if more := len(r.LostSeries) - maxShown + r.Unnamed; more > r.Unnamed {
		w.Linef("%s: lost chunks of %d more series", name, more)
	}
}

// outcome describes the action that the repair took, or would take with -apply.
func (c *command) outcome(res *repair.Result) string {
	done := "replaced by block " + res.Block.ULID.String()
	would := "the block would be replaced by a new block"
	switch {
	case res.OnlyMeta:
		done, would = "meta.json was rewritten", "meta.json would be rewritten"
	case res.Empty && len(res.Report.RestoredFrom) == 0:
		done = "the block was removed from the manifest"
		would = "the block would be removed from the manifest; if it is missing from the bucket, only with " +
			"-accept-loss and its ULID"
	}
	if c.settings.apply {
		return done
	}
	return "nothing was written: with -apply, " + would
}

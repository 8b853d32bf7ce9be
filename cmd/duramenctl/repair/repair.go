// Package repair implements the duramenctl command that replaces corrupt blocks with their
// recoverable data. The compactor does the same automatically when it encounters a corrupt block,
// but the command can show the outcome first. Command is the entry point, and package
// compactor/repair performs the repair.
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

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/duration"
)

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
		Name: "repair", Args: "[flags] TENANT [ULID...]", Summary: "make a new block of what is readable of a damaged one",
		Long: `The named blocks are read to the last byte, or all that the tenant's manifest lists. Of each one with a fault the report is shown:
what is wrong, how much is readable, and what is lost. With -apply the readable part, and what blocks that it was made of still have,
becomes a new block in its place, as when a running compactor meets it. A block of which nothing is in the bucket is left as it is:
bring it back from a backup, or give it up with -apply -accept-loss and its ULID. A repair needs twice the size of the index on the
local disk. Exit code 3 means that samples are lost, or would be.`,
		Example: `duramenctl repair -bucket=./data/bucket team-a
duramenctl repair -bucket=./data/bucket -apply team-a 01KAH2V5X4S3P8Y4QW4Q5B6Z7C
duramenctl repair -bucket=./data/bucket -apply -accept-loss team-a 01KAH2V5X4S3P8Y4QW4Q5B6Z7C`,
		Flags: func(f *flag.FlagSet) {
			s.RegisterFlags(f)
			f.StringVar(&s.cfg.Merge.Scratch, "scratch", os.TempDir(), "Directory for the files of a repair.")
			f.BoolVar(&s.apply, "apply", false, "Write the new blocks and put them in the place of the damaged ones.")
			f.BoolVar(&s.accept, "accept-loss", false, "Give up the named blocks of which nothing is in the bucket.")
			bytesize.Var(f, &s.cfg.Merge.MaxSymbolBytes, "max-memory-bytes", merge.DefaultSymbolBytes,
				"The most memory that a repair takes for names and values of labels: about 200 bytes for each, and twice its text.\n"+
					"A block that needs more is left as it is.")
			duration.Var(f, &s.cfg.Keep, "keep", repair.DefaultKeep, "How long the objects of a damaged block are kept.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			switch {
			case s.cfg.Merge.MaxSymbolBytes <= 0:
				return cli.Usagef("-max-memory-bytes: %d is not above zero", s.cfg.Merge.MaxSymbolBytes)
			case s.cfg.Keep < 0:
				return cli.Usagef("-keep: %s is below zero", s.cfg.Keep)
			case len(args) == 0:
				return cli.Usagef("give one tenant")
			case s.accept && (!s.apply || len(args) == 1):
				return cli.Usagef("-accept-loss goes with -apply and with the ULIDs of the blocks")
			}
			tenantID, ids, err := target.Blocks(args)
			if err != nil {
				return err
			}
			return s.With(env, func(b *target.Bucket) error {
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
}

func (c *command) run(ctx context.Context, ids []ulid.ULID) error {
	m, err := c.Manifests.Refresh(ctx, c.tenant)
	if err != nil {
		return err
	}
	if m.Version == 0 {
		return fmt.Errorf("tenant %s has no manifest in %s", c.tenant, c.Name())
	}

	named := len(ids) > 0
	if !named {
		for i := range m.Blocks {
			ids = append(ids, m.Blocks[i].ULID)
		}
	}

	damaged := 0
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
			return fmt.Errorf("block %s is not in the manifest of tenant %s", id, c.tenant)
		}

		cause, err := c.fault(ctx, b)
		if err != nil {
			return err
		}
		if cause == "" {
			continue
		}
		damaged++
		if err := c.repairBlock(ctx, m, b, cause); err != nil {
			return err
		}
	}

	if !c.JSON {
		if _, err := fmt.Fprintf(c.Env.Stdout, "%d of %d blocks are damaged\n", damaged, len(ids)); err != nil {
			return err
		}
	}
	if c.lossy > 0 {
		return cli.Wrong(fmt.Errorf("samples of %d blocks are lost", c.lossy))
	}
	return nil
}

// fault returns a description of the block's first fault, or "" if the block is intact.
func (c *command) fault(ctx context.Context, b *manifest.Block) (string, error) {
	faults, sum, err := blockcheck.Gather(ctx, blockcheck.InBucket(c, c.tenant, b.ULID), b.ULID, 1)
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

// repairBlock repairs one block, or only simulates the repair without -apply, and prints the
// report.
func (c *command) repairBlock(ctx context.Context, m *manifest.Manifest, b *manifest.Block, cause string) error {
	cfg, now := c.settings.cfg, time.Now()
	origins, err := repair.FindParents(ctx, c, m, b, now.UnixMilli())
	if err != nil {
		return err
	}

	res, err := repair.Run(ctx, cfg, c, repair.Request{
		Tenant: c.tenant, Damaged: *b, Parents: origins, AcceptLoss: c.settings.accept,
		Writer: manifest.CompactorWriter + "duramenctl", ULID: ulid.Make(), Cause: cause, Dry: !c.settings.apply, Now: now,
	})
	if errors.Is(err, repair.ErrNothingThere) {
		c.lossy++
		_, err := fmt.Fprintf(c.Env.Stderr, "%s/%s: nothing of it is in the bucket: bring it back from a backup, or give it up with "+
			"-accept-loss and its ULID\n", c.tenant, b.ULID)
		return err
	}
	if err != nil {
		return err
	}

	if c.settings.apply {
		// If this machine was suspended, a server may have deleted the new block as an orphan.
		if !res.Empty && !res.OnlyMeta {
			if _, err := c.Stat(ctx, block.Key(c.tenant, res.Block.ULID, block.MetaName)); err != nil {
				return fmt.Errorf("look for the new block %s: %w; repair the damaged one again", res.Block.ULID, err)
			}
		}
		if err := repair.Commit(ctx, cfg, c, c.Manifests, res); err != nil {
			return err
		}
	}

	if !res.Report.Lossless {
		c.lossy++
	}
	return c.tell(res)
}

// maxShown is the maximum number of series with lost chunks that the text output lists.
const maxShown = 20

// writeReport prints the report of one repair.
func (c *command) tell(res *repair.Result) error {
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
		w.Linef("%s: readable are %d of %d series, %d of %d chunks, %d of %d samples", name,
			r.Recovered.Series, r.Block.Series, r.Recovered.Chunks, r.Block.Chunks, r.Recovered.Samples, r.Block.Samples)
		if from := strings.Join(r.RestoredFrom, ", "); from != "" && c.settings.apply {
			w.Linef("%s: %d samples are from blocks that it was made of: %s", name, r.Restored, from)
		} else if from != "" {
			w.Linef("%s: blocks that it was made of are still there, and would give back what they have: %s", name, from)
		}
		if r.Lossless {
			w.Linef("%s: nothing is lost", name)
		} else {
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
	w.Linef("%s: lost are %s%d samples in %d chunks; of %d series nothing is left", name, atLeast, r.Lost.Samples, r.Lost.Chunks, r.Lost.Series)
	date := func(ms int64) string { return time.UnixMilli(ms).UTC().Format("2006-01-02 15:04:05.000") }
	for _, x := range r.Ranges {
		w.Linef("%s: lost between %s and %s", name, date(x.MinTime), date(x.MaxTime))
	}
	for _, x := range r.LostSeries[:min(len(r.LostSeries), maxShown)] {
		w.Linef("%s: lost %d chunks of %s", name, x.Chunks, x.Series)
	}
	if more := len(r.LostSeries) - maxShown + r.Unnamed; more > r.Unnamed {
		w.Linef("%s: and of %d more series", name, more)
	}
}

// outcome describes the action that the repair took, or would take with -apply.
func (c *command) outcome(res *repair.Result) string {
	done, would := "block "+res.Block.ULID.String()+" takes its place", "a new block takes its place"
	switch {
	case res.OnlyMeta:
		done, would = "meta.json was written again", "meta.json would be"
	case res.Empty && len(res.Report.RestoredFrom) == 0:
		done = "the block left the manifest"
		would = "the block would leave the manifest; if nothing of it is in the bucket, only with -accept-loss and its ULID"
	}
	if c.settings.apply {
		return done
	}
	return "nothing was written: with -apply, " + would
}

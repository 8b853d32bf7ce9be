package blocks

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/blockcheck"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/unitfmt"
)

// CheckOptions holds the flags of the "blocks check" and "verify TENANT" commands.
type CheckOptions struct {
	target.Flags

	Shallow  bool // skip reading the index and chunks
	Unlisted bool // also check blocks that are not in the manifest
	Show     int  // maximum number of faults printed per block
}

func checkCommand() cli.Command {
	var o CheckOptions
	return cli.Command{
		Name: "check", Args: "[flags] [TENANT [ULID...]]", Summary: "check blocks for corruption",
		Long: `Reads all blocks in each manifest (a tenant's block list). Verifies checksums, decodes samples, and
checks that the index, chunks, series index, meta.json and manifest are consistent. Each fault is
printed with its file, offset and series. Without a ULID, the rollups are also checked.

Blocks that are not in a manifest are reported but not checked. Such blocks are still being
uploaded, are left over, or were written by another program.`,
		Example: `duramenctl blocks check -bucket=./data/bucket
duramenctl blocks check -bucket=./data/bucket team-a 01KAH2V5X4S3P8Y4QW4Q5B6Z7C`,
		Flags: func(f *flag.FlagSet) {
			o.RegisterFlags(f)
			f.BoolVar(&o.Shallow, "shallow", false,
				"Check only that the tenant's block list, meta.json files and object sizes agree. Do not read\nthe "+
					"index and chunks.")
			f.BoolVar(&o.Unlisted, "unlisted", false,
				"Also check blocks that are not in their tenant's manifest (block list). A block that is still\n"+
					"being uploaded is reported as faulty.")
			f.IntVar(&o.Show, "show", 20,
				"Maximum number of integrity errors to print per block. All of them are counted.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			tenantID, ids, err := target.ParseBlockArgs(args)
			if err != nil {
				return err
			}
			return o.WithBucket(ctx, env, func(b *target.Bucket) error {
				return (&checker{Bucket: b, o: &o}).run(ctx, tenantID, ids)
			})
		},
	}
}

// checker holds the state and the totals of one run of "blocks check".
type checker struct {
	*target.Bucket

	o        *CheckOptions
	progress *cli.Progress

	blocks, bad, faults, unchecked int
	bytes                          int64
	problems                       []error
}

// run checks the blocks with the given IDs, or all blocks if ids is empty. If tenantID is empty, it
// checks all tenants.
func (c *checker) run(ctx context.Context, tenantID string, ids []ulid.ULID) error {
	tenants, err := c.Tenants(ctx, tenantID)
	if err != nil {
		return err
	}

	var jobs []job
	var manifests []*manifest.Manifest // of the tenants whose rollups are checked
	found, total := false, int64(0)
	for _, id := range tenants {
		inv, err := blockcheck.TakeInventory(ctx, c, c.Manifests, id)
		if inv == nil {
			return err
		}
		if err == nil && inv.Manifest.Version == 0 && len(inv.Blocks) > 0 {
			err = fmt.Errorf("tenant %s has %d blocks in the bucket but no manifest (the block list that queries use)",
				id, len(inv.Blocks))
		}
		if err != nil {
			c.problems = append(c.problems, err)
		}
		found = found || err != nil || inv.Manifest.Version > 0

		blocks := ids
		if len(ids) == 0 {
			manifests = append(manifests, inv.Manifest)
			for i := range inv.Manifest.Blocks {
				blocks = append(blocks, inv.Manifest.Blocks[i].ULID)
			}
			blocks = append(blocks, inv.Unlisted()...)
		}
		for _, b := range blocks {
			_, isListed := inv.Manifest.Find(b)
			j := job{id, b, inv, isListed || c.o.Unlisted || len(ids) > 0}
			if o := inv.Blocks[b]; o != nil && j.read && !c.o.Shallow {
				total += o.Bytes
			}
			if j.read || inv.Manifest.Version > 0 {
				jobs = append(jobs, j)
			}
		}
	}

	switch {
	case !found && tenantID != "":
		return fmt.Errorf("tenant %s has neither blocks nor a manifest (block list) in %s", tenantID, c.Name())
	case !found:
		return target.NoBucketError(c.Name())
	}

	c.progress = cli.NewProgress(c.Env, "check", total, "bytes")
	for _, j := range jobs {
		if err := c.checkBlock(ctx, j); err != nil {
			return err
		}
	}
	c.progress.Done()
	if err := c.checkRollups(ctx, manifests); err != nil {
		return err
	}
	return c.summarize(len(tenants))
}

// summarize prints the totals, and returns an error if the check found a problem.
func (c *checker) summarize(tenants int) error {
	if !c.JSON {
		suffix := ""
		if c.unchecked > 0 {
			suffix = fmt.Sprintf("; %d unlisted blocks were not checked", c.unchecked)
		}
		_, err := fmt.Fprintf(c.Env.Stdout, "%d blocks of %d tenants, %s: %d faults in %d blocks%s\n",
			c.blocks, tenants, unitfmt.Bytes(c.bytes), c.faults, c.bad, suffix)
		if err != nil {
			return err
		}
	}

	if c.bad > 0 {
		c.problems = append(c.problems,
			fmt.Errorf("integrity check failed: %d of %d blocks have faults", c.bad, c.blocks))
	}
	return cli.CheckFailed(errors.Join(c.problems...))
}

// job is one block to check. If read is false, the block is only reported as not checked.
type job struct {
	tenant string
	id     ulid.ULID
	inv    *blockcheck.Inventory
	read   bool
}

// report is the result of checking one block. It is also the JSON output.
type report struct {
	Tenant     string             `json:"tenant"`
	Block      ulid.ULID          `json:"block"`
	Listed     bool               `json:"listed"`
	NotChecked bool               `json:"not_checked,omitempty"`
	Faults     []blockcheck.Fault `json:"faults"`
	Count      int                `json:"fault_count"`
	Series     uint64             `json:"series"`
	Samples    uint64             `json:"samples"`
	Bytes      int64              `json:"bytes"`
	ExtraFiles []string           `json:"other_files,omitempty"`
	// NoSeriesIndex is true if the block has no series index file. This is not a fault, because the
	// first query triggers a build of the file.
	NoSeriesIndex bool `json:"no_series_index,omitempty"`
}

// checkBlock checks one block, prints the result and updates the totals. Faults in the block are
// not returned as errors.
func (c *checker) checkBlock(ctx context.Context, j job) error {
	entry, isListed := j.inv.Manifest.Find(j.id)
	r := &report{Tenant: j.tenant, Block: j.id, Listed: isListed, NotChecked: !j.read, Faults: []blockcheck.Fault{}}
	if r.NotChecked {
		r.Bytes = j.inv.Blocks[j.id].Bytes
		c.unchecked++
		return c.write(r)
	}

	add := func(f blockcheck.Fault) {
		if r.Count++; len(r.Faults) < c.o.Show {
			r.Faults = append(r.Faults, f)
		}
	}
	sum, problem := &blockcheck.Summary{}, "no objects found in the bucket"
	if j.inv.Blocks[j.id] != nil {
		var err error
		o := blockcheck.Options{Shallow: c.o.Shallow, Read: c.progress.Add}
		sum, err = blockcheck.Check(ctx, blockcheck.InBucket(c, j.tenant, j.id), j.id, o, add)
		if err != nil && !errors.Is(err, bucket.ErrNotFound) {
			return err
		}
		if problem = ""; err != nil {
			problem = "an object was deleted while it was being read"
		}
	}

	if problem != "" {
		if isListed { // The block may have been removed from the manifest during the check.
			m, err := c.Manifests.Refresh(ctx, j.tenant)
			if err != nil {
				return err
			}
			if _, still := m.Find(j.id); !still {
				return nil
			}
		}
		add(blockcheck.Fault{File: "block", Offset: -1, Text: problem})
	}

	if isListed && sum.Meta != nil {
		for _, f := range slices.Concat(blockcheck.CompareEntry(sum.Meta, sum.MetaBytes, *entry),
			blockcheck.CompareSeriesIndex(sum, *entry)) {
			add(f)
		}
	}
	_, hasSeriesIndex := sum.Files[block.SeriesIndexName]
	r.NoSeriesIndex = !hasSeriesIndex && j.inv.Blocks[j.id] != nil
	r.Series, r.Samples, r.Bytes, r.ExtraFiles = sum.Series, sum.Samples(), sum.Bytes, sum.ExtraFiles
	slices.Sort(r.ExtraFiles)

	c.blocks++
	c.bytes += r.Bytes
	if !c.o.Shallow {
		c.progress.Set(c.bytes) // Correct the progress, because some bytes were read twice.
	}
	c.faults += r.Count
	if r.Count > 0 {
		c.bad++
	}
	return c.write(r)
}

func (c *checker) write(r *report) error {
	c.progress.Clear()
	return c.Write(r, func(w cli.Text) {
		name, verdict := r.Tenant+"/"+r.Block.String(), "OK"
		for _, f := range r.Faults {
			w.Linef("%s/%s", name, f)
		}
		if more := r.Count - len(r.Faults); more > 0 {
			w.Linef("%s: %d more faults", name, more)
		}
		if r.Count > 0 {
			verdict = fmt.Sprintf("%d faults", r.Count)
		}
		if !r.Listed {
			verdict += ", not in the manifest"
		}
		if r.NoSeriesIndex {
			verdict += ", no series index yet"
		}
		switch {
		case r.NotChecked:
			w.Linef("%s: not in the manifest, not checked, %s", name, unitfmt.Bytes(r.Bytes))
		case c.o.Shallow:
			w.Linef("%s: %s, %s, contents not read", name, verdict, unitfmt.Bytes(r.Bytes))
		default:
			w.Linef("%s: %s, %d series, %d samples, %s", name, verdict, r.Series, r.Samples, unitfmt.Bytes(r.Bytes))
		}
	})
}

// uploadGracePeriod is how long an uploaded block may be absent from the tenant's manifest before
// Verify reports a problem. A block is normally listed within seconds of its upload, and failed
// attempts to list it are retried.
const uploadGracePeriod = time.Hour

// Verify implements "duramenctl verify TENANT", with the tenant ID in arg. It checks all blocks of
// the tenant for corruption. It also looks for samples that queries cannot see: samples that exist
// only in blocks that the manifest does not list, and that were not deleted on purpose. If Verify
// finds a problem, the error matches cli.ErrCheckFailed.
func (o *CheckOptions) Verify(ctx context.Context, env cli.Env, arg string, now time.Time) error {
	tenantID, err := target.ParseTenantArg([]string{arg})
	if err != nil {
		return err
	}
	return o.WithBucket(ctx, env, func(b *target.Bucket) error {
		checkErr := (&checker{Bucket: b, o: o}).run(ctx, tenantID, nil)
		if checkErr != nil && !errors.Is(checkErr, cli.ErrCheckFailed) {
			return checkErr
		}

		inv, err := blockcheck.TakeInventory(ctx, b, b.Manifests, tenantID)
		if inv == nil {
			return err
		}
		if err != nil {
			return checkErr // The manifest is corrupt, and checkErr already reports that.
		}
		return errors.Join(checkErr, reportUncovered(ctx, b, inv, now))
	})
}

// reportUncovered prints the blocks in the bucket that hold samples that queries cannot see.
// Queries only read the blocks that are listed in the tenant's manifest.
//
// A new block may simply not be listed yet. reportUncovered therefore returns cli.ErrCheckFailed
// only if a printed block is older than uploadGracePeriod.
func reportUncovered(ctx context.Context, b *target.Bucket, inv *blockcheck.Inventory, now time.Time) error {
	m := inv.Manifest
	uncovered, err := inv.Uncovered(ctx, b, m.Tenant)
	if err != nil {
		return err
	}

	sources, overdue := map[ulid.ULID]struct{}{}, 0
	for i := range m.Blocks {
		for _, source := range m.Blocks[i].Sources {
			sources[source] = struct{}{}
		}
	}
	for i := range uncovered {
		if now.Sub(uncovered[i].Newest) > uploadGracePeriod {
			overdue++
		}
	}

	duplicates := len(blockcheck.DuplicateSources(m))
	var problems []error
	if overdue > 0 {
		problems = append(problems,
			fmt.Errorf("%d blocks in the bucket have samples that queries cannot see, because these blocks are not "+
				"in the tenant's manifest (its list of queryable blocks)", overdue))
	}

	return b.Write(map[string]any{
		"tenant": m.Tenant, "version": m.Version, "sources": len(sources), "duplicate_sources": duplicates,
		"uncovered": append([]blockcheck.Uncovered{}, uncovered...),
	}, func(w cli.Text) {
		for i := range uncovered {
			u := &uncovered[i]
			reason := u.Fault
			switch {
			case reason != "":
			case u.Removed:
				reason = fmt.Sprintf("removed from the manifest, but %d of its source blocks are not in any "+
					"listed block", len(u.Sources))
			case now.Sub(u.Newest) <= uploadGracePeriod:
				reason = fmt.Sprintf("written %v ago, not yet added to the manifest",
					now.Sub(u.Newest).Round(time.Second))
			default:
				reason = fmt.Sprintf("not in the manifest, and %d of its source blocks are not in any listed block",
					len(u.Sources))
			}
			w.Linef("%s/%s: %s", m.Tenant, u.Block, reason)
		}
		w.Linef("manifest version %d covers %d source blocks, %d of them more than once; %d unlisted blocks have "+
			"samples that are not in any listed block", m.Version, len(sources), duplicates, len(uncovered))
	}, problems...)
}

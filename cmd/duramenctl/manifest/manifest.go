// Package manifest implements the "duramenctl manifest" commands. A manifest is the versioned list
// of a tenant's blocks in the bucket. The commands show a version, compare it with another version
// or with the bucket, and rebuild a manifest from the blocks. They report a corrupt version as an
// error and never silently use an older one.
//
// Command returns the command group, and PrintOverview prints a summary of all tenants. Package
// chunkstore/manifest describes the guarantees of a manifest.
package manifest

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/tenant"
)

// Command returns the "manifest" command group.
func Command() cli.Command {
	return cli.Command{
		Name: "manifest", Summary: "show, compare and rebuild the manifests in a bucket",
		Example: "duramenctl manifest show -bucket=./data/bucket team-a\nduramenctl manifest diff " +
			"-bucket=./data/bucket team-a 7 9",
		Commands: []cli.Command{showCommand(), diffCommand(), rebuildCommand()},
	}
}

// readVersion returns one version of a tenant's manifest, and the list of all versions in the bucket.
// The version number 0 selects the latest version. The error matches cli.ErrCheckFailed if the version
// is corrupt, or if the latest was requested and there is none.
func readVersion(
	ctx context.Context, b *target.Bucket, tenantID string, number uint64,
) (*manifest.Manifest, []manifest.Version, error) {
	versions, err := b.Manifests.Versions(ctx, tenantID)
	if err != nil {
		return nil, nil, err
	}

	wanted := number
	if number == 0 {
		if len(versions) == 0 {
			return nil, nil, cli.CheckFailed(fmt.Errorf("no block list found: tenant %s has no manifest in %s",
				tenantID, b.Name()))
		}
		wanted = versions[len(versions)-1].Number
	}

	m, err := b.Manifests.ReadVersion(ctx, tenantID, wanted)
	switch {
	case errors.Is(err, bucket.ErrNotFound):
		return nil, nil, fmt.Errorf("tenant %s has no block manifest with version %d in %s", tenantID, wanted, b.Name())
	case errkind.Of(err) != errkind.Corrupt:
		return m, versions, err
	case number == 0:
		older, _, olderErr := b.Manifests.NewestReadable(ctx, tenantID)
		if olderErr != nil {
			return nil, nil, errors.Join(err, olderErr)
		}
		if older.Version == 0 {
			err = fmt.Errorf("%w; no other version of the tenant's block manifest is readable", err)
		} else {
			err = fmt.Errorf("%w; the latest readable version is %d (view that version of the tenant's block "+
				"manifest instead)", err, older.Version)
		}
	}
	return nil, versions, cli.CheckFailed(err)
}

func showCommand() cli.Command {
	var s target.Flags
	var number uint64
	var grace time.Duration
	return cli.Command{
		Name: "show", Args: "[flags] [TENANT]", Summary: "show a tenant's manifest, or a summary of all tenants",
		Long: `With TENANT, prints the blocks, rollups, removed blocks and lost time ranges in the tenant's latest
manifest version. Use -version to show an older version that is still in the bucket.
Without TENANT, prints one summary line per tenant.

If the latest version is corrupt, prints the error and the number of the latest readable version.`,
		Example: `duramenctl manifest show -bucket=./data/bucket
duramenctl manifest show -config=duramen.yaml -version=7 -format=json team-a`,
		Flags: func(f *flag.FlagSet) {
			s.RegisterFlags(f)
			duration.RetentionVar(f, &grace, "retention-grace-period", tenant.DefaultValues().RetentionGracePeriod,
				"Time for which blocks are kept after they exceed the retention period. Set it to the tenant's\n"+
					"limits.retention_grace_period, so that the printed removal times are correct.")
			f.Uint64Var(&number, "version", 0,
				"Version of the tenant's manifest (block list) to show. 0 means the latest version.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			tenantID, more, err := target.ParseBlockArgs(args)
			switch {
			case err != nil:
				return err
			case len(more) > 0:
				return cli.Usagef("expected at most one tenant ID as argument")
			case tenantID != "":
				return s.WithBucket(ctx, env,
					func(b *target.Bucket) error { return show(ctx, b, tenantID, number, grace) })
			case number != 0:
				return cli.Usagef("-version requires a tenant ID as argument")
			}
			return s.WithBucket(ctx, env, func(b *target.Bucket) error { return PrintOverview(ctx, b) })
		},
	}
}

// showOutput is the JSON output of "manifest show" for one tenant.
type showOutput struct {
	manifest.Version
	// Versions lists all manifest versions in the bucket in ascending order.
	Versions []uint64           `json:"versions"`
	Manifest *manifest.Manifest `json:"manifest"`
}

func show(ctx context.Context, b *target.Bucket, tenantID string, number uint64, grace time.Duration) error {
	if _, err := b.Tenants(ctx, tenantID); err != nil {
		return err
	}
	m, versions, err := readVersion(ctx, b, tenantID, number)
	if err != nil {
		return err
	}

	out := showOutput{Manifest: m, Version: manifest.Version{Number: m.Version}}
	for _, v := range versions {
		out.Versions = append(out.Versions, v.Number)
		if v.Number == m.Version {
			out.Version = v
		}
	}

	return b.Write(out, func(w cli.Text) {
		w.Linef("tenant %s, version %d, written %s, %s\nversions in the bucket: %s",
			m.Tenant, m.Version, target.FormatTime(out.Written.UnixMilli()), unitfmt.Bytes(out.Bytes),
			strings.Trim(fmt.Sprint(out.Versions), "[]"))
		w.Row("BLOCK", "FROM", "TO", "LEVEL", "SOURCES", "SERIES", "SAMPLES", "SIZE", "SERIES INDEX", "WRITER", "ADDED",
			"IN VERSION", "NOTES")
		for i := range m.Blocks {
			b := &m.Blocks[i]
			w.Row(b.ULID, target.FormatTime(b.MinTime), target.FormatTime(b.MaxTime), b.Level, b.SourceCount(),
				b.Series, b.Samples, unitfmt.Bytes(b.SizeBytes), unitfmt.Bytes(b.SeriesIndexBytes), writerName(b),
				target.FormatTime(b.AddedAt), b.AddedVersion, blockNotes(b, out.Written, grace))
		}
		for i := range m.Rollups {
			r, shard := &m.Rollups[i], ""
			if r.Shard != "" {
				shard = ", shard " + r.Shard
			}
			w.Linef("rollup: %s%s, week from %s, interval %v, %d blocks, %d series, %s", r.ULID, shard,
				target.FormatTime(r.MinTime), duration.Text(time.Duration(r.Interval)*time.Millisecond),
				len(r.Blocks), r.Series, unitfmt.Bytes(r.Bytes()))
		}
		for _, r := range m.Removed {
			w.Linef("removed: %s at %s", r.ULID, target.FormatTime(r.RemovedAt))
		}
		writeLost(w, m.Lost)
	})
}

// writerName returns the name of the instance or tool that wrote b, or a placeholder if Duramen did
// not write the block.
func writerName(b *manifest.Block) string { return cmp.Or(b.Writer, "another program") }

func writeLost(w cli.Text, lost []manifest.LostRange) {
	for _, l := range lost {
		w.Linef("lost: samples from %s to %s: %s", target.FormatTime(l.MinTime), target.FormatTime(l.MaxTime), l.Reason)
	}
}

// blockNotes returns the NOTES column for block b in the output of the "manifest show" command. The
// column lists uncommon properties, such as external labels or the time at which an expired block
// will be removed.
func blockNotes(b *manifest.Block, written time.Time, grace time.Duration) string {
	var parts []string
	if b.ExpiredFor > 0 {
		// written is the time at which the manifest was written, and grace is the tenant's
		// retention grace period.
		removeAt := written.UnixMilli() + max(0, grace.Milliseconds()-b.ExpiredFor)
		parts = append(parts, "past retention, kept until "+target.FormatTime(removeAt))
	}
	if e := b.SeriesExpiry; e.Pending() {
		eraseAt := written.UnixMilli() + max(0, grace.Milliseconds()-e.ExpiredFor)
		parts = append(parts, "expired series kept until "+target.FormatTime(eraseAt))
	}
	if b.OutOfOrder {
		parts = append(parts, "out of order")
	}
	if len(b.Labels) > 0 {
		parts = append(parts, labels.FromMap(b.Labels).String())
	}
	if b.Shard != "" {
		parts = append(parts, "shard "+b.Shard)
	}
	if b.NoCompact != "" {
		parts = append(parts, "excluded from compaction: "+b.NoCompact)
	}
	return strings.Join(parts, "; ")
}

// tenantSummary is one row of the tenant overview.
type tenantSummary struct {
	target.Summary

	Removed int    `json:"removed"`
	Lost    int    `json:"lost"`
	Error   string `json:"error,omitempty"`
}

// PrintOverview prints a summary line for each tenant in the bucket. If a tenant's manifest is
// missing or corrupt, PrintOverview still prints all tenants and then returns an error that matches
// cli.ErrCheckFailed.
func PrintOverview(ctx context.Context, b *target.Bucket) error {
	ids, err := b.Tenants(ctx, "")
	if err != nil {
		return err
	}
	if len(ids) == 0 {
		return target.NoBucketError(b.Name())
	}

	rows, problems := []tenantSummary{}, []error(nil)
	for _, id := range ids {
		row := tenantSummary{Summary: target.Summary{Tenant: id}}
		m, versions, err := readVersion(ctx, b, id, 0)
		switch {
		case errors.Is(err, cli.ErrCheckFailed):
			if len(versions) > 0 {
				row.Version = versions[len(versions)-1].Number
			}
			row.Error = err.Error()
			problems = append(problems, err)
		case err != nil:
			return err
		default:
			row.Summary, row.Removed, row.Lost = target.Summarize(m), len(m.Removed), len(m.Lost)
		}
		rows = append(rows, row)
	}

	return b.Write(map[string][]tenantSummary{"tenants": rows}, func(w cli.Text) {
		w.Row("TENANT", "VERSION", "BLOCKS", "SAMPLES", "SIZE", "FROM", "TO", "REMOVED", "LOST RANGES", "STATE")
		for _, r := range rows {
			switch {
			case r.Error == "":
				w.Row(r.Tenant, r.Version, r.Blocks, r.Samples, unitfmt.Bytes(r.SizeBytes),
					target.FormatMinute(r.MinTime), target.FormatMinute(r.MaxTime), r.Removed, r.Lost, "readable")
			case r.Version == 0:
				w.Row(r.Tenant, "–", "–", "–", "–", "–", "–", "–", "–", "no manifest")
			default:
				w.Row(r.Tenant, r.Version, "?", "?", "?", "?", "?", "?", "?", "unreadable")
			}
		}
	}, problems...)
}

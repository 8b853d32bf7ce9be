package tenants

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/ingester"
)

// Command returns the "tenants" command.
func Command() cli.Command {
	var bucket target.Flags
	var server cli.Server
	return cli.Command{
		Name: "tenants", Args: "[flags]", Summary: "list the tenants of one ingester or in a bucket",
		Long: `Lists the tenants on the server, with their active series, ingestion rate and the number of
blocks that are not yet uploaded. With -bucket or -config, lists the tenants in the bucket
instead, like "duramenctl manifest show". For a whole cluster, use "duramenctl tenant list".`,
		Example: `duramenctl tenants
duramenctl tenants -bucket=./data/bucket -format=json`,
		Flags: func(f *flag.FlagSet) {
			server.RegisterDefaultURL(f)
			bucket.RegisterFlags(f)
		},
		NoArgs: true,
		Run: func(ctx context.Context, env cli.Env, _ []string) error {
			if bucket.HasBucket() {
				return bucket.WithBucket(ctx, env,
					func(b *target.Bucket) error { return manifest.PrintOverview(ctx, b) })
			}
			return listServerTenants(ctx, env, server, bucket.Output)
		},
	}
}

// listServerTenants prints the tenant statistics that the server's ingester reports.
func listServerTenants(ctx context.Context, env cli.Env, server cli.Server, out target.Output) error {
	var list struct {
		Tenants []ingester.TenantStats `json:"tenants"`
	}
	if err := server.RequestJSON(ctx, "/ingester/tenants", nil, &list); err != nil {
		return err
	}
	if list.Tenants == nil {
		return errors.New("response does not contain a tenant list; check -url")
	}

	var problems []error
	for _, t := range list.Tenants {
		if t.Corrupt {
			problems = append(problems, fmt.Errorf(
				"tenant %s: corrupt WAL data or a corrupt block was quarantined; see the server log", t.Tenant))
		}
	}

	now := time.Now()
	return out.Write(env, list, func(w cli.Text) {
		w.Row("TENANT", "STATE", "SERIES", "SAMPLES/S", "LAST WRITE", "LAST FLUSH", "OLDEST IN MEMORY",
			"LOCAL BLOCKS", "NOT UPLOADED")
		for _, t := range list.Tenants {
			state := t.State
			if t.Corrupt {
				state += ", corrupt"
			}
			w.Row(t.Tenant, state, t.Series, fmt.Sprintf("%.1f", t.SamplesPerSecond), formatAge(t.LastAppend, now),
				formatAge(t.LastFlush, now), formatAge(t.OldestInMemory, now), t.LocalBlocks, t.UnshippedBlocks)
		}
	}, problems...)
}

// formatAge formats the time from t to now, such as "1m40s ago". It returns a dash if t is zero.
func formatAge(t, now time.Time) string {
	if t.IsZero() {
		return "–"
	}
	return max(0, now.Sub(t)).Truncate(time.Second).String() + " ago"
}

// Package compaction implements the duramenctl commands that show a tenant's compaction plan and
// status. PlanCommand and StatusCommand return the commands. They compute their output from the
// manifest in the bucket, so they need no running server and change nothing. The planning rules are
// in package compactor/plan.
package compaction

import (
	"context"
	"flag"
	"fmt"
	"net/url"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/settings/bytesize"
	"github.com/duramendb/duramen/internal/settings/duration"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/tenant"
)

// settings holds the flags that the "duramenctl compaction" subcommands share. The flags supply the
// values that a real compactor would get from its configuration and the hash ring.
type settings struct {
	target.Flags

	at, shipped string
	rules       string
	limits      plan.Limits
}

func (s *settings) registerFlags(f *flag.FlagSet) {
	s.RegisterFlags(f)
	f.StringVar(&s.at, "at", "now",
		"Time for which to compute the compaction plan, such as +3h. The plan assumes that no new blocks arrive.")
	f.StringVar(&s.shipped, "shipped-up-to", "",
		"Time up to which all ingesters have uploaded their blocks, as shown on the /ring page.\nIf unset, each "+
			"block is assumed to be uploaded two hours after its end time.")
	duration.Var(f, &s.limits.OutOfOrderTimeWindow, "out-of-order-time-window", 3*time.Hour,
		"Maximum age of a sample that ingesters accept, relative to the tenant's newest sample.")
	duration.RetentionVar(f, &s.limits.Retention, "retention", 0, "Retention period of the tenant. 0 means forever.")
	f.StringVar(&s.rules, "retention-by-selector", "", "The tenant's limits.retention_by_selector, as a YAML list.")
	duration.RetentionVar(f, &s.limits.RetentionGracePeriod, "retention-grace-period",
		tenant.DefaultValues().RetentionGracePeriod,
		"Time for which blocks are kept after they exceed the retention period. Set it to the\ntenant's "+
			"limits.retention_grace_period.")
	duration.Var(f, &s.limits.RollupInterval, "rollup-interval", tenant.DefaultValues().RollupInterval,
		"Rollup interval of the tenant (limits.rollup_interval). 0 means no rollups.")
	duration.Var(f, &s.limits.PackAfter, "pack-blocks-after", 0,
		"Age at which the tenant's blocks are packed (limits.pack_blocks_after). 0 means never.")
	f.BoolVar(&s.limits.Unpack, "unpack-blocks", false, "Plan the unpacking of packed blocks (limits.unpack_blocks).")
	f.IntVar(&s.limits.Replicas, "replicas", 1, "Replication factor, used to estimate block sizes.")
	bytesize.Var(f, &s.limits.MaxIndexBytes, "max-index-bytes", plan.DefaultMaxIndexBytes,
		"Maximum index size of a compacted block.")
	f.IntVar(&s.limits.ShardSeries, "shard-series", plan.DefaultShardSeries,
		"Number of series per block above which a day is split (compactor.shard_series). 0 means no splits.")
}

// withPlan reads the manifest of the tenant named in args and computes its compaction plan. It
// passes the results to the callback.
func (s *settings) withPlan(
	ctx context.Context, env cli.Env, args []string,
	do func(b *target.Bucket, m *manifest.Manifest, p *plan.Plan) error,
) error {
	tenantID, err := target.ParseTenantArg(args)
	if err != nil {
		return err
	}

	now := time.Now()
	at, err := cli.ParseTime(s.at, now)
	if err != nil {
		return cli.Usagef("-at: %w", err)
	}

	if s.limits.RetentionRules, err = tenant.RetentionList(s.rules).Parse(s.limits.Retention); err != nil {
		return cli.Usagef("-retention-by-selector: %w", err)
	}
	if rules := s.limits.RetentionRules; rules != nil {
		s.limits.Retention = rules.Longest()
	}

	s.limits.ShippedUpTo, s.limits.RewriteDelay = plan.ShippedUnknown, plan.DefaultRewriteDelay
	if s.shipped != "" {
		shipped, err := cli.ParseTime(s.shipped, now)
		if err != nil {
			return cli.Usagef("-shipped-up-to: %w", err)
		}
		s.limits.ShippedUpTo = shipped.UnixMilli()
	}

	return s.WithBucket(ctx, env, func(b *target.Bucket) error {
		m, err := b.Manifests.Refresh(ctx, tenantID)
		switch {
		case errkind.Of(err) == errkind.Corrupt:
			return cli.CheckFailed(err)
		case err != nil:
			return err
		case m.Version == 0:
			return fmt.Errorf("tenant %s has no manifest in %s (the manifest lists the tenant's blocks)",
				tenantID, b.Name())
		}
		return do(b, m, plan.Make(m, at, s.limits))
	})
}

// PlanCommand returns the command that prints a tenant's pending compaction jobs and the blocks
// that compaction skips.
func PlanCommand() cli.Command {
	var s settings
	var server cli.Server
	return cli.Command{
		Name:    "plan",
		Args:    "[flags] TENANT",
		Summary: "show the pending compaction jobs and skipped blocks of a tenant",
		Long: `The plan is computed from the latest manifest in the bucket, the time and the flags. The flags
supply the values that a running compactor gets from its configuration and the ring. The command
changes nothing and contacts no server. Skipped blocks that need operator action are marked with
"!".

With -url, the command queries a running compactor instead. The output then also shows running jobs,
failed jobs and their retry times. All other flags except -format are ignored.`,
		Example: `duramenctl plan -bucket=./data/bucket -at=+3h -retention=1y team-a
duramenctl plan -url=http://localhost:9009 team-a`,
		Flags: func(f *flag.FlagSet) {
			s.registerFlags(f)
			server.RegisterURL(f, "",
				"URL of a running compactor to query instead of a bucket, such as "+cli.DefaultURL+".")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			if server.URL != "" {
				return s.planOfServer(ctx, env, server, args)
			}
			return s.withPlan(ctx, env, args, func(b *target.Bucket, _ *manifest.Manifest, p *plan.Plan) error {
				return b.Write(p, func(w cli.Text) { writePlan(w, p) })
			})
		},
	}
}

func writePlan(w cli.Text, p *plan.Plan) {
	var b strings.Builder
	p.Text(&b)
	fmt.Fprint(w, b.String())
}

// planOfServer queries a running compactor and prints its jobs for the tenant.
func (s *settings) planOfServer(ctx context.Context, env cli.Env, server cli.Server, args []string) error {
	tenantID, err := target.ParseTenantArg(args)
	if err == nil && s.HasBucket() {
		err = cli.Usagef("-url cannot be combined with -bucket or -config")
	}
	if err != nil {
		return err
	}

	var page compactor.Status
	if err := server.RequestJSON(ctx, "/compactor?tenant="+url.QueryEscape(tenantID), nil, &page); err != nil {
		return err
	}
	if len(page.Tenants) == 0 {
		return fmt.Errorf("the compactor at %s does not own tenant %s: another compactor owns it, or the tenant "+
			"has no blocks", server.URL, tenantID)
	}
	return s.Write(env, &page.Tenants[0], func(w cli.Text) { writeTenant(w, &page.Tenants[0]) })
}

// writeTenant prints the tenant status reported by a compactor in human-readable form.
func writeTenant(w cli.Text, t *compactor.TenantStatus) {
	w.Linef("tenant %s, manifest version %d: %d blocks, last scanned at %s",
		t.Tenant, t.Version, t.Blocks, target.FormatMinute(t.LastScan))
	if t.UncompactedRanges == 0 {
		w.Linef("no ranges are due for compaction")
	} else {
		age := time.Duration(t.OldestUncompactedRangeAge * float64(time.Second))
		w.Linef("ranges due for compaction: %d, the oldest for %v", t.UncompactedRanges, age.Round(time.Minute))
	}
	if t.Rollups > 0 {
		w.Linef("rollups: %d, %s", t.Rollups, unitfmt.Bytes(t.RollupBytes))
	}
	if t.Deleting {
		w.Linef("the tenant is being deleted")
	}
	if t.PendingDeletions > 0 {
		w.Linef("deletions not yet applied to all blocks: %d", t.PendingDeletions)
	}
	if t.LastError != "" {
		w.Linef("last error: %s", t.LastError)
	}

	var details strings.Builder
	t.Packing.Text(&details)
	plan.WriteSkips(&details, t.Skips)
	fmt.Fprint(w, details.String())
	if t.JobsTotal == 0 {
		w.Linef("\nno jobs")
		return
	}
	w.Linef("\njobs, in execution order, %d of %d:", len(t.Jobs), t.JobsTotal)
	for i := range t.Jobs {
		j := &t.Jobs[i]
		w.Linef("  %s, %s to %s, %d blocks, %s: %s", j.Kind, target.FormatMinute(j.MinTime),
			target.FormatMinute(j.MaxTime), j.Inputs, unitfmt.Bytes(j.Bytes), j.Reason)
		if i := slices.IndexFunc(t.Running, func(r compactor.RunningJob) bool { return r.ID == j.ID }); i >= 0 {
			r := &t.Running[i]
			w.Linef("    running since %s, %s: %s of %s read, %s written", target.FormatMinute(r.StartedAt),
				r.Progress.Phase, unitfmt.Bytes(r.Progress.BytesRead), unitfmt.Bytes(r.Progress.BytesTotal),
				unitfmt.Bytes(r.Progress.BytesWritten))
		}
		if j.Failures > 0 {
			w.Linef("    failed %d times, retry at %s: %s", j.Failures, target.FormatMinute(j.RetryAt), j.LastError)
		}
	}
}

// StatusCommand returns the command that prints the compaction lag, deletions and data loss of a
// tenant.
func StatusCommand() cli.Command {
	var s settings
	var maxAge time.Duration
	return cli.Command{
		Name: "status", Args: "[flags] TENANT", Summary: "show the compaction lag, deletions and data loss of a tenant",
		Long: `Shows the state of a tenant in the bucket: compaction lag and its causes, time ranges that await
compaction, deletion requests that are not yet applied to all blocks, quarantined corrupt blocks, lost
samples, packed blocks, and whether the tenant is marked for deletion. Use the flags to supply the
settings of your running compactor. Exit code 3 means that the tenant's block list is corrupt,
compaction has been overdue for longer than -max-age, or blocks need operator action.`,
		Example: `duramenctl status -bucket=./data/bucket -max-age=6h -format=json team-a`,
		Flags: func(f *flag.FlagSet) {
			s.registerFlags(f)
			duration.Var(f, &maxAge, "max-age", 12*time.Hour,
				"Maximum compaction lag. The command reports a problem if blocks have been waiting\nfor compaction "+
					"for longer than this.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			return s.withPlan(ctx, env, args, func(b *target.Bucket, m *manifest.Manifest, p *plan.Plan) error {
				st, err := newStatus(ctx, b, m, p)
				if err != nil {
					return err
				}
				return b.Write(st, st.write, st.problems(maxAge)...)
			})
		},
	}
}

// status is the output of the status command for one tenant.
type status struct {
	target.Summary

	// Plan holds the compaction lag, ranges, jobs and skips.
	Plan      *plan.Plan `json:"plan"`
	Deletions []deletion `json:"deletions"`
	// Kept lists quarantined blocks, which were removed from the manifest but whose objects are
	// kept for inspection.
	Kept    []manifest.RemovedBlock `json:"kept"`
	Reports []string                `json:"quarantine_reports"`
	Lost    []manifest.LostRange    `json:"lost"`
	// Unreviewed lists the blocks whose lossy repair no operator has undone or accepted.
	Unreviewed []ulid.ULID `json:"unreviewed_lossy_repairs,omitempty"`
	// TenantDeletion is set if the tenant is marked for deletion or has been deleted.
	TenantDeletion *manifest.TenantDeletion `json:"tenant_deletion,omitempty"`
}

// deletion is a request to delete series, together with the blocks to which the request has not
// been applied yet.
type deletion struct {
	manifest.Deletion

	Pending []ulid.ULID `json:"pending"`
}

func newStatus(ctx context.Context, bkt bucket.Bucket, m *manifest.Manifest, made *plan.Plan) (*status, error) {
	st := &status{
		Summary:        target.Summarize(m),
		Plan:           made,
		TenantDeletion: m.TenantDeletion,
		Deletions:      []deletion{},
		Kept:           []manifest.RemovedBlock{},
		Reports:        []string{},
		Lost:           append([]manifest.LostRange{}, m.Lost...),
		Unreviewed:     repair.Unreviewed(m),
	}
	for _, d := range m.Deletions {
		st.Deletions = append(st.Deletions, deletion{d, append([]ulid.ULID{}, m.PendingBlocks(d.ID)...)})
	}
	for _, r := range m.Removed {
		if r.KeepUntil > 0 {
			st.Kept = append(st.Kept, r)
		}
	}

	err := bkt.List(ctx, m.Tenant+"/duramen/quarantine/", true, func(o bucket.Object) error {
		st.Reports = append(st.Reports, o.Key)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list the block repair reports of tenant %s: %w", m.Tenant, err)
	}
	return st, nil
}

// problems returns one error for each condition that needs operator action.
func (st *status) problems(maxAge time.Duration) (wrong []error) {
	if age := st.Plan.Age(); age > maxAge {
		wrong = append(wrong, fmt.Errorf("compaction of tenant %s is overdue by %v",
			st.Tenant, age.Round(time.Minute)))
	}
	for i := range st.Plan.Skips {
		if s := &st.Plan.Skips[i]; s.Blocking {
			wrong = append(wrong, fmt.Errorf("compaction skips %d blocks of tenant %s: %s",
				len(s.Blocks), st.Tenant, s.Reason))
		}
	}
	for _, id := range st.Unreviewed {
		wrong = append(wrong, fmt.Errorf("the repair of block %s lost samples: run duramenctl quarantine restore, "+
			"or duramenctl quarantine accept", id))
	}
	return wrong
}

// write prints the status in human-readable form.
func (st *status) write(w cli.Text) {
	if d := st.TenantDeletion; d != nil && d.FinishedAt != 0 {
		w.Linef("the tenant was deleted: %d blocks, %s, completed at %s",
			d.Blocks, unitfmt.Bytes(d.Bytes), target.FormatMinute(d.FinishedAt))
	} else if d != nil {
		w.Linef("the tenant was marked for deletion at %s; the deletion can be canceled without data loss until %s",
			target.FormatMinute(d.RequestedAt), target.FormatMinute(d.GraceUntil))
	}

	writePlan(w, st.Plan)
	reach := ""
	if st.Blocks > 0 {
		reach = fmt.Sprintf(", from %s to %s", target.FormatMinute(st.MinTime), target.FormatMinute(st.MaxTime))
	}
	//nolint:gosec // a count
	w.Linef("\ntotal: %s in %d blocks, %s samples%s",
		unitfmt.Bytes(st.SizeBytes), st.Blocks, unitfmt.Count(int64(st.Samples)), reach)

	done := 0
	for _, d := range st.Deletions {
		if len(d.Pending) == 0 {
			done++
			continue
		}
		w.Linef("deletion %d of %s from %s to %s: hidden since %s, %d blocks still to be rewritten",
			d.ID, strings.Join(d.Selectors, ", "), target.FormatMinute(d.MinTime), target.FormatMinute(d.MaxTime),
			target.FormatMinute(d.CreatedAt), len(d.Pending))
	}
	if done > 0 {
		w.Linef("deletions applied to all blocks: %d", done)
	}

	for _, k := range st.Kept {
		w.Linef("quarantined corrupt block: %s, kept until %s", k.ULID, target.FormatMinute(k.KeepUntil))
	}
	for _, key := range st.Reports {
		w.Linef("repair report of block %s: %s", strings.TrimSuffix(path.Base(key), ".json"), key)
	}
	for _, l := range st.Lost {
		w.Linef("lost: samples from %s to %s: %s",
			target.FormatMinute(l.MinTime), target.FormatMinute(l.MaxTime), l.Reason)
	}
}

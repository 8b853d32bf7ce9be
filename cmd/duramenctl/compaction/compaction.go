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

	"github.com/duramendb/duramen/chunkstore/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/target"
	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/internal/bytesize"
	"github.com/duramendb/duramen/internal/duration"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/tenant"
)

// settings holds the flags shared by both commands. They supply the values that a running compactor
// gets from its configuration and the ring.
type settings struct {
	target.Flags

	at, shipped string
	limits      plan.Limits
}

func (s *settings) registerFlags(f *flag.FlagSet) {
	s.RegisterFlags(f)
	f.StringVar(&s.at, "at", "now", "Plan for this time, such as +3h: what will there be to do if no block comes?")
	f.StringVar(&s.shipped, "shipped-up-to", "", "Up to when all ingesters have shipped, as the ring page says. Without it a range counts as complete\n"+
		"two hours after its end.")
	duration.Var(f, &s.limits.OutOfOrderWindow, "out-of-order-window", 3*time.Hour, "The server's out-of-order window.")
	duration.Var(f, &s.limits.Retention, "retention", 0, "The tenant's retention; 0 is for ever.")
	duration.Var(f, &s.limits.ExpiryGrace, "expiry-grace", tenant.DefaultValues().ExpiryGrace, "The tenant's limits.expiry_grace.")
	f.IntVar(&s.limits.Replicas, "replicas", 1, "How many ingesters hold each series, for the prediction of sizes.")
	bytesize.Var(f, &s.limits.MaxIndexBytes, "max-index-bytes", plan.DefaultMaxIndexBytes, "The largest index that the compactor builds.")
}

// withPlan reads the manifest of the tenant in args, computes its plan, and calls do with the
// results.
func (s *settings) withPlan(
	ctx context.Context, env cli.Env, args []string, do func(b *target.Bucket, m *manifest.Manifest, p *plan.Plan) error,
) error {
	tenantID, err := target.OneTenant(args)
	if err != nil {
		return err
	}

	now := time.Now()
	at, err := cli.Instant(s.at, now)
	if err != nil {
		return cli.Usagef("-at: %w", err)
	}

	s.limits.ShippedUpTo, s.limits.RewriteDelay = plan.ShippedUnknown, plan.DefaultRewriteDelay
	if s.shipped != "" {
		shipped, err := cli.Instant(s.shipped, now)
		if err != nil {
			return cli.Usagef("-shipped-up-to: %w", err)
		}
		s.limits.ShippedUpTo = shipped.UnixMilli()
	}

	return s.With(env, func(b *target.Bucket) error {
		m, err := b.Manifests.Refresh(ctx, tenantID)
		switch {
		case errkind.Of(err) == errkind.Corrupt:
			return cli.Wrong(err)
		case err != nil:
			return err
		case m.Version == 0:
			return fmt.Errorf("tenant %s has no manifest in %s", tenantID, b.Name())
		}
		return do(b, m, plan.Make(m, at, s.limits))
	})
}

// PlanCommand returns the command that prints the plan for a tenant.
func PlanCommand() cli.Command {
	var s settings
	var server cli.Server
	return cli.Command{
		Name: "plan", Args: "[flags] TENANT", Summary: "show what the compactor has to do for a tenant, and what it leaves alone and why",
		Long: `The plan follows from the newest manifest in the bucket, the time and the flags, which stand for what a running compactor
knows from its settings and from the ring. Nothing is changed, and nothing is asked of a server. What is left alone is marked
with "!" where somebody has to look.

With -url the running compactor is asked instead. It knows as well which jobs run, and which failed and when they are tried
again; the other flags but -format do nothing then.`,
		Example: `duramenctl plan -bucket=./data/bucket -at=+3h -retention=1y team-a
duramenctl plan -url=http://localhost:9009 team-a`,
		Flags: func(f *flag.FlagSet) {
			s.registerFlags(f)
			server.RegisterURL(f, "", "Ask the compactor that runs here, such as "+cli.DefaultURL+", instead of a bucket.")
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
	tenantID, err := target.OneTenant(args)
	if err == nil && s.Given() {
		err = cli.Usagef("-url asks a server: leave out -bucket and -config")
	}
	if err != nil {
		return err
	}

	var page compactor.Status
	if err := server.AskJSON(ctx, "/compactor?tenant="+url.QueryEscape(tenantID), nil, &page); err != nil {
		return err
	}
	if len(page.Tenants) == 0 {
		return fmt.Errorf("the compactor at %s does not look after tenant %s: another one does, or the tenant has no blocks",
			server.URL, tenantID)
	}
	return s.Write(env, &page.Tenants[0], func(w cli.Text) { writeTenant(w, &page.Tenants[0]) })
}

// writeTenant prints the tenant status reported by a compactor in human-readable form.
func writeTenant(w cli.Text, t *compactor.TenantStatus) {
	w.Linef("tenant %s, version %d of its manifest: %d blocks, looked at %s", t.Tenant, t.Version, t.Blocks, target.Minute(t.LastScan))
	if t.UncompactedRanges == 0 {
		w.Linef("nothing waits")
	} else {
		age := time.Duration(t.OldestUncompactedRangeAge * float64(time.Second))
		w.Linef("%d waiting, the oldest for %v", t.UncompactedRanges, age.Round(time.Minute))
	}
	if t.Deleting {
		w.Linef("the tenant is being deleted")
	}
	if t.PendingDeletions > 0 {
		w.Linef("deletions that are not worked into all blocks yet: %d", t.PendingDeletions)
	}
	if t.LastError != "" {
		w.Linef("last error: %s", t.LastError)
	}

	var skips strings.Builder
	plan.WriteSkips(&skips, t.Skips)
	fmt.Fprint(w, skips.String())
	if t.JobsTotal == 0 {
		w.Linef("\nno jobs")
		return
	}
	w.Linef("\njobs, in their order, %d of %d:", len(t.Jobs), t.JobsTotal)
	for i := range t.Jobs {
		j := &t.Jobs[i]
		w.Linef("  %s, %s to %s, %d blocks, %s: %s", j.Kind, target.Minute(j.MinTime), target.Minute(j.MaxTime), j.Inputs,
			unitfmt.Bytes(j.Bytes), j.Reason)
		if i := slices.IndexFunc(t.Running, func(r compactor.RunningJob) bool { return r.ID == j.ID }); i >= 0 {
			r := &t.Running[i]
			w.Linef("    runs since %s, %s: %s of %s read, %s written", target.Minute(r.Began), r.Progress.Phase,
				unitfmt.Bytes(r.Progress.BytesRead), unitfmt.Bytes(r.Progress.BytesTotal), unitfmt.Bytes(r.Progress.BytesWritten))
		}
		if j.Failures > 0 {
			w.Linef("    failed %d times, retry at %s: %s", j.Failures, target.Minute(j.RetryAt), j.LastError)
		}
	}
}

// StatusCommand returns the command that prints the compaction lag, deletions and data loss of a
// tenant.
func StatusCommand() cli.Command {
	var s settings
	var maxAge time.Duration
	return cli.Command{
		Name: "status", Args: "[flags] TENANT", Summary: "show how far the blocks of a tenant are: lag, ranges, deletions, losses",
		Long: `What the bucket knows of a tenant: how long compaction has been waiting and for what, ranges and days that are not done,
deletions with the blocks that they still have to be worked into, damaged blocks that were set aside, samples that were lost, and
whether the tenant is to be deleted. Flags stand for what a running compactor knows from its settings and from the ring. Exit code
3 means that the manifest is damaged, a range has been waiting for longer than -max-age, or somebody has to look at blocks.`,
		Example: `duramenctl status -bucket=./data/bucket -max-age=6h -format=json team-a`,
		Flags: func(f *flag.FlagSet) {
			s.registerFlags(f)
			duration.Var(f, &maxAge, "max-age", 12*time.Hour, "For how long a range may have been waiting.")
		},
		Run: func(ctx context.Context, env cli.Env, args []string) error {
			return s.withPlan(ctx, env, args, func(b *target.Bucket, m *manifest.Manifest, p *plan.Plan) error {
				st, err := newStatus(ctx, b, m, p)
				if err != nil {
					return err
				}
				return b.Write(st, st.write, st.wrong(maxAge)...)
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
	// TenantDeletion is set if the tenant is marked for deletion or has been deleted.
	TenantDeletion *manifest.TenantDeletion `json:"tenant_deletion,omitempty"`
}

// deletion is a series deletion together with the blocks to which it has not been applied yet.
type deletion struct {
	manifest.Deletion

	Pending []ulid.ULID `json:"pending"`
}

func newStatus(ctx context.Context, bkt bucket.Bucket, m *manifest.Manifest, made *plan.Plan) (*status, error) {
	st := &status{
		Summary: target.Summarise(m), Plan: made, TenantDeletion: m.TenantDeletion,
		Deletions: []deletion{}, Kept: []manifest.RemovedBlock{}, Reports: []string{}, Lost: append([]manifest.LostRange{}, m.Lost...),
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
		return nil, fmt.Errorf("list reports of tenant %s: %w", m.Tenant, err)
	}
	return st, nil
}

// problems returns one error for each condition that needs operator action.
func (st *status) wrong(maxAge time.Duration) (wrong []error) {
	if age := st.Plan.Age(); age > maxAge {
		wrong = append(wrong, fmt.Errorf("a range of tenant %s has been waiting for %v", st.Tenant, age.Round(time.Minute)))
	}
	for i := range st.Plan.Skips {
		if s := &st.Plan.Skips[i]; s.Blocking {
			wrong = append(wrong, fmt.Errorf("%d blocks of tenant %s are left alone: %s", len(s.Blocks), st.Tenant, s.Reason))
		}
	}
	return wrong
}

// write prints the status in human-readable form.
func (st *status) write(w cli.Text) {
	if d := st.TenantDeletion; d != nil && d.FinishedAt != 0 {
		w.Linef("the tenant was deleted: %d blocks, %s, nothing was left at %s", d.Blocks, unitfmt.Bytes(d.Bytes), target.Minute(d.FinishedAt))
	} else if d != nil {
		w.Linef("the tenant is to be deleted, as was requested at %s; that can be taken back without a loss until %s",
			target.Minute(d.RequestedAt), target.Minute(d.GraceUntil))
	}

	writePlan(w, st.Plan)
	reach := ""
	if st.Blocks > 0 {
		reach = fmt.Sprintf(", from %s to %s", target.Minute(st.MinTime), target.Minute(st.MaxTime))
	}
	w.Linef("\nin all %s in %d blocks, %s samples%s", unitfmt.Bytes(st.SizeBytes), st.Blocks, unitfmt.Count(int64(st.Samples)), reach) //nolint:gosec // a count

	done := 0
	for _, d := range st.Deletions {
		if len(d.Pending) == 0 {
			done++
			continue
		}
		w.Linef("deletion %d of %s from %s to %s: hidden since %s, %d blocks still to be written without it", d.ID,
			strings.Join(d.Selectors, ", "), target.Minute(d.MinTime), target.Minute(d.MaxTime), target.Minute(d.CreatedAt), len(d.Pending))
	}
	if done > 0 {
		w.Linef("deletions that are worked in everywhere: %d", done)
	}

	for _, k := range st.Kept {
		w.Linef("damaged and set aside: block %s, kept until %s", k.ULID, target.Minute(k.KeepUntil))
	}
	for _, key := range st.Reports {
		w.Linef("report of a damaged block: %s, in %s", strings.TrimSuffix(path.Base(key), ".json"), key)
	}
	for _, l := range st.Lost {
		w.Linef("lost: samples from %s to %s: %s", target.Minute(l.MinTime), target.Minute(l.MaxTime), l.Reason)
	}
}

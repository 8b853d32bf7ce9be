package compactor

import (
	"context"
	"slices"
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
)

// buildRollup runs a rollup job and lists the verified rollup in the manifest.
func (c *Compactor) buildRollup(ctx context.Context, a *jobRun, job *plan.Job, interval time.Duration) error {
	tenantID := a.tenant.id
	id, err := newBlockID(c.now())
	if err != nil {
		return err
	}
	r := manifest.Rollup{
		ULID: id, MinTime: job.MinTime, MaxTime: job.MaxTime, Interval: interval.Milliseconds(), Shard: job.Shard,
		Packed: job.Format == manifest.FormatPacked,
	}
	for i := range job.Inputs {
		job.Inputs[i].Sources = nil // A rollup does not need them, and they could exceed the size of a request.
	}
	result, err := c.execute(ctx, a, task{Tenant: tenantID, Job: merge.Job{Inputs: job.Inputs}, Rollup: &r})
	if err != nil {
		return err
	}
	r = result.Rollup
	err = c.updateManifest(ctx, tenantID, func() error { return c.manifests.AddRollup(ctx, tenantID, r) })
	if err != nil {
		return err
	}

	c.log.Info("rollup built", "tenant", tenantID, "rollup", id, "min_time", time.UnixMilli(r.MinTime).UTC(),
		"reason", job.Reason, "inputs", len(r.Blocks), "series", r.Series, "samples", r.Samples, "bytes", r.Bytes(),
		"shard", r.Shard, "duration", c.now().Sub(a.began))
	return nil
}

// dropDisabledRollups removes all rollups of a tenant that has disabled them. It returns the latest known
// manifest, even on error.
func (c *Compactor) dropDisabledRollups(ctx context.Context, m *manifest.Manifest) (*manifest.Manifest, error) {
	if len(m.Rollups) == 0 || m.Deleting() || c.limits.RollupInterval(m.Tenant) != 0 {
		return m, nil
	}
	for i := range m.Rollups {
		if err := c.manifests.DropRollup(ctx, m.Tenant, m.Rollups[i].ULID); err != nil {
			return c.known(m), err
		}
	}
	c.log.Info("rollups dropped because limits.rollup_interval is 0", "tenant", m.Tenant, "rollups", len(m.Rollups))
	return c.known(m), nil
}

// stopObsoleteRollups cancels the running rollup jobs whose inputs another job is ready to replace. The
// replacement would drop the rollup, and may be waiting for the same worker. The caller must hold
// Compactor.mu.
func (t *tenantState) stopObsoleteRollups(now time.Time) {
	for _, a := range t.running {
		replaces := func(j plan.Job) bool {
			return j.Kind != plan.KindRollup && shareBlock(&j, &a.job) &&
				t.failures.wait(failureKey{job: j.ID}, now) == 0
		}
		if a.job.Kind == plan.KindRollup && a.stop != nil && slices.ContainsFunc(t.jobs, replaces) {
			a.stop(errStale)
		}
	}
}

// failingRollups returns the number of weeks whose last rollup job failed. The caller must hold
// Compactor.mu.
func (t *tenantState) failingRollups() (n int) {
	failed := func(id string) bool {
		f := t.failures[failureKey{job: id}]
		return f != nil && f.count > 0
	}
	for _, ids := range t.sum.rollupJobs {
		if slices.ContainsFunc(ids, failed) {
			n++
		}
	}
	return n
}

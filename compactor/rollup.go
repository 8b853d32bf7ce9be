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
func (r *runner) buildRollup(ctx context.Context, a *jobRun, job *plan.Job, interval time.Duration) error {
	tenantID := a.tenant.id
	id, err := newBlockID(r.now())
	if err != nil {
		return err
	}
	built := manifest.Rollup{
		ULID: id, MinTime: job.MinTime, MaxTime: job.MaxTime, Interval: interval.Milliseconds(), Shard: job.Shard,
		Packed: job.Format == manifest.FormatPacked,
	}
	for i := range job.Inputs {
		job.Inputs[i].Sources = nil // A rollup does not need them, and they could exceed the size of a request.
	}
	result, err := r.execute(ctx, a, task{Tenant: tenantID, Job: merge.Job{Inputs: job.Inputs}, Rollup: &built})
	if err != nil {
		return err
	}
	built = result.Rollup
	err = r.updateManifest(ctx, tenantID, func() error { return r.manifests.AddRollup(ctx, tenantID, built) })
	if err != nil {
		return err
	}

	r.log.Info("rollup built", "tenant", tenantID, "rollup", id, "min_time", time.UnixMilli(built.MinTime).UTC(),
		"reason", job.Reason, "inputs", len(built.Blocks), "series", built.Series, "samples", built.Samples,
		"bytes", built.Bytes(), "shard", built.Shard, "duration", r.now().Sub(a.began))
	return nil
}

// dropDisabledRollups removes all rollups of a tenant that has disabled them. It returns the latest known
// manifest, even on error.
func (s *scanner) dropDisabledRollups(ctx context.Context, m *manifest.Manifest) (*manifest.Manifest, error) {
	if len(m.Rollups) == 0 || m.Deleting() || s.limits.For(m.Tenant).RollupInterval != 0 {
		return m, nil
	}
	for i := range m.Rollups {
		if err := s.manifests.DropRollup(ctx, m.Tenant, m.Rollups[i].ULID); err != nil {
			return s.known(m), err
		}
	}
	s.log.Info("rollups dropped because limits.rollup_interval is 0", "tenant", m.Tenant, "rollups", len(m.Rollups))
	return s.known(m), nil
}

// stopObsoleteRollups cancels the running rollup jobs whose inputs another job is ready to replace. The
// replacement would drop the rollup, and may be waiting for the same worker. The caller must hold
// tenantTable.mu.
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
// tenantTable.mu.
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

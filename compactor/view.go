package compactor

import (
	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/compactor/plan"
)

// View holds the compactor's in-memory state for one tenant. This covers the limits for planning
// compactions, the blocks with missing objects, and the failed and running jobs. Another process
// can reproduce the compactor's plan by passing View.Limits to plan.Make.
type View struct {
	Limits plan.Limits `json:"limits"`
	// Incomplete maps each block with missing objects to a description of the missing objects. It
	// is nil until the bucket has been compared with the manifest.
	Incomplete map[ulid.ULID]string `json:"damaged"`
	// Failures holds the failure state of jobs, by job ID.
	Failures map[string]JobFailure `json:"failures"`
	Running  []RunningJob          `json:"running"`
}

// View returns a snapshot of a tenant's compaction status, including its running and failed jobs.
// It returns nil if this compactor does not track the tenant.
func (c *Compactor) View(tenantID string) *View {
	c.tenants.mu.Lock()
	t := c.tenants.byID[tenantID]
	c.tenants.mu.Unlock()
	if t == nil {
		return nil
	}
	v := &View{Limits: c.scanner.planLimits(t), Failures: map[string]JobFailure{}}
	if c.opts.Problems != nil {
		v.Incomplete = c.opts.Problems.IncompleteBlocks(tenantID)
	}
	c.tenants.mu.Lock()
	defer c.tenants.mu.Unlock()
	v.Running = t.status(c.now()).Running
	for key, f := range t.failures {
		if key.job != "" {
			v.Failures[key.job] = f.toJobFailure()
		}
	}
	return v
}

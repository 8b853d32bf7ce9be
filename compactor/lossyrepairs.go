package compactor

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/repair"
	"github.com/duramendb/duramen/internal/health"
)

// allowLoss enforces Config.MaxLossyRepairs for the repair of a block. The manifests record the earlier repairs,
// so a restart does not reset the count. The argument running is the number of other lossy repairs in progress.
func (r *repairer) allowLoss(ctx context.Context, tenantID string, id ulid.ULID, running int) error {
	m, err := r.manifests.Refresh(ctx, tenantID)
	if err != nil {
		return err
	}
	// An interrupted attempt may already have recorded the loss of this block.
	count := running + len(slices.DeleteFunc(repair.Unreviewed(m), func(other ulid.ULID) bool { return other == id }))
	r.tenants.mu.Lock()
	for _, t := range r.tenants.byID {
		if t.id != tenantID {
			count += t.sum.lossyRepairs
		}
	}
	r.tenants.mu.Unlock()

	if count >= r.cfg.MaxLossyRepairs {
		return fmt.Errorf("%w: %d lossy repairs await a review, and compactor.max_lossy_repairs is %d",
			repair.ErrNeedsOperator, count, r.cfg.MaxLossyRepairs)
	}
	return nil
}

// withheldRepairs returns the number of blocks whose repair needs an operator. The caller must hold tenantTable.mu.
func (t *tenantState) withheldRepairs() (n int) {
	for key := range t.failures {
		if key.action == withholdRepair {
			n++
		}
	}
	return n
}

// forgetWithheldRepairs removes the records of blocks that m no longer lists. The caller must hold tenantTable.mu.
func (t *tenantState) forgetWithheldRepairs(m *manifest.Manifest) {
	for key := range t.failures {
		if key.action != withholdRepair {
			continue
		}
		if _, listed := m.Find(key.block); !listed {
			delete(t.failures, key)
		}
	}
}

// CheckRepairs is a health check. It warns while a lossy repair awaits a review or a repair is withheld.
func (c *Compactor) CheckRepairs() error {
	var tenants []string
	var lossy, withheld int
	c.tenants.mu.Lock()
	for _, t := range c.tenants.byID {
		if n := t.withheldRepairs(); n+t.sum.lossyRepairs > 0 {
			tenants = append(tenants, t.id)
			lossy += t.sum.lossyRepairs
			withheld += n
		}
	}
	c.tenants.mu.Unlock()

	if len(tenants) == 0 {
		return nil
	}
	slices.Sort(tenants)
	return health.AsWarning(fmt.Errorf("%d block repairs lost samples (see duramenctl status), and %d were withheld "+
		"(see /compactor); tenants: %s", lossy, withheld, strings.Join(tenants[:min(len(tenants), maxNamed)], ", ")))
}

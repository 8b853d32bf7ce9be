package compactor

import (
	"time"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/plan"
)

// suddenExpiryMargin is how late the grace period of a block may start without a report. It allows for
// downtime of the compactor.
const suddenExpiryMargin = 24 * time.Hour

// countSuddenExpiries returns the number of blocks that were far past their retention when their current grace
// period started. Normally, that period starts as soon as a block expires. A late start means that the retention
// was shortened, or that the block was uploaded too late.
//
// The result follows from the manifest, so it does not matter how the setting changed, or whether the process
// was running at that time.
func countSuddenExpiries(m *manifest.Manifest, limits plan.Limits, now time.Time) (n int) {
	grace := limits.RetentionGracePeriod.Milliseconds()
	margin := suddenExpiryMargin.Milliseconds() + grace/expirySteps
	// Each restart loses some of the observed time, so that time counts twice.
	startedLate := func(expectedStart, observed int64) bool {
		return 0 < observed && observed < grace && now.UnixMilli()-expectedStart > 2*observed+margin
	}

	for i := range m.Blocks {
		b := &m.Blocks[i]
		sudden := limits.Retention > 0 && startedLate(b.MaxTime+limits.Retention.Milliseconds(), b.ExpiredFor)
		// The grace period of a stage can wait for that of the previous stage.
		stage := plan.NextStage(b, limits.RetentionRules, now.UnixMilli())
		if stage != nil && b.SeriesExpiry.Pending() {
			sudden = sudden || startedLate(b.MaxTime+stage.AgeMillis+grace, b.SeriesExpiry.ExpiredFor)
		}
		if sudden {
			n++
		}
	}
	return n
}

// reportSuddenExpiries updates the tenant's result of countSuddenExpiries, and logs an increase.
func (c *Compactor) reportSuddenExpiries(t *tenantState, m *manifest.Manifest, limits plan.Limits) {
	n := countSuddenExpiries(m, limits, c.now())
	c.mu.Lock()
	before := t.suddenExpiries
	t.suddenExpiries = n
	c.mu.Unlock()

	if n > before {
		c.log.Warn("old samples expired suddenly; if this is a mistake, correct the retention within the grace period",
			"tenant", t.id, "blocks", n, "retention", limits.Retention, "grace_period", limits.RetentionGracePeriod)
	}
}

package plan

import (
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/tenant"
)

// NextStage returns the stage whose grace period applies to b at the time now, or nil. A pending stage
// stays in effect while the rules confirm it, even if b has reached a later stage. Otherwise, periods that
// are closer together than the grace period would keep postponing the erasure.
func NextStage(b *manifest.Block, rules *tenant.RetentionRules, now int64) *tenant.RetentionStage {
	reached := rules.StageAt(b.MaxTime-1, now)
	if reached == nil || !b.SeriesExpiry.Pending() {
		return reached
	}
	for _, stage := range rules.Stages() {
		if stage.ID == b.SeriesExpiry.Stage && stage.AgeMillis <= reached.AgeMillis {
			return stage
		}
	}
	return reached
}

// dueStage returns the series that retention by selector must now erase from b, or nil. The current rules
// and the current time must confirm the stage for which compactors have observed the grace period.
func (p *planner) dueStage(b *manifest.Block) *tenant.RetentionStage {
	stage, mark := NextStage(b, p.limits.RetentionRules, p.now), b.SeriesExpiry
	if stage == nil || mark.Stage != stage.ID || mark.Erased {
		return nil
	}
	if mark.ExpiredFor < max(1, p.limits.RetentionGracePeriod.Milliseconds()) {
		return nil
	}
	return stage
}

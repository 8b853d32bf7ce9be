package compactor

import (
	"cmp"
	"time"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/tenant"
)

// suddenExpiryMargin is how late the grace period of a block may start without a report. It allows for
// downtime of the compactor.
const suddenExpiryMargin = 24 * time.Hour

// suddenExpiryReportTime is how long a block is reported even if it is dropped at once, so that an alert can fire.
const suddenExpiryReportTime = time.Hour

// findSuddenExpiries returns the blocks that were far past their retention when their current grace period
// started. Normally, that period starts as soon as a block expires. A late start means that the retention was
// changed, or that the block was uploaded too late. The values are the times of the first findings. All times
// are in milliseconds since the Unix epoch.
//
// The manifest is the evidence, so it does not matter how the setting changed, or whether the process was running
// at that time. That evidence weakens with time, so a known block stays in the result for its whole grace period.
func findSuddenExpiries(
	m *manifest.Manifest, limits plan.Limits, now int64, known map[ulid.ULID]int64,
) map[ulid.ULID]int64 {
	grace := limits.RetentionGracePeriod.Milliseconds()
	margin := suddenExpiryMargin.Milliseconds() + grace/expirySteps
	found := map[ulid.ULID]int64{}
	check := func(b *manifest.Block, expectedAge, observed int64) {
		// Each restart loses some of the observed time, so that time counts twice.
		late := now-b.MaxTime-expectedAge > 2*observed+margin
		inGrace := observed == 1 || 0 < observed && observed < grace // A new mark is 1, also without a grace period.
		if inGrace && (late || known[b.ULID] != 0) {
			found[b.ULID] = cmp.Or(known[b.ULID], now)
		}
	}

	for _, r := range m.Removed {
		if since, ok := known[r.ULID]; ok && now-since < suddenExpiryReportTime.Milliseconds() {
			found[r.ULID] = since
		}
	}
	for i := range m.Blocks {
		b := &m.Blocks[i]
		if limits.Retention > 0 {
			check(b, limits.Retention.Milliseconds(), b.ExpiredFor)
		}
		if stage := plan.NextStage(b, limits.RetentionRules, now); stage != nil && b.SeriesExpiry.Pending() {
			check(b, graceStartAge(limits.RetentionRules, stage, grace), b.SeriesExpiry.ExpiredFor)
		}
	}
	return found
}

// graceStartAge returns the age of a block at which the grace period of a stage starts at the latest, in
// milliseconds. That period waits for the grace period of the previous stage.
func graceStartAge(rules *tenant.RetentionRules, stage *tenant.RetentionStage, grace int64) int64 {
	var previousEnd int64
	for _, earlier := range rules.Stages() {
		if earlier.AgeMillis < stage.AgeMillis {
			previousEnd = max(previousEnd, earlier.AgeMillis) + grace
		}
	}
	return min(max(stage.AgeMillis, previousEnd), stage.AgeMillis+grace)
}

// reportSuddenExpiries updates the tenant's result of findSuddenExpiries, and logs an increase. The caller must
// hold t.scanLock.
func (e *expirer) reportSuddenExpiries(t *tenantState, m *manifest.Manifest) {
	limits := plan.Limits{
		Retention: e.limits.For(t.id).RetentionPeriod, RetentionRules: e.limits.For(t.id).RetentionRules,
		RetentionGracePeriod: e.limits.For(t.id).RetentionGracePeriod,
	}
	found := findSuddenExpiries(m, limits, e.now().UnixMilli(), t.suddenExpiries)
	if len(found) > len(t.suddenExpiries) {
		e.log.Warn("old samples expired suddenly; if this is a mistake, correct the retention within the grace period",
			"tenant", t.id, "blocks", len(found), "retention", limits.Retention,
			"grace_period", limits.RetentionGracePeriod)
	}

	e.tenants.mu.Lock()
	defer e.tenants.mu.Unlock()
	t.suddenExpiries = found
}

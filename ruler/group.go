package ruler

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/rulefmt"

	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/ruler/rulestore"
)

// group runs one rule group. The loader holds its rules, and the scheduler decides what happens next.
// The group supplies both with the time and the state of ingestion, and its workers perform the actions.
type group struct {
	*deps

	tenant string
	set    *rulestore.Set // rule set that contains the newest definition; guarded by Ruler.mu

	mu        sync.Mutex
	loader    loader
	scheduler scheduler

	timer   *time.Timer // starts a worker
	cancel  context.CancelFunc
	workers int

	// These fields limit repeated log messages and notifications.
	crashLogged                    bool
	skipsLoggedAt, skipsLoggedUpTo time.Time
	resentAt                       time.Time
}

// newGroup creates the state of a rule group that was just assigned to this ruler. The caller serves all
// tenants, so the group's first worker loads the rules.
func newGroup(d *deps, tenantID string, def definition, from takeover) *group {
	g, now := &group{deps: d, tenant: tenantID}, d.now()
	g.loader = newLoader(d, tenantID, def, &g.mu)
	g.scheduler = newScheduler(g.loader.timetable(), from, now, g.horizon(now))
	return g
}

// change schedules an update of the rule group to a new definition. The update takes effect after
// all evaluations that were due before def.ChangedAt have finished. change returns false if the
// group has already stopped.
func (g *group) change(def definition) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.scheduler.stopped() {
		return false
	}

	// A reload is not canceled. It would start again, and the deletion would never take effect.
	if def.deleted && g.scheduler.phase == phaseLoading {
		g.loader.cancelLoad()
	}
	if g.loader.enqueue(def) {
		g.timer.Reset(0)
	}
	if g.loader.pendingDefinition() == pendingDeletion {
		g.cancelTasks((*task).hasRule)
	}
	return true
}

// deletedDefinition returns the definition that replaces this rule group when the group is deleted.
// It has no rules, so switching to it marks all of the group's series as stale.
func (g *group) deletedDefinition() definition {
	g.mu.Lock()
	defer g.mu.Unlock()
	def := g.loader.definition
	// The switch takes effect one millisecond from now, so that the stale markers are newer than
	// the last samples.
	return definition{deleted: true, Group: &rulestore.Group{
		Namespace: def.Namespace, ChangedAt: g.now().UnixMilli() + 1,
		RuleGroup: rulefmt.RuleGroup{
			Name: def.Name, Interval: def.Interval, QueryOffset: def.QueryOffset,
		},
	}}
}

// situation collects the input of the scheduler's next step. The caller must hold g.mu.
func (g *group) situation() situation {
	g.loader.retryDenied()
	now := g.now()
	in := situation{
		now: now, horizon: g.horizon(now), pending: g.loader.pending(),
		ingestion: func(i int, evalTime time.Time) (readiness, hold) { return g.ingestion(i, evalTime, now) },
	}
	if in.pending == pendingEdit {
		in.changeAt = g.loader.changes[0].changed()
	}
	return in
}

// ingestion implements situation.ingestion.
func (g *group) ingestion(i int, evalTime, now time.Time) (readiness, hold) {
	known := true
	h := g.checkOutages(evalTime, now, func() (keys []string) {
		keys, known = g.loader.inputGroups(i)
		return keys
	})
	switch {
	case !known:
		return awaitInputGroups, hold{}
	case h.reason != "":
		return awaitOutage, h
	case g.scheduler.tasks[i].kind == recordingTask && g.waitsForClient(evalTime, now):
		return awaitClient, hold{}
	default:
		return ready, hold{}
	}
}

// checkOutages returns the reason why a rule must wait for samples that a write outage has delayed,
// in the tenants that it reads. It ignores the group's own tenant if that is not among the sources. Such
// a tenant often has no remote-write clients, so it would never catch up.
func (g *group) checkOutages(evalTime, now time.Time, inputGroups func() []string) (h hold) {
	queryTime := evalTime.Add(-g.loader.group.QueryOffset())
	if len(g.loader.sources) == 0 || slices.Contains(g.loader.sources, g.tenant) {
		h = g.outages.check(g.tenant, evalTime, queryTime, now, inputGroups)
	}
	for i := 0; h.reason == "" && i < len(g.loader.sources); i++ {
		// The ruler does not track dependencies on the rule groups of other tenants.
		h = g.outages.check(g.loader.sources[i], evalTime, queryTime, now, func() []string { return nil })
	}
	return h
}

// waitsForClient reports whether the group reads a tenant with a lagging client.
func (g *group) waitsForClient(evalTime, now time.Time) bool {
	queryTime := evalTime.Add(-g.loader.group.QueryOffset())
	lags := func(id string) bool { return g.outages.lags(id, evalTime, queryTime, now) }
	return len(g.loader.sources) == 0 && lags(g.tenant) || slices.ContainsFunc(g.loader.sources, lags)
}

// horizon returns the earliest outageTracker.horizon of the group's own tenant and its source tenants.
func (g *group) horizon(now time.Time) time.Time {
	horizon := g.outages.horizon(g.tenant, now)
	for _, id := range g.loader.sources {
		horizon = timecmp.Earlier(horizon, g.outages.horizon(id, now))
	}
	return horizon
}

package ruler

import (
	"cmp"
	"context"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/memaccount"
	"github.com/duramendb/duramen/internal/timecmp"
	"github.com/duramendb/duramen/ruler/rulememory"
	"github.com/duramendb/duramen/ruler/rulestore"
)

const (
	// maxNotifyDelay bounds how long the new owner of a rule group holds back notifications while
	// it catches up. An alert that fired in a replayed evaluation may have resolved since.
	maxNotifyDelay = time.Minute
	// maxMissedEntries is the maximum length of GroupState.Missed.
	maxMissedEntries = 10
	// reasonNotRun is the reason reported for missed or late evaluations if no evaluation has
	// failed.
	reasonNotRun = "the ruler was stopped or overloaded"
)

// group evaluates a rule group. Each rule works through the group's evaluation times in order, and
// retries an evaluation until it succeeds or is too old. Rules normally run one after another, but
// a failing or slow rule only delays the rules that read its results. See
// docs/decisions/0031-each-rule-has-its-own-progress.md.
type group struct {
	*deps

	tenant  string
	created time.Time      // when this process took over the group
	set     *rulestore.Set // rule set that contains the newest definition; guarded by Ruler.mu

	mu         sync.Mutex
	definition definition
	changes    []definition // pending definitions, each effective from its ChangedAt

	denied *denial // the newest definition that was tried, if it did not fit
	// superseded covers the pending definitions that the store has already replaced.
	superseded  memaccount.Charge
	tenantRules *tenantRules // nil if the group is deleted

	loadedRules
	reload                           bool // definition must be loaded again
	crashLogged                      bool
	hasInputGroups, needsInputGroups bool

	// preparing is true during a preparation, which then owns the charges for loadedRules and task.inputGroups.
	preparing           bool
	memory, inputMemory memaccount.Charge
	cancelLoad          context.CancelFunc // nil before the first load

	// Worker and scheduling state. See workers.go and plan.go.
	timer         *time.Timer
	cancel        context.CancelFunc
	workers       int
	busy          int  // number of tasks that are being evaluated
	throttling    bool // true if a busy task is throttled
	cursor        int  // index of the task that is considered next
	suppressUntil time.Time
	stopped       bool // the group was stopped, or was deleted and has marked its series stale
	exited        bool // the last worker has returned

	progress
}

// progress records how far the evaluation of a rule group has advanced, summarized over all of its
// rules.
type progress struct {
	done        time.Time     // all evaluations before this time are complete or skipped
	evaluated   time.Time     // last evaluation time that all rules have completed
	evaluatedAt time.Time     // when evaluated last advanced; initially the group's creation time
	avgDuration time.Duration // estimated duration of one evaluation of the whole group
	reason      string        // the last error that caused a retry
	hold        hold          // why a rule is waiting after an outage
	clientLags  bool          // true while a recording rule waits for a lagging client

	// Start time and duration of the current evaluation of the group, and of the last complete
	// evaluation.
	started, lastStarted time.Time
	took, lastTook       time.Duration

	missed      []Missed
	skippedUpTo time.Time // end of the last entry of missed
	unlogged    bool      // true if the last entry of missed has not been logged
	loggedAt    time.Time
	resentAt    time.Time
}

// newGroup creates the evaluation state for a rule group that was just assigned to this ruler. The
// "done" argument is the time up to which the group was already evaluated. Evaluation resumes from
// there, but never earlier than notBefore.
//
// Evaluations that are too old to catch up on are skipped. If the "alone" argument is true, no
// other ruler can have run them, so they are recorded as missed.
func newGroup(d *deps, tenantID string, def definition, done, notBefore time.Time, alone bool) *group {
	now := d.now()
	g := &group{
		deps:          d,
		tenant:        tenantID,
		created:       now,
		suppressUntil: now.Add(maxNotifyDelay),
		progress:      progress{evaluatedAt: now},
	}
	empty := d.opts.Accounts.NewCharge(tenantID, memaccount.Rules)
	g.superseded, g.memory, g.inputMemory = empty, empty, empty
	g.tenantRules, def.tenantRules = def.tenantRules, nil
	// The caller serves all tenants, so the group's first worker loads the rules.
	g.definition, g.changes, g.loadedRules = def, []definition{def}, g.blankRules(def)

	oldest := g.schedule.oldest(g.horizon(now), false)
	first, skipped := g.schedule.takeOver(done, timecmp.Later(def.changed(), notBefore), now, oldest)
	if skipped > 0 && alone {
		g.recordSkipped(first.Add(-time.Duration(skipped)*g.schedule.interval), first, reasonNotRun)
	}

	g.done = first
	for _, t := range g.tasks {
		t.done, t.outdatedAt = first, now
	}
	return g
}

// requireRestore makes each alerting rule recover its state from samples at its next evaluation.
func (g *group) requireRestore() {
	for _, t := range g.tasks {
		if alerting, ok := t.rule.(*rules.AlertingRule); ok {
			alerting.SetRestored(false)
		}
	}
}

// apply replaces the rule group's definition. Each new rule inherits the alerts and series of the
// old rule with the same name and labels. If an old rule has no such successor, its series get
// stale markers at the next evaluation. The caller must hold g.mu, and no rule evaluation may be
// running.
func (g *group) apply(def definition, l loadedRules) {
	oldRules, oldTasks, oldSchedule := g.rules, g.tasks, g.schedule
	wasOutline := g.unloaded != nil || g.blank
	g.definition, g.loadedRules = def, l
	g.hasInputGroups = false
	g.inputMemory.Release()
	if wasOutline { // An outline has no labels, so its rules cannot pass on their state.
		g.requireRestore()
	}
	g.rules.CopyState(oldRules)
	g.cursor, g.reload = 0, false

	start, unmatched := def.changed(), map[string][]*task{}
	for _, old := range oldTasks {
		start = timecmp.Later(start, old.done)
		unmatched[ruleIdentity(old.rule)] = append(unmatched[ruleIdentity(old.rule)], old)
	}
	for _, t := range g.tasks {
		t.done, t.outdatedAt = start, g.now()
		if id := ruleIdentity(t.rule); t.rule != nil && len(unmatched[id]) > 0 {
			t.inherit(unmatched[id][0], oldSchedule, def.changed())
			unmatched[id] = unmatched[id][1:]
		}
		// The interval may have changed. An edit must not make outdated alerts current again.
		if t.currentUntil.After(g.now()) {
			t.currentUntil = g.schedule.currentUntil(t.evaluated, g.created)
		}
	}

	var orphans []labels.Labels
	var orphanBytes int64
	for _, tasks := range unmatched {
		for _, old := range tasks {
			for _, lset := range old.results.series {
				orphans = append(orphans, lset.Copy())
				orphanBytes += seriesOverhead + rulememory.HeapBytes(lset.ByteSize())
			}
			old.results.release()
		}
	}
	if len(orphans) > 0 {
		if g.tasks[0].rule != nil {
			t := g.newTask(g.tenant, len(g.tasks))
			t.readsAll, t.done = true, start
			g.tasks = append(g.tasks, t)
		}
		state := &g.tasks[len(g.tasks)-1].results
		state.series, state.seriesBytes = orphans, orphanBytes
		state.kept.Force(orphanBytes)
	}
	g.summarize()
}

// ruleIdentity returns a key made of a rule's name and labels. Prometheus uses the same key to
// carry a rule's state over to a reloaded group (see rules.Group.CopyState).
func ruleIdentity(rule rules.Rule) string {
	if rule == nil {
		return ""
	}
	return rule.Name() + rule.Labels().String()
}

// inherit copies the evaluation state of a rule from "old", its version before the rule group was
// edited. The "changed" argument is the time of the edit. Evaluations that were overdue at that
// time are still run, unless the edit changed the rule's expression.
func (t *task) inherit(old *task, oldSchedule schedule, changed time.Time) {
	t.taskState = old.taskState
	t.results.peakAlerts = 0
	overdue := oldSchedule.first(old.done).Before(changed)
	if t.rule.Query() != old.rule.Query() {
		overdue = false
		t.retry, t.timeouts, t.throttled, t.avgDuration = backoff{}, 0, false, 0
	}
	if !overdue {
		t.done = timecmp.Later(t.done, changed)
	}

	alerting, ok := t.rule.(*rules.AlertingRule)
	if oldAlerting, wasAlerting := old.rule.(*rules.AlertingRule); ok && wasAlerting {
		alerting.SetRestored(oldAlerting.Restored())
		if err := oldAlerting.LastError(); !alerting.Restored() && errkind.Of(err).Retry() {
			// The API must keep showing why the alerts are unknown.
			alerting.SetHealth(rules.HealthBad)
			alerting.SetLastError(err)
		}
	}
}

// change schedules an update of the rule group to a new definition. The update takes effect after
// all evaluations that were due before def.ChangedAt have finished. change returns false if the
// group has already stopped.
func (g *group) change(def definition) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	newest := &g.definition
	if n := len(g.changes); n > 0 {
		newest = &g.changes[n-1]
	} else if g.denied != nil {
		newest = &g.denied.definition
	}
	g.tenantRules, def.tenantRules = def.tenantRules, nil
	g.hasInputGroups = false
	// A canceled reload would start again, and the deletion would never take effect.
	if def.deleted && g.cancelLoad != nil && !g.reload {
		g.cancelLoad()
	}
	sameKind := newest.deleted == def.deleted && newest.OmittedBytes == def.OmittedBytes

	switch {
	case g.stopped:
		return false
	case newest.deleted && def.deleted:
	case sameKind && reflect.DeepEqual(newest.Spec(), def.Spec()):
		*newest = def // Only another group of the tenant has changed.
	case len(g.changes) > 1 && g.superseded.Grow(newest.Bytes()) != nil:
		*newest = def // The group skips a version that it has no memory to keep.
	default:
		g.changes = append(g.changes, def)
		g.timer.Reset(0)
	}
	if g.deletionPending() {
		g.cancelEvaluations()
	}
	return true
}

// deletionPending reports whether any waiting change deletes the group. The caller must hold g.mu.
func (g *group) deletionPending() bool {
	return slices.ContainsFunc(g.changes, func(d definition) bool { return d.deleted })
}

// cancelEvaluations cancels the running rules, but not the writing of stale markers. The caller must hold g.mu.
func (g *group) cancelEvaluations() {
	for _, t := range g.tasks {
		if t.busy && t.rule != nil {
			t.cancel()
		}
	}
}

// deletedDefinition returns the definition that replaces this rule group when the group is deleted.
// It has no rules, so switching to it marks all of the group's series as stale.
func (g *group) deletedDefinition() definition {
	g.mu.Lock()
	defer g.mu.Unlock()
	// The switch takes effect one millisecond from now, so that the stale markers are newer than
	// the last samples.
	return definition{deleted: true, Group: &rulestore.Group{
		Namespace: g.definition.Namespace, ChangedAt: g.now().UnixMilli() + 1,
		RuleGroup: rulefmt.RuleGroup{
			Name: g.definition.Name, Interval: g.definition.Interval, QueryOffset: g.definition.QueryOffset,
		},
	}}
}

// summarize updates the time up to which the whole rule group has been evaluated, which is that of
// its slowest rule. The caller must hold g.mu.
func (g *group) summarize() {
	allBroken := !slices.ContainsFunc(g.tasks, func(t *task) bool { return !t.broken() })
	var evaluated time.Time
	first, failing := true, false
	g.avgDuration = 0
	for _, t := range g.tasks {
		g.avgDuration += min(t.avgDuration, handOffDelay)
		failing = failing || t.retry.failures > 0
		// Ignore rules that keep failing, unless all rules do. Their health already shows the
		// failure, and they must not make the whole group count as late.
		if t.broken() && !allBroken {
			continue
		}
		if first {
			g.done, evaluated, first = t.done, t.evaluated, false
		}
		g.done, evaluated = timecmp.Earlier(g.done, t.done), timecmp.Earlier(evaluated, t.evaluated)
	}
	if !failing {
		g.reason = ""
	}

	if g.started.IsZero() || evaluated.IsZero() || evaluated.Equal(g.evaluated) {
		return
	}
	g.evaluated, g.evaluatedAt, g.hold = evaluated, g.now(), hold{}
	g.metrics.evaluated.Inc()
	g.metrics.duration.Observe(g.took.Seconds())
	g.lastStarted, g.lastTook = g.started, g.took
	g.started, g.took = time.Time{}, 0
}

// isSlow reports whether the rule t or its group needs about a whole interval, or longer, for one evaluation.
func (g *group) isSlow(t *task) bool {
	return max(t.avgDuration, g.avgDuration) > g.schedule.interval*9/10
}

// recordSkipped records that at least one rule skipped the evaluations in [from, to). The caller
// must hold g.mu.
func (g *group) recordSkipped(from, to time.Time, reason string) {
	from = timecmp.Later(from, g.skippedUpTo)
	n := int(to.Sub(from) / g.schedule.interval)
	if n <= 0 {
		return
	}

	g.metrics.missed.Add(float64(n))
	entry := Missed{From: from, To: to.Add(-g.schedule.interval), Evaluations: n, Reason: cmp.Or(reason, reasonNotRun)}
	if last := len(g.missed) - 1; last >= 0 && g.skippedUpTo.Equal(from) {
		entry.From, entry.Evaluations = g.missed[last].From, g.missed[last].Evaluations+n
		g.missed[last] = entry
	} else {
		g.missed = append(g.missed[max(0, len(g.missed)-maxMissedEntries+1):], entry)
	}
	g.skippedUpTo, g.unlogged = to, true
}

// logSkipped logs the rule evaluations that the group has skipped since the last such message. It
// logs at most once per catchUpTime.
func (g *group) logSkipped(now time.Time) {
	g.mu.Lock()
	if !g.unlogged || now.Sub(g.loggedAt) < catchUpTime {
		g.mu.Unlock()
		return
	}
	g.unlogged, g.loggedAt = false, now

	m, def := g.missed[len(g.missed)-1], g.definition
	g.mu.Unlock()

	g.log.Warn("rule group evaluations skipped, the group's results have a gap", "tenant", g.tenant, "namespace",
		def.Namespace, "group", def.Name, "from", m.From, "to", m.To, "evaluations", m.Evaluations, "reason", m.Reason)
}

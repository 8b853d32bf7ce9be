package ruler

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
)

// loader holds the definitions of a rule group and the rules that are loaded from them, and charges
// their memory. It does not decide when to load.
//
// The caller must hold mu. loadNext, reload and findInputGroups release mu while they parse, because the
// tenant controls that cost. Only one of them may run at a time, and it owns memory and inputMemory.
type loader struct {
	*deps

	tenant string
	mu     sync.Locker

	definition definition
	changes    []definition // pending definitions, each effective from its ChangedAt
	denied     *denial      // the newest definition that was tried, if it did not fit
	// superseded covers the pending definitions that the store has already replaced.
	superseded  memaccount.Charge
	tenantRules *tenantRules // nil if the group is deleted

	loadedRules
	hasInputGroups      bool
	memory, inputMemory memaccount.Charge  // for loadedRules and loadedRule.inputGroups
	cancelLoad          context.CancelFunc // nil before the first load
}

// denial is a definition that does not fit into the tenant's memory account.
type denial struct {
	definition

	missingBytes int64
	err          error
	logged       bool
}

// newLoader returns a loader that has the schedule of def, but not yet its rules.
func newLoader(d *deps, tenantID string, def definition, mu sync.Locker) loader {
	empty := d.opts.Accounts.NewCharge(tenantID, memaccount.Rules)
	l := loader{deps: d, tenant: tenantID, mu: mu, superseded: empty, memory: empty, inputMemory: empty}
	l.tenantRules, def.tenantRules = def.tenantRules, nil
	l.definition, l.changes, l.loadedRules = def, []definition{def}, l.blankRules(def)
	return l
}

// release returns all memory of the group to the tenant's account.
func (l *loader) release() {
	for _, r := range l.rules {
		r.results.release()
	}
	l.superseded.Release()
	l.memory.Release()
	l.inputMemory.Release()
}

// enqueue records the newest definition. It returns true if that adds a pending change.
func (l *loader) enqueue(def definition) bool {
	newest := &l.definition
	if n := len(l.changes); n > 0 {
		newest = &l.changes[n-1]
	} else if l.denied != nil {
		newest = &l.denied.definition
	}
	l.tenantRules, def.tenantRules = def.tenantRules, nil
	l.hasInputGroups = false
	sameKind := newest.deleted == def.deleted && newest.OmittedBytes == def.OmittedBytes

	switch {
	case newest.deleted && def.deleted:
	case sameKind && reflect.DeepEqual(newest.Spec(), def.Spec()):
		*newest = def // Only another group of the tenant has changed.
	case len(l.changes) > 1 && l.superseded.Grow(newest.Bytes()) != nil:
		*newest = def // The group skips a version that it has no memory to keep.
	default:
		l.changes = append(l.changes, def)
		return true
	}
	return false
}

// retryDenied schedules a denied definition again if it fits now. The store retries an omitted definition.
func (l *loader) retryDenied() {
	if l.denied == nil || l.denied.OmittedBytes > 0 || len(l.changes) > 0 {
		return
	}
	if l.opts.Accounts.Available(l.tenant, memaccount.Rules) >= l.denied.missingBytes {
		l.changes = append(l.changes, l.denied.definition)
	}
}

// pending returns the most urgent reason to load rules.
func (l *loader) pending() pendingChange {
	switch {
	case l.blank && len(l.changes) > 0:
		return pendingFirst
	case !l.blank && !labels.Equal(l.externalLabels, l.limits.For(l.tenant).ExternalLabels),
		l.unloaded != nil && l.skipReason() == nil:
		return pendingReload
	default:
		return l.pendingDefinition()
	}
}

// pendingDefinition is like pending, but considers only the waiting definitions.
func (l *loader) pendingDefinition() pendingChange {
	switch {
	case slices.ContainsFunc(l.changes, func(d definition) bool { return d.deleted }):
		return pendingDeletion
	case len(l.changes) > 0:
		return pendingEdit
	default:
		return pendingNone
	}
}

// reload loads the current definition again. It returns false if ctx was canceled.
func (l *loader) reload(ctx context.Context) (groupVersion, bool) {
	l.memory.Force(min(l.memory.Bytes(), loadedBytes(l.definition)))
	loaded, ok := l.loadUnlocked(ctx, l.definition)
	if !ok {
		return groupVersion{}, false
	}
	return l.install(l.definition, loaded), true
}

// loadNext switches to the next definition. It returns false if the current rules continue, because the
// definition does not fit or the load was canceled.
func (l *loader) loadNext(ctx context.Context) (v groupVersion, switched bool) {
	def := l.changes[0]
	n, err := loadedBytes(def), def.OmittedError()
	if def.BuiltIn {
		n = 0
	}
	if def.deleted {
		l.memory.Force(n)
	} else if err == nil {
		err = l.memory.Resize(n)
	}

	l.denied = nil
	if err != nil {
		l.denied = &denial{definition: def, missingBytes: n - l.memory.Bytes(), err: fmt.Errorf(
			"this version of the rule group is not loaded: %w", err)}
		if l.definition.deleted { // The group was created again, so it must not exit.
			v, switched = l.install(def, l.blankRules(def)), true
		}
	} else if loaded, ok := l.loadUnlocked(ctx, def); ok {
		v, switched = l.install(l.changes[0], loaded), true // Its version may have changed meanwhile.
	}
	if l.changes = slices.Delete(l.changes, 0, 1); len(l.changes) <= 1 {
		l.superseded.Release()
	}
	return v, switched
}

func loadedBytes(def definition) int64 {
	if def.deleted {
		return def.Bytes() // The store no longer charges the group, which stays until its series are stale.
	}
	return def.LoadedBytes()
}

// loadUnlocked returns false if the group was stopped or deleted.
func (l *loader) loadUnlocked(ctx context.Context, def definition) (loadedRules, bool) {
	ctx, l.cancelLoad = context.WithCancel(ctx)
	defer l.cancelLoad()
	l.mu.Unlock()
	defer l.mu.Lock()
	loaded, err := l.load(ctx, def)
	return loaded, err == nil
}

// install replaces the group's rules. Each new rule inherits the alerts and series of the old rule with
// the same name and labels. If an old rule has no such successor, its series get stale markers. No rule
// evaluation may be running.
func (l *loader) install(def definition, loaded loadedRules) groupVersion {
	old := l.loadedRules
	l.definition, l.loadedRules, l.specs = def, loaded, nil
	l.hasInputGroups = false
	l.inputMemory.Release()
	if old.unloaded != nil || old.blank {
		// An outline has no labels, so its rules cannot pass on their state. It must come from samples.
		for _, rule := range l.group.AlertingRules() {
			rule.SetRestored(false)
		}
	}
	l.group.CopyState(old.group)

	v := groupVersion{timetable: l.timetable(), tasks: loaded.specs, predecessors: map[int]predecessor{}}
	unmatched := map[string][]int{}
	for i, r := range old.rules {
		id := ruleIdentity(r.rule)
		unmatched[id] = append(unmatched[id], i)
	}
	for i, r := range l.rules {
		if id := ruleIdentity(r.rule); r.rule != nil && len(unmatched[id]) > 0 {
			j := unmatched[id][0]
			unmatched[id] = unmatched[id][1:]
			r.inherit(old.rules[j])
			v.predecessors[i] = predecessor{j, r.rule.Query() == old.rules[j].rule.Query()}
		}
	}

	orphans := &l.rules[len(l.rules)-1].results
	for _, indexes := range unmatched {
		for _, j := range indexes {
			for _, lset := range old.rules[j].results.series {
				orphans.series = append(orphans.series, lset.Copy())
				orphans.seriesBytes += seriesOverhead + rulememory.HeapBytes(lset.ByteSize())
			}
			old.rules[j].results.release()
		}
	}
	orphans.kept.Force(orphans.seriesBytes)

	switch {
	case def.deleted:
		v.tasks = []taskSpec{{kind: deletionTask}}
		if v.markersDue = v.changed; len(orphans.series) > 0 {
			// A renamed group may continue the series within two intervals. The stale markers are then dropped.
			v.markersDue = v.changed.Add(2 * v.schedule.interval)
		}
	case len(orphans.series) > 0 || len(v.tasks) == 0:
		v.tasks = append(v.tasks, taskSpec{kind: markerTask, readsAll: true})
	}
	return v
}

func (l *loader) timetable() timetable {
	return timetable{schedule: scheduleOf(l.group), changed: l.definition.changed()}
}

// ruleIdentity returns a key made of a rule's name and labels. Prometheus uses the same key to
// carry a rule's state over to a reloaded group (see rules.Group.CopyState).
func ruleIdentity(rule rules.Rule) string {
	if rule == nil {
		return ""
	}
	return rule.Name() + rule.Labels().String()
}

// inherit takes over the results of "old", the version of the rule before its group was edited.
func (r *loadedRule) inherit(old *loadedRule) {
	r.results = old.results
	r.results.peakAlerts = 0

	alerting, ok := r.rule.(*rules.AlertingRule)
	if oldAlerting, wasAlerting := old.rule.(*rules.AlertingRule); ok && wasAlerting {
		alerting.SetRestored(oldAlerting.Restored())
		if err := oldAlerting.LastError(); !alerting.Restored() && errkind.Of(err).Retry() {
			// The API must keep showing why the alerts are unknown.
			alerting.SetHealth(rules.HealthBad)
			alerting.SetLastError(err)
		}
	}
}

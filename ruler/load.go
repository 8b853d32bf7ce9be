package ruler

import (
	"cmp"
	"context"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/parser/posrange"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/tenant/inputcost/templates"
)

// definition is one version of a rule group's configuration. It takes effect at the time in its
// ChangedAt field. A deleted group is represented by a definition without rules.
type definition struct {
	*rulestore.Group

	version uint64
	// tenantRules holds all rule groups of the tenant at the same version. A group keeps only the newest.
	tenantRules *tenantRules
	deleted     bool
}

// changed returns the time at which this version of the rule group takes effect.
func (d definition) changed() time.Time { return time.UnixMilli(d.ChangedAt) }

// newDefinition returns the tenant's i-th rule group, together with the version of the tenant's
// rules that it comes from.
func newDefinition(all *tenantRules, i int, now time.Time) definition {
	group := new(all.set.Groups[i]) // A pointer into the set would keep all its groups in memory.
	// A ChangedAt time in the future means that the clock of the instance that stored the group was
	// ahead. The definition then takes effect immediately.
	if time.UnixMilli(group.ChangedAt).After(now.Add(time.Minute)) {
		group.ChangedAt = 0
	}
	return definition{Group: group, version: all.set.Version, tenantRules: all}
}

// loadedRules is the part of a group that is derived from its definition.
type loadedRules struct {
	accounts *memaccount.Accounts // nil for the built-in alerts
	group    *rules.Group
	// rules has one entry per rule, and a last entry without a rule for the series of removed rules.
	rules []*loadedRule
	// specs has one entry per rule, until loader.install passes it on.
	specs          []taskSpec
	sources        []string // the sorted source tenants
	guard          *templates.Guard
	externalLabels labels.Labels
	fingerprint    uint64
	unloaded       error // the skipReason at the time of loading; if non-nil, group is only an outline
	blank          bool  // true if no definition has been loaded yet
}

// loadedRule holds one rule and the data of its evaluations. The group's mutex guards all fields, but
// results belongs to the evaluation while one is running.
type loadedRule struct {
	rule rules.Rule // nil for the entry that only gets stale markers
	// inputGroups are the keys of the other groups whose results the rule reads. They are only
	// computed after a write outage.
	inputGroups []string
	results     results

	cancel context.CancelFunc // cancels the running evaluation; nil if there is none
	// shown is the state that the API reports during an evaluation. An evaluation changes the
	// alerts and the health in several steps, and the states between these steps are inconsistent.
	shown *RuleState
}

// blankRules returns the schedule of def without its rules.
func (l *loader) blankRules(def definition) loadedRules {
	loaded := l.build(def, rulefmt.RuleGroup{Name: def.Name, Interval: def.Interval, QueryOffset: def.QueryOffset}, nil)
	loaded.blank = true
	return loaded
}

// load builds the group's recording and alerting rules from def. The new rules have no evaluation
// history. An invalid PromQL expression does not prevent loading; only the affected rule fails,
// when it is evaluated. load fails only if ctx is canceled. The caller must not hold l.mu.
func (l *loader) load(ctx context.Context, def definition) (loaded loadedRules, _ error) {
	if len(def.Rules) == 0 { // A deletion must not wait for the tenant's other groups.
		return l.build(def, def.RuleGroup, nil), nil
	}
	release, err := l.loadLimiter.Acquire(ctx, admission.Request{Tenant: l.tenant})
	if err != nil {
		return loaded, err
	}
	defer release()

	work := crashloop.Work{Tenant: l.tenant, Group: fingerprint(def.Group), Rule: crashloop.Loading}
	if skip := l.skipReasonOf(work.Group); skip != nil {
		loaded = l.build(def, outline(def.RuleGroup), nil)
		loaded.fingerprint, loaded.unloaded = work.Group, skip
		for _, rule := range loaded.group.Rules() {
			rule.SetHealth(rules.HealthBad)
			rule.SetLastError(skip)
		}
		return loaded, nil
	}

	endIsolation, err := l.crashes.Admit(ctx, &work)
	if err != nil {
		return loaded, err
	}
	defer endIsolation()
	l.track(work, func() bool {
		loaded = l.build(def, def.RuleGroup, l.analyze(ctx, &def.RuleGroup))
		return ctx.Err() == nil
	})
	loaded.fingerprint = work.Group
	return loaded, ctx.Err()
}

// build creates the rules for spec, which is a part of def. analyses is nil or has one entry per rule.
func (l *loader) build(def definition, spec rulefmt.RuleGroup, analyses []analysis) loadedRules {
	loaded := loadedRules{
		accounts: l.accountsOf(def), sources: def.Sources(), externalLabels: l.limits.For(l.tenant).ExternalLabels,
	}
	queryOffset := func() time.Duration { return l.limits.For(l.tenant).RuleQueryOffset }
	guard, group := templates.New(spec, templates.Options{
		ExternalURL: l.externalURL(), ExternalLabels: loaded.externalLabels, QueryOffset: queryOffset,
		MaxAlerts: func() int { return l.limits.For(l.tenant).MaxAlertsPerRule },
	})

	all := make([]rules.Rule, len(group.Rules))
	loaded.specs = make([]taskSpec, len(group.Rules))
	loaded.rules = make([]*loadedRule, len(group.Rules)+1)
	for i := range loaded.rules {
		loaded.rules[i] = &loadedRule{results: newResults(loaded.accounts, l.tenant)}
	}
	for i, rule := range group.Rules {
		t, expr := &loaded.specs[i], exprText(rule.Expr)
		if analyses != nil {
			t.inputs, t.readsAll, expr = analyses[i].inputs, analyses[i].readsAll, exprText(analyses[i].expr)
		}
		if rule.Alert == "" {
			t.kind = recordingTask
			all[i] = rules.NewRecordingRule(rule.Record, expr, rules.FromMaps(group.Labels, rule.Labels))
		} else {
			lset := labels.FromMap(rule.Labels) // The group's labels would bypass the guard.
			t.kind = alertingTask
			all[i] = rules.NewAlertingRule(rule.Alert, expr, time.Duration(rule.For), time.Duration(rule.KeepFiringFor),
				lset, labels.FromMap(rule.Annotations), loaded.externalLabels, l.externalURL().String(), true,
				l.libraryLog)
		}
		loaded.rules[i].rule = all[i]
	}

	loaded.guard = guard
	loaded.group = rules.NewGroup(rules.GroupOptions{
		Name: group.Name, File: File(l.tenant, def.Namespace),
		Interval: max(minInterval, cmp.Or(time.Duration(group.Interval), l.cfg.EvaluationInterval)),
		Limit:    group.Limit, QueryOffset: (*time.Duration)(group.QueryOffset),
		Rules: all,
		Opts: &rules.ManagerOptions{
			Logger: l.libraryLog, Metrics: l.libraryMetrics,
			DefaultRuleQueryOffset: queryOffset,
		},
	})
	return loaded
}

func (d *deps) accountsOf(def definition) *memaccount.Accounts {
	if def.BuiltIn {
		return nil
	}
	return d.opts.Accounts
}

// File returns the file name to pass to Prometheus' rules package for the rule groups of a
// namespace. Prometheus staggers evaluations by a hash of the file name and the group name. The
// file name therefore includes the tenant, so that identical groups of different tenants do not run
// at the same moment.
func File(tenantID, namespace string) string { return tenantID + "/" + namespace }

// scheduleOf returns the evaluation schedule that Prometheus' rules package computes for g.
func scheduleOf(g *rules.Group) schedule {
	return schedule{g.Interval(), time.Duration(g.EvalTimestamp(int64(g.Interval())).UnixNano()) % g.Interval()}
}

// exprText is a parser.Expr that holds only the source text of an expression. rules.Group needs
// nothing else, and the syntax trees of 100,000 rules would use hundreds of megabytes.
type exprText string

// String implements parser.Expr.
func (t exprText) String() string { return string(t) }

// Pretty implements parser.Expr. It returns the text unchanged.
func (t exprText) Pretty(int) string { return string(t) }

// PositionRange implements parser.Expr. It returns an empty range.
func (exprText) PositionRange() posrange.PositionRange { return posrange.PositionRange{} }

// Type implements parser.Expr. The result of a rule is always an instant vector.
func (exprText) Type() parser.ValueType { return parser.ValueTypeVector }

// PromQLExpr implements parser.Expr.
func (exprText) PromQLExpr() {}

// newLibraryMetrics returns the metrics that Prometheus' rules.Group requires. They are not
// registered, because they would add ten series per rule group and the ruler's own metrics are more
// useful. In each metric vector, all rule groups share a single series.
func newLibraryMetrics() *rules.Metrics {
	sharedLabel := prometheus.ConstrainedLabels{{Name: "rule_group", Constraint: func(string) string { return "" }}}
	counter := func() *prometheus.CounterVec {
		return prometheus.V2.NewCounterVec(prometheus.CounterVecOpts{
			CounterOpts: prometheus.CounterOpts{Name: "c"}, VariableLabels: sharedLabel,
		})
	}
	gauge := func() *prometheus.GaugeVec {
		return prometheus.V2.NewGaugeVec(prometheus.GaugeVecOpts{
			GaugeOpts: prometheus.GaugeOpts{Name: "g"}, VariableLabels: sharedLabel,
		})
	}
	summary := prometheus.NewSummary(prometheus.SummaryOpts{
		Name: "s", Help: "Placeholder that the Prometheus rules package requires. It is never exposed.",
	})
	histogram := prometheus.NewHistogram(prometheus.HistogramOpts{
		Name:    "h",
		Help:    "Placeholder that the Prometheus rules package requires. It is never exposed.",
		Buckets: []float64{1},
	})

	return &rules.Metrics{
		EvalDuration:               summary,
		EvalDurationHistogram:      histogram,
		IterationDuration:          summary,
		IterationDurationHistogram: histogram,
		IterationsMissed:           counter(),
		IterationsScheduled:        counter(),
		EvalTotal:                  counter(),
		EvalFailures:               counter(),
		GroupInterval:              gauge(),
		GroupLastEvalTime:          gauge(),
		GroupLastDuration:          gauge(),
		GroupLastRuleDurationSum:   gauge(),
		GroupLastRestoreDuration:   gauge(),
		GroupRules:                 gauge(),
		GroupSamples:               gauge(),
	}
}

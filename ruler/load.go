package ruler

import (
	"cmp"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/parser/posrange"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/ruler/templates"
)

// definition is a group as it is from its ChangedAt on. One that is deleted has no rules.
type definition struct {
	*rulestore.Group

	version uint64
	// tenantRules are all groups of the tenant at that version.
	tenantRules *tenantRules
	deleted     bool
}

// changed is when the definition begins to hold.
func (d definition) changed() time.Time { return time.UnixMilli(d.ChangedAt) }

// define returns the definition of a group that the source has. One that is of the future, by the clock of who stored it, holds now.
func define(all *tenantRules, i int, now time.Time) definition {
	group := &all.set.Groups[i]
	if time.UnixMilli(group.ChangedAt).After(now.Add(time.Minute)) {
		group = new(*group)
		group.ChangedAt = 0
	}
	return definition{Group: group, version: all.set.Version, tenantRules: all}
}

// load sets the group's definition and builds its rules and tasks, without any state. An expression
// that does not parse is left to the querier, so that only this rule fails.
func (g *group) load(def definition) {
	g.definition, g.externalLabels = def, g.limits.ExternalLabels(g.tenant)
	queryOffset := func() time.Duration { return g.limits.RuleQueryOffset(g.tenant) }
	guard, group := templates.New(def.RuleGroup, templates.Options{
		ExternalURL: g.externalURL(), ExternalLabels: g.externalLabels, QueryOffset: queryOffset, WatchAll: g.watchAll,
		MaxAlerts: func() int { return g.limits.MaxAlertsPerRule(g.tenant) },
	})
	outputs := producers{}
	outputs.add(&def.RuleGroup, "")

	loaded := make([]rules.Rule, len(group.Rules))
	g.tasks = make([]*task, len(group.Rules))
	for i, rule := range group.Rules {
		t, expr := &task{}, text(rule.Expr)
		if parsed, err := g.cfg.Parser.ParseExpr(rule.Expr); err == nil {
			t.inputs, t.readsAll = outputs.inputRules(parsed)
			if formatted := parsed.String(); formatted != rule.Expr {
				expr = text(formatted)
			}
		}
		lset := rules.FromMaps(group.Labels, rule.Labels)
		if rule.Alert == "" {
			t.rule = rules.NewRecordingRule(rule.Record, expr, lset)
		} else {
			t.rule = rules.NewAlertingRule(rule.Alert, expr, time.Duration(rule.For), time.Duration(rule.KeepFiringFor),
				lset, labels.FromMap(rule.Annotations), g.externalLabels, g.externalURL().String(), true, g.libraryLog)
		}
		loaded[i], g.tasks[i] = t.rule, t
	}
	if len(g.tasks) == 0 {
		g.tasks = []*task{{}} // It carries the group's progress.
	}

	g.guard = guard
	g.rules = rules.NewGroup(rules.GroupOptions{
		Name: group.Name, File: File(g.tenant, def.Namespace),
		Interval: max(minInterval, cmp.Or(time.Duration(group.Interval), g.cfg.EvaluationInterval)),
		Limit:    group.Limit, QueryOffset: (*time.Duration)(group.QueryOffset),
		Rules: loaded,
		Opts: &rules.ManagerOptions{
			Logger: g.libraryLog, Metrics: g.libraryMetrics,
			DefaultRuleQueryOffset: queryOffset,
		},
	})
	g.slots = slotsOf(g.rules)
}

// File is what Prometheus' library takes for a group's file; when a group is evaluated follows from it and the group's name. It has the
// tenant, or equal groups of all tenants would be evaluated at the same moment.
func File(tenantID, namespace string) string { return tenantID + "/" + namespace }

// slotsOf returns when a group is evaluated.
func slotsOf(g *rules.Group) slots {
	return slots{g.Interval(), time.Duration(g.EvalTimestamp(int64(g.Interval())).UnixNano()) % g.Interval()}
}

// text is an expression of which nothing is left but its text: rules.Group asks for no more, and trees of 100,000 rules take hundreds of
// megabytes.
type text string

// String implements parser.Expr, as do those below.
func (t text) String() string { return string(t) }

// Pretty returns the text as it is.
func (t text) Pretty(int) string { return string(t) }

// PositionRange returns none.
func (text) PositionRange() posrange.PositionRange { return posrange.PositionRange{} }

// Type returns what rules result in.
func (text) Type() parser.ValueType { return parser.ValueTypeVector }

// PromQLExpr marks it as an expression.
func (text) PromQLExpr() {}

// newLibraryMetrics returns what rules.Group wants to count. It is not exported: ten series for each group say less than metrics.go. All
// groups share one child of each vector.
func newLibraryMetrics() *rules.Metrics {
	one := prometheus.ConstrainedLabels{{Name: "rule_group", Constraint: func(string) string { return "" }}}
	counter := func() *prometheus.CounterVec {
		return prometheus.V2.NewCounterVec(prometheus.CounterVecOpts{CounterOpts: prometheus.CounterOpts{Name: "c"}, VariableLabels: one})
	}
	gauge := func() *prometheus.GaugeVec {
		return prometheus.V2.NewGaugeVec(prometheus.GaugeVecOpts{GaugeOpts: prometheus.GaugeOpts{Name: "g"}, VariableLabels: one})
	}
	summary := prometheus.NewSummary(prometheus.SummaryOpts{Name: "s", Help: "Not exported."})
	histogram := prometheus.NewHistogram(prometheus.HistogramOpts{Name: "h", Help: "Not exported.", Buckets: []float64{1}})
	return &rules.Metrics{
		EvalDuration: summary, EvalDurationHistogram: histogram, IterationDuration: summary, IterationDurationHistogram: histogram,
		IterationsMissed: counter(), IterationsScheduled: counter(), EvalTotal: counter(), EvalFailures: counter(),
		GroupInterval: gauge(), GroupLastEvalTime: gauge(), GroupLastDuration: gauge(), GroupLastRuleDurationSum: gauge(),
		GroupLastRestoreDuration: gauge(), GroupRules: gauge(), GroupSamples: gauge(),
	}
}

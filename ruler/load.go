package ruler

import (
	"cmp"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/parser/posrange"
	"github.com/prometheus/prometheus/rules"

	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/ruler/templates"
)

// definition is one version of a rule group's configuration. It takes effect at the time in its
// ChangedAt field. A deleted group is represented by a definition without rules.
type definition struct {
	*rulestore.Group

	version uint64
	// tenantRules holds all rule groups of the tenant at the same version.
	tenantRules *tenantRules
	deleted     bool
}

// changed returns the time at which this version of the rule group takes effect.
func (d definition) changed() time.Time { return time.UnixMilli(d.ChangedAt) }

// newDefinition returns the tenant's i-th rule group, together with the version of the tenant's
// rules that it comes from.
func newDefinition(all *tenantRules, i int, now time.Time) definition {
	group := &all.set.Groups[i]
	// A ChangedAt time in the future means that the clock of the instance that stored the group was
	// ahead. The definition then takes effect immediately.
	if time.UnixMilli(group.ChangedAt).After(now.Add(time.Minute)) {
		group = new(*group)
		group.ChangedAt = 0
	}
	return definition{Group: group, version: all.set.Version, tenantRules: all}
}

// load builds the group's recording and alerting rules from def. The new rules have no evaluation
// history. An invalid PromQL expression does not prevent loading; only the affected rule fails,
// when it is evaluated.
func (g *group) load(def definition) {
	g.definition, g.externalLabels = def, g.limits.ExternalLabels(g.tenant)
	g.accounts = g.opts.Accounts
	if def.BuiltIn {
		g.accounts = nil
	}
	g.sources = def.Sources()
	g.fingerprint = fingerprint(def.Group)
	if g.unloaded = g.skipReason(); g.unloaded != nil {
		g.build(outline(def.RuleGroup))
		for _, rule := range g.rules.Rules() {
			rule.SetHealth(rules.HealthBad)
			rule.SetLastError(g.unloaded)
		}
		return
	}
	g.track(crashloop.Work{Tenant: g.tenant, Group: g.fingerprint, Rule: crashloop.Loading}, func() bool {
		g.build(def.RuleGroup)
		return true
	})
}

// build creates the rules, the tasks and the schedule of the group.
func (g *group) build(spec rulefmt.RuleGroup) {
	queryOffset := func() time.Duration { return g.limits.RuleQueryOffset(g.tenant) }
	guard, group := templates.New(spec, templates.Options{
		ExternalURL: g.externalURL(), ExternalLabels: g.externalLabels, QueryOffset: queryOffset,
		MaxAlerts: func() int { return g.limits.MaxAlertsPerRule(g.tenant) },
	})
	outputs := producers{}
	outputs.add(&spec, "")

	loaded := make([]rules.Rule, len(group.Rules))
	g.tasks = make([]*task, len(group.Rules))
	for i, rule := range group.Rules {
		t, expr := g.newTask(i), exprText(rule.Expr)
		if parsed, err := g.parseExpr(rule.Expr); err == nil {
			t.inputs, t.readsAll = outputs.inputRules(parsed)
			if formatted := parsed.String(); formatted != rule.Expr {
				expr = exprText(formatted)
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
		g.tasks = []*task{g.newTask(0)} // A task without a rule tracks the progress of an empty group.
	}

	g.guard = guard
	g.rules = rules.NewGroup(rules.GroupOptions{
		Name: group.Name, File: File(g.tenant, g.definition.Namespace),
		Interval: max(minInterval, cmp.Or(time.Duration(group.Interval), g.cfg.EvaluationInterval)),
		Limit:    group.Limit, QueryOffset: (*time.Duration)(group.QueryOffset),
		Rules: loaded,
		Opts: &rules.ManagerOptions{
			Logger: g.libraryLog, Metrics: g.libraryMetrics,
			DefaultRuleQueryOffset: queryOffset,
		},
	})
	g.schedule = scheduleOf(g.rules)
}

func (g *group) newTask(index int) *task {
	return &task{index: index, taskState: taskState{results: newResults(g.accounts, g.tenant)}}
}

// parseExpr parses an expression of the group, unless the group is skipped.
func (g *group) parseExpr(expr string) (parser.Expr, error) {
	if g.unloaded != nil {
		return nil, g.unloaded
	}
	return g.opts.Parser.ParseExpr(expr)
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

package dashboard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

// These limits apply to one dashboard. Repeated panels multiply the number of queries.
const (
	maxQueries    = 20_000
	maxQueryBytes = 64 << 20
	maxVariables  = 500
	// maxJSONValues bounds the decoded size, because an empty panel has only 3 bytes of JSON.
	maxJSONValues = 1_000_000
)

var (
	errTooManyVariables = fmt.Errorf("the dashboard has more than %d variables", maxVariables)
	errMissingPanel     = errors.New(
		"the library panel is not in the file; export the dashboard for another Grafana instance")
)

// Options holds the state that Grafana takes from the browser.
type Options struct {
	Server     *promapi.Client // lists the values of variables
	Parser     parser.Parser
	Start, End int64 // milliseconds since the Unix epoch
	Step       time.Duration
	Values     map[string][]string // overrides variables by name
	// OnPartial, if set, is called when a variable selects only some of its values by default.
	OnPartial func(name string, selected, available int)
}

// Query is a query of a panel, an annotation or a variable.
type Query struct {
	Name, Expr string
	Instant    bool
	// Auxiliary marks the query of a variable, and a target that Grafana does not send to the compared systems.
	Auxiliary bool
	// Err is the reason why the query cannot be sent. If the server could not resolve a variable, Err wraps an
	// error of package promapi.
	Err error
}

// filter is a saved ad hoc filter.
type filter struct {
	Key, Operator, Value text
	Values               []string
}

// Queries resolves the variables, and returns the queries of the dashboard.
//
// A variable keeps its saved values if they still exist. Otherwise, it selects "All" or its first value.
func (d *Dashboard) Queries(ctx context.Context, opts Options) ([]Query, error) {
	if len(d.variables) > maxVariables {
		return nil, errTooManyVariables
	}
	r := &resolver{Options: opts}
	for _, section := range append([]*Dashboard{d}, d.sections...) {
		if len(section.targets) > 0 && r.fatal == nil {
			r.Dashboard, r.resolved = section, map[string]resolution{}
			r.addViews(ctx, section.variables, "")
		}
	}
	return r.queries, r.fatal
}

// addViews adds all targets. If Options.Values has several values for a variable that supports only one, it adds
// the targets once per value. suffix describes the values that are already chosen.
func (r *resolver) addViews(ctx context.Context, remaining []variable, suffix string) {
	i := slices.IndexFunc(remaining, func(v variable) bool {
		several := len(r.Values[v.Name]) > 1 || slices.Contains(r.Values[v.Name], allValues)
		return several && (!bool(v.Multi || v.IncludeAll) || r.needsSingleValue(v.Name))
	})
	if i < 0 {
		r.addView(ctx, suffix)
		return
	}

	name, outer := remaining[i].Name, r.Values
	v, err := r.lookup(ctx, name)
	if err != nil { // The targets that use the variable report the error.
		r.addViews(ctx, remaining[i+1:], suffix)
		return
	}
	r.Values = maps.Clone(outer)
	for _, o := range v.selected {
		if r.fatal != nil {
			break
		}
		r.Values[name] = []string{o.value}
		clear(r.resolved)
		r.addViews(ctx, remaining[i+1:], fmt.Sprintf("%s [%s=%s]", suffix, name, o.text))
	}
	r.Values = outer
}

func (r *resolver) addView(ctx context.Context, suffix string) {
	for _, t := range r.targets {
		t.name += suffix
		if plugin := r.foreignType(t.Datasource); plugin != "" {
			t.skip = fmt.Sprintf("the data source has the type %.100q", plugin)
		} else if strings.TrimSpace(string(t.Expr)) == "" {
			t.skip = cmp.Or(t.skip, "the query has no PromQL expression")
		}
		switch {
		case t.missing:
			r.add(Query{Name: t.name, Err: errMissingPanel})
		case t.skip != "":
			r.add(Query{Name: t.name, Expr: string(t.Expr), Auxiliary: true, Err: errors.New(t.skip)})
		default:
			r.addRepeated(ctx, t, map[string]value{})
		}
		if r.fatal = cmp.Or(r.fatal, ctx.Err()); r.fatal != nil {
			return
		}
	}
}

func (r *resolver) add(q Query) {
	r.queries = append(r.queries, q)
	if r.bytes += len(q.Name) + len(q.Expr); r.bytes > maxQueryBytes || len(r.queries) > maxQueries {
		r.fatal = fmt.Errorf("the dashboard exceeds %d queries or %d MiB of queries; select fewer values with -var",
			maxQueries, maxQueryBytes>>20)
	}
}

// addRepeated adds t once for each combination of the values that repeat it.
func (r *resolver) addRepeated(ctx context.Context, t placedTarget, scope map[string]value) {
	if len(t.repeats) == 0 {
		expr, err := r.expandTarget(ctx, t.target, scope)
		r.add(Query{Name: t.name, Expr: cmp.Or(expr, string(t.Expr)), Instant: bool(t.Instant && !t.Range), Err: err})
		return
	}

	name, title := t.repeats[0], t.name
	t.repeats = t.repeats[1:]
	v, err := r.lookup(ctx, name)
	if err != nil { // If the target uses the variable, expandTarget returns the same error.
		r.addRepeated(ctx, t, scope)
		return
	}
	for _, o := range v.selected {
		if r.fatal != nil {
			return
		}
		scope[name] = value{selected: []option{o}, multi: v.multi}
		t.name = fmt.Sprintf("%s [%s=%s]", title, name, o.text)
		r.addRepeated(ctx, t, scope)
	}
}

func (r *resolver) expandTarget(ctx context.Context, t target, repeated map[string]value) (string, error) {
	// The minimum interval only widens $__interval. Without a valid minimum, the query is still comparable.
	interval := r.Step
	if minimum, err := r.expand(ctx, string(t.Interval), "raw", repeated); err == nil {
		if d, err := model.ParseDuration(strings.TrimLeft(minimum, "<> ")); err == nil {
			interval = max(interval, time.Duration(d))
		}
	}
	scope := r.builtIns(interval)
	maps.Copy(scope, repeated)
	expr, err := r.expand(ctx, string(t.Expr), "", scope)
	if err != nil {
		return "", err
	}
	return r.applyFilters(expr)
}

// applyFilters adds the ad hoc filters to each selector.
func (r *resolver) applyFilters(expr string) (string, error) {
	var filters []string
	for _, v := range r.variables {
		if v.Type != "adhoc" || r.foreignType(v.Datasource) != "" {
			continue
		}
		for _, f := range v.Filters {
			if operator, ok := map[text]text{"=|": "=~", "!=|": "!~"}[f.Operator]; ok {
				f.Operator, f.Value = operator, text(strings.Join(f.Values, "|"))
			}
			filters = append(filters, fmt.Sprintf("%q%s%q", f.Key, f.Operator, f.Value))
		}
	}
	if len(filters) == 0 {
		return expr, nil
	}

	selector := "{" + strings.Join(filters, ",") + "}"
	matchers, err := r.Parser.ParseMetricSelector(selector)
	if err != nil {
		return "", fmt.Errorf("invalid ad hoc filter: %w", err)
	}
	parsed, err := r.Parser.ParseExpr(expr)
	if err != nil { // The comparison must still report that Duramen rejects the query.
		return expr, nil
	}
	if len(parser.ExtractSelectors(parsed))*len(selector) > maxExprBytes {
		return "", fmt.Errorf("the query exceeds %d MiB with its ad hoc filters", maxExprBytes>>20)
	}
	parser.Inspect(parsed, func(node parser.Node, _ []parser.Node) error {
		if s, ok := node.(*parser.VectorSelector); ok {
			s.LabelMatchers = append(s.LabelMatchers, matchers...)
		}
		return nil
	})
	return parsed.String(), nil
}

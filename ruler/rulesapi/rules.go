package rulesapi

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/rules"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/tenant/budget/rulememory"
	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
	"github.com/duramendb/duramen/tenant/inputcost/regexcost"
)

// These constants limit the formatting of the expressions that no ruler has loaded: the time per request, and
// the length of one expression.
const maxFormatTime, maxFormatBytes = 2 * time.Second, 16 << 10

// filter holds the query parameters of a request to the rules endpoint. An empty field matches
// everything.
type filter struct {
	files, groups, names []string
	matchers             [][]*labels.Matcher
	kind                 string // alert or record
	withoutAlerts        bool
	limit                int // maximum number of groups per page
	token                string
	// formatUntil is the time after which expressions are returned as they are stored.
	formatUntil time.Time
}

// parseFilter parses the query parameters of a request to the rules endpoint. Its error messages
// match Prometheus'.
func (a *API) parseFilter(r *http.Request) (f filter, err error) {
	// Grafana sends each list twice, with and without brackets, to support both Mimir and
	// Prometheus.
	list := func(name string) []string {
		if all, ok := r.Form[name+"[]"]; ok {
			return all
		}
		return r.Form[name]
	}

	f = filter{
		files:  list("file"),
		groups: list("rule_group"),
		names:  list("rule_name"),
		kind:   strings.ToLower(r.Form.Get("type")),
		token:  r.Form.Get("group_next_token"),
	}

	if f.matchers, err = a.parser.ParseMetricSelectors(r.Form["match[]"]); err != nil {
		return f, errkind.Wrap(errkind.Invalid, err)
	}
	for _, all := range f.matchers {
		if !slices.ContainsFunc(all, func(m *labels.Matcher) bool { return !m.Matches("") }) {
			return f, errkind.New(errkind.Invalid, "match[] must contain at least one non-empty matcher")
		}
	}

	if f.kind != "" && f.kind != "alert" && f.kind != "record" {
		return f, invalidParameter("type", fmt.Errorf("not supported value %q", f.kind))
	}
	if text := strings.ToLower(r.Form.Get("exclude_alerts")); text != "" {
		if f.withoutAlerts, err = strconv.ParseBool(text); err != nil {
			return f, invalidParameter("exclude_alerts", fmt.Errorf("error converting exclude_alerts: %w", err))
		}
	}

	text := r.Form.Get("group_limit")
	if text == "" {
		if f.token != "" {
			return f, invalidParameter("group_next_token",
				errors.New("group_limit needs to be present in order to paginate over the groups"))
		}
		return f, nil
	}
	limit, err := strconv.ParseInt(text, 10, 32)
	switch {
	case err != nil:
		return f, invalidParameter("group_limit", fmt.Errorf("group_limit needs to be a valid number: %w", err))
	case limit <= 0:
		return f, invalidParameter("group_limit", errors.New("group_limit needs to be greater than 0"))
	}
	f.limit = int(limit)
	return f, nil
}

func invalidParameter(parameter string, err error) error {
	return errkind.New(errkind.Invalid, "invalid parameter %q: %w", parameter, err)
}

// token returns the pagination token for a page that starts with this group.
func (g *group) token() string {
	sum := sha256.Sum256([]byte(g.namespace + ";" + g.name))
	return hex.EncodeToString(sum[:])
}

func selected(all []string, name string) bool { return len(all) == 0 || slices.Contains(all, name) }

// rules serves the rules endpoint. It lists the rule groups that match the request's filter. Groups
// without a matching rule are omitted, and do not count toward the page size.
func (a *API) rules(r *http.Request, tenantID string) (v1.Response, error) {
	f, err := a.parseFilter(r)
	if err != nil {
		return v1.Response{}, err
	}
	var found v1.RuleDiscovery
	var warnings []string
	memory, err := a.withView(r.Context(), tenantID, func(v view, memory *responseMemory) (err error) {
		f.formatUntil, warnings = time.Now().Add(maxFormatTime), v.warnings
		found, err = a.page(r.Context(), v, &f, memory)
		return err
	})
	if err != nil {
		return v1.Response{}, err
	}
	return success(struct {
		v1.RuleDiscovery
		*responseMemory
	}{found, memory}, warnings), nil
}

// page returns the groups of v that f selects.
func (a *API) page(ctx context.Context, v view, f *filter, memory *responseMemory) (v1.RuleDiscovery, error) {
	found, started := v1.RuleDiscovery{RuleGroups: []*v1.RuleGroup{}}, f.token == ""
	for i := range v.groups {
		if err := ctx.Err(); err != nil {
			return found, err
		}
		g := &v.groups[i]
		started = started || f.token == g.token()
		if !started || !selected(f.groups, g.name) || !selected(f.files, g.namespace) {
			continue
		}
		apiGroup, err := a.toAPIGroup(ctx, g, f, memory)
		if err != nil {
			return found, err
		}
		if len(apiGroup.Rules) == 0 {
			continue
		}
		if f.limit > 0 && len(found.RuleGroups) == f.limit {
			found.GroupNextToken = g.token()
			break
		}
		found.RuleGroups = append(found.RuleGroups, apiGroup)
	}
	if !started {
		return found, invalidParameter("group_next_token",
			fmt.Errorf("invalid group_next_token '%v'. were rule groups changed?", f.token))
	}
	return found, nil
}

// toAPIGroup converts g to its API representation, and includes only the rules that match f.
func (a *API) toAPIGroup(ctx context.Context, g *group, f *filter, memory *responseMemory) (*v1.RuleGroup, error) {
	apiGroup := &v1.RuleGroup{Name: g.name, File: g.namespace, Rules: []v1.Rule{}}
	if d := g.definition; d != nil {
		apiGroup.Interval, apiGroup.Limit = cmp.Or(time.Duration(d.Interval), a.interval).Seconds(), d.Limit
	}
	if s := g.state; s != nil {
		apiGroup.EvaluationTime, apiGroup.LastEvaluation = s.EvaluationTime, s.LastEvaluation
	}

	for _, r := range g.rules() {
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		kind := "record"
		if r.alerting() {
			kind = "alert"
		}
		lset := g.labels(r)
		if f.kind != "" && f.kind != kind || !selected(f.names, r.name()) {
			continue
		}
		if ok, err := matches(ctx, f.matchers, lset); err != nil {
			return nil, err
		} else if !ok {
			continue
		}
		apiRule, size := a.toAPIRule(r, lset, f)
		if err := memory.add(size); err != nil {
			return nil, err
		}
		apiGroup.Rules = append(apiGroup.Rules, apiRule)
	}
	return apiGroup, memory.add(itemBytes + rulememory.JSONBytes(g.name, g.namespace))
}

// toAPIRule returns the API representation of r, and its size as JSON.
func (a *API) toAPIRule(r rule, lset labels.Labels, f *filter) (v1.Rule, int64) {
	size := itemBytes + rulememory.JSONBytes(r.name(), r.stateOrUnknown().LastError) + rulememory.LabelsJSONBytes(lset)
	if !r.alerting() {
		apiRule := a.recordingRule(r, lset, f)
		return apiRule, size + rulememory.JSONBytes(apiRule.Query)
	}
	apiRule := a.alertingRule(r, lset, f)
	size += rulememory.JSONBytes(apiRule.Query) + rulememory.LabelsJSONBytes(apiRule.Annotations)
	return apiRule, size + ruler.AlertsJSONBytes(apiRule.Alerts)
}

// matches reports whether lset satisfies all matchers of at least one set. It returns true if there
// are no sets.
func matches(ctx context.Context, sets [][]*labels.Matcher, lset labels.Labels) (bool, error) {
	if len(sets) == 0 {
		return true, nil
	}
	// The label of a rule can be longer than the values for which the request's patterns were checked.
	for _, set := range sets {
		for _, m := range set {
			n := len(lset.Get(m.Name))
			if n > regexcost.ValueBytes &&
				regexcost.Steps(m.GetRegexString())*n > regexcost.MaxSteps*regexcost.ValueBytes {
				return false, invalidParameter("match[]", fmt.Errorf(
					"the regular expression for the label %.100q is too expensive for a value of %d bytes", m.Name, n))
			}
		}
	}
	return matchfilter.MatchesAny(ctx, sets, lset)
}

func (a *API) recordingRule(r rule, lset labels.Labels, f *filter) v1.RecordingRule {
	s := r.stateOrUnknown()
	return v1.RecordingRule{
		Name: r.name(), Query: a.query(r, f), Labels: lset, Health: rules.RuleHealth(s.Health), LastError: s.LastError,
		EvaluationTime: s.EvaluationTime, LastEvaluation: s.LastEvaluation, Type: "recording",
	}
}

func (a *API) alertingRule(r rule, lset labels.Labels, f *filter) v1.AlertingRule {
	s := r.stateOrUnknown()
	apiRule := v1.AlertingRule{
		State:          s.State,
		Name:           r.name(),
		Query:          a.query(r, f),
		Labels:         lset,
		Health:         rules.RuleHealth(s.Health),
		LastError:      s.LastError,
		EvaluationTime: s.EvaluationTime,
		LastEvaluation: s.LastEvaluation,
		Type:           "alerting",
	}
	if d := r.definition; d != nil {
		apiRule.Duration, apiRule.KeepFiringFor = time.Duration(d.For).Seconds(),
			time.Duration(d.KeepFiringFor).Seconds()
		apiRule.Annotations = labels.FromMap(d.Annotations)
	}
	if !f.withoutAlerts {
		apiRule.Alerts = r.alerts()
	}
	return apiRule
}

// query returns the expression of a rule, formatted as Prometheus formats it.
func (a *API) query(r rule, f *filter) string {
	if r.definition == nil || r.stateCurrent && r.state.Query != "" {
		return r.state.Query // Avoid parsing, which takes 250 ms for 10,000 rules.
	}
	if len(r.definition.Expr) > maxFormatBytes || time.Now().After(f.formatUntil) {
		return r.definition.Expr
	}
	expr, err := a.parser.ParseExpr(r.definition.Expr)
	if err != nil {
		return r.definition.Expr
	}
	return expr.String()
}

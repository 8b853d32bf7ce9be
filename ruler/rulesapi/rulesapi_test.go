package rulesapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/grafana/regexp"
	"github.com/prometheus/common/model"
	"github.com/prometheus/common/promslog"
	"github.com/prometheus/common/route"
	"github.com/prometheus/prometheus/config"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/ruler"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
)

var evalTime = time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)

const defaultInterval = time.Minute

// definitions is a Definitions implementation that returns a fixed result.
type definitions struct {
	set *rulestore.Set
	err error
}

func (d *definitions) Get(context.Context, string) (*rulestore.Set, error) { return d.set, d.err }

func testSet() *rulestore.Set {
	minutes := func(n int) model.Duration { return model.Duration(time.Duration(n) * time.Minute) }
	return &rulestore.Set{Tenant: "a", Version: 7, Groups: []rulestore.Group{
		{
			Namespace: "team b",
			RuleGroup: rulefmt.RuleGroup{Name: "late", Rules: []rulefmt.Rule{{Record: "later", Expr: `1`}}},
		},
		{Namespace: "team/a", RuleGroup: rulefmt.RuleGroup{
			Name:     "é <latency>",
			Interval: minutes(2),
			Limit:    5,
			Labels:   map[string]string{"team": "a", "severity": "none"},
			Rules: []rulefmt.Rule{
				{Record: "job:up:sum", Expr: `sum(up)by(job)`, Labels: map[string]string{"kind": "sum"}},
				{
					Alert:         "Down",
					Expr:          `up==0`,
					For:           minutes(5),
					KeepFiringFor: minutes(1),
					Labels:        map[string]string{"severity": "page"},
					Annotations:   map[string]string{"summary": "{{ $labels.job }} is down"},
				},
				{Alert: "Down", Expr: `up == 1`},
				{Alert: "Broken", Expr: `broken`},
				{Alert: "Quiet", Expr: `quiet > 0`, Labels: map[string]string{"severity": "page"}},
			},
		}},
		{
			Namespace: "team/a",
			RuleGroup: rulefmt.RuleGroup{Name: "alerts", Rules: []rulefmt.Rule{{Alert: "Always", Expr: `vector(1)`}}},
		},
		{
			Namespace: "team/a",
			RuleGroup: rulefmt.RuleGroup{
				Name: "records", Rules: []rulefmt.Rule{{Record: "a", Expr: `1`}, {Record: "b", Expr: `2`}},
			},
		},
	}}
}

// loader presents each namespace of a rule set as a rule file to Prometheus' rule manager.
type loader struct{ set *rulestore.Set }

func (l loader) Load(file string, _ bool, _ model.ValidationScheme) (*rulefmt.RuleGroups, []error) {
	found := &rulefmt.RuleGroups{}
	for _, g := range l.set.Groups {
		if g.Namespace == file {
			found.Groups = append(found.Groups, g.RuleGroup)
		}
	}
	return found, nil
}

func (l loader) Parse(text string) (parser.Expr, error) {
	return parser.NewParser(parser.Options{}).ParseExpr(text)
}

// evaluated loads the groups of set with Prometheus' rule manager, and evaluates the groups in the
// namespace team/a.
func evaluated(t *testing.T, set *rulestore.Set) retriever {
	t.Helper()
	query := func(_ context.Context, expr string, at time.Time) (promql.Vector, error) {
		one := func(job string, v float64) promql.Sample {
			return promql.Sample{T: at.UnixMilli(), F: v, Metric: labels.FromStrings("job", job)}
		}
		switch expr {
		case "broken":
			return nil, errors.New("it is broken")
		case "quiet > 0":
			return nil, nil
		case "up == 0":
			return promql.Vector{one("é", 0)}, nil
		}
		return promql.Vector{one("x", 1), one("y", 12345678.9)}, nil
	}
	m := rules.NewManager(&rules.ManagerOptions{
		Context:     t.Context(),
		QueryFunc:   query,
		NotifyFunc:  func(context.Context, string, ...*rules.Alert) {},
		Appendable:  discardAppendable{},
		Logger:      promslog.NewNopLogger(),
		ExternalURL: &url.URL{},
		GroupLoader: loader{set},
		Queryable: storage.QueryableFunc(
			func(int64, int64) (storage.Querier, error) { return storage.NoopQuerier(), nil }),
	})
	loaded, errs := m.LoadGroups(defaultInterval, labels.EmptyLabels(), "", nil, false, "team/a", "team b")
	require.Empty(t, errs)
	var groups retriever
	for _, g := range loaded {
		if groups = append(groups, g); g.File() == "team/a" {
			rules.DefaultEvalIterationFunc(t.Context(), g, evalTime)
		}
	}
	slices.SortFunc(groups, func(a, b *rules.Group) int {
		return slices.Compare([]string{a.File(), a.Name()}, []string{b.File(), b.Name()})
	})
	return groups
}

type discardAppendable struct{}

func (discardAppendable) Appender(context.Context) storage.Appender { return noAppender{} }

type noAppender struct{ storage.Appender }

func (noAppender) SetOptions(*storage.AppendOptions) {}
func (noAppender) Append(storage.SeriesRef, labels.Labels, int64, float64) (storage.SeriesRef, error) {
	return 0, nil
}
func (noAppender) Commit() error { return nil }

// retriever implements v1.RulesRetriever for a list of Prometheus rule groups.
type retriever []*rules.Group

func (r retriever) RuleGroups() []*rules.Group { return r }
func (r retriever) AlertingRules() (all []*rules.AlertingRule) {
	for _, g := range r {
		all = append(all, g.AlertingRules()...)
	}
	return all
}

// states returns the state that a ruler would report for the groups, after a round trip through
// JSON.
func (r retriever) states(t *testing.T, version uint64) (all []ruler.GroupState) {
	t.Helper()
	for _, g := range r {
		s := ruler.GroupState{
			Ruler:          "ruler-1",
			Tenant:         "a",
			Namespace:      g.File(),
			Name:           g.Name(),
			Version:        version,
			EvaluatedUpTo:  evalTime,
			LastEvaluation: g.GetLastEvaluation(),
			EvaluationTime: g.GetEvaluationTime().Seconds(),

			AlertsCurrentUntil: time.Now().Add(time.Hour),
		}
		for _, rule := range g.Rules() {
			state := ruler.RuleState{
				Name:           rule.Name(),
				Query:          rule.Query().String(),
				Health:         string(rule.Health()),
				LastEvaluation: rule.GetEvaluationTimestamp(),
				EvaluationTime: rule.GetEvaluationDuration().Seconds(),
			}
			if err := rule.LastError(); err != nil {
				state.LastError = err.Error()
			}
			if alerting, ok := rule.(*rules.AlertingRule); ok {
				state.State = alerting.State().String()
				for _, alert := range alerting.ActiveAlerts() {
					state.Alerts = append(state.Alerts, &v1.Alert{
						Labels:      alert.Labels,
						Annotations: alert.Annotations,
						State:       alert.State.String(),
						ActiveAt:    &alert.ActiveAt,
						Value:       strconv.FormatFloat(alert.Value, 'e', -1, 64),
					})
				}
				slices.SortFunc(state.Alerts, func(a, b *v1.Alert) int { return labels.Compare(a.Labels, b.Labels) })
			}
			s.Rules = append(s.Rules, state)
		}
		all = append(all, s)
	}
	text, err := json.Marshal(all)
	require.NoError(t, err)
	all = nil
	require.NoError(t, json.Unmarshal(text, &all))
	return all
}

// prometheus returns Prometheus' own API handler for groups.
func prometheus(groups retriever) http.Handler {
	api := v1.NewAPI(
		nil, nil, nil, nil, nil, nil, nil, nil, func() config.Config { return config.Config{} }, nil,
		v1.GlobalURLOptions{},
		func(f http.HandlerFunc) http.HandlerFunc { return f }, nil, "", false, true, 0, promslog.NewNopLogger(),
		func(context.Context) v1.RulesRetriever { return groups }, 0, 1, 0, false, regexp.MustCompile("^$"), nil, nil,
		nil, nil, nil, nil, nil,
		false, nil, false, false, false, false, time.Minute, false, false, nil,
		nil, v1.OpenAPIOptions{IncludePaths: []string{"/query"}},
		parser.NewParser(parser.Options{}),
	)
	r := route.New()
	api.Register(r)
	return r
}

func newAPI(d *definitions, states []ruler.GroupState, unreachable ...string) *API {
	return newAPIWithState(d, ruler.TenantState{Groups: states, Unreachable: unreachable})
}

func newAPIWithState(d *definitions, state ruler.TenantState) *API {
	return New(d, func(context.Context, string) ruler.TenantState { return state },
		func(string) []string { return []string{"http://alertmanager:9093/api/v2/alerts"} }, defaultInterval,
		parser.NewParser(parser.Options{}), nil)
}

// get calls an endpoint, and returns the status and body that the querier would write.
func get(t testing.TB, a *API, path string, form url.Values) (int, string) {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/"+path+"?"+form.Encode(), nil)
	require.NoError(t, r.ParseForm())
	response, err := a.Endpoints()[path](r, "a")
	status := http.StatusOK
	if err != nil {
		status = errkind.Of(err).HTTPStatus()
		response = v1.Response{Status: "error", ErrorType: "bad_data", Error: err.Error()}
	}
	text, err := json.Marshal(response)
	require.NoError(t, err)
	return status, string(text)
}

// sorted decodes a response and sorts its alerts, which Prometheus returns in no particular order.
func sorted(t *testing.T, text string) any {
	t.Helper()
	var resp any
	require.NoError(t, json.Unmarshal([]byte(text), &resp))
	var walk func(v any)
	walk = func(v any) {
		switch v := v.(type) {
		case map[string]any:
			for _, of := range v {
				walk(of)
			}
			if alerts, ok := v["alerts"].([]any); ok {
				slices.SortFunc(alerts, func(a, b any) int {
					return slices.Compare([]byte(fmt.Sprint(a)), []byte(fmt.Sprint(b)))
				})
			}
		case []any:
			for _, of := range v {
				walk(of)
			}
		}
	}
	walk(resp)
	return resp
}

// TestResponsesMatchPrometheus compares the responses with Prometheus' for the same rules and all
// combinations of filters.
func TestResponsesMatchPrometheus(t *testing.T) {
	set := testSet()
	groups := evaluated(t, set)
	theirs, ours := prometheus(groups), newAPI(&definitions{set: set}, groups.states(t, set.Version))
	token := func(namespace, name string) string { return (&group{namespace: namespace, name: name}).token() }
	compare := func(path string, form url.Values) string {
		w := httptest.NewRecorder()
		theirs.ServeHTTP(w,
			httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/"+path+"?"+form.Encode(), nil))
		status, body := get(t, ours, path, form)
		require.Equal(t, w.Code, status, "%s: %s: %s", form, w.Body, body)
		require.Equal(t, sorted(t, w.Body.String()), sorted(t, body), form)
		return body
	}
	require.Contains(t, compare("alerts", nil), `"state":"firing"`)
	require.Contains(t, compare("rules", nil), `"lastError":"it is broken"`)
	filters := map[string][]string{
		"type":             {"alert", "Record", "both"},
		"rule_name[]":      {"Down", "a", "none"},
		"rule_group[]":     {"alerts", "é <latency>", "none"},
		"file[]":           {"team/a", "team b", "none"},
		"match[]":          {`{severity="page"}`, `{team=~"a|b",kind="sum"}`, `{severity=~".*"}`, `{`, `up`},
		"exclude_alerts":   {"true", "FALSE", "perhaps"},
		"group_limit":      {"1", "2", "100", "0", "-1", "x", "99999999999"},
		"group_next_token": {token("team/a", "alerts"), token("team/a", "records"), token("team/a", "gone"), "x"},
	}
	for name, values := range filters {
		for _, value := range values {
			form := url.Values{name: {value}}
			compare("rules", form)
			for other, otherValues := range filters {
				for _, value := range otherValues {
					form := url.Values{name: form[name]}
					form.Add(other, value)
					compare("rules", form)
					form.Set("group_limit", "1")
					compare("rules", form)
				}
			}
		}
	}
}

// TestPagination reads all groups page by page.
func TestPagination(t *testing.T) {
	a := newAPI(&definitions{set: testSet()}, nil)
	var names []string
	for token := ""; ; {
		_, body := get(t, a, "rules", url.Values{"group_limit": {"1"}, "group_next_token": {token}})
		var resp struct{ Data v1.RuleDiscovery }
		require.NoError(t, json.Unmarshal([]byte(body), &resp))
		require.Len(t, resp.Data.RuleGroups, 1)
		names = append(names, resp.Data.RuleGroups[0].Name)
		if token = resp.Data.GroupNextToken; token == "" {
			break
		}
	}
	require.Equal(t, []string{"late", "alerts", "records", "é <latency>"}, names)
}

// If a filter is sent with and without brackets, the form with brackets takes precedence, even if
// it is empty.
func TestGrafanaSendsFiltersTwice(t *testing.T) {
	a := newAPI(&definitions{set: testSet()}, nil)
	for _, c := range []struct {
		form url.Values
		want int
	}{
		{url.Values{"file": {"team/a"}, "file[]": {"team/a"}, "rule_group": {"alerts"}, "rule_group[]": {"alerts"}}, 1},
		{url.Values{"file": {"team/a"}}, 3},
		{url.Values{"file": {"team/a"}, "file[]": {"team b"}}, 1},
		{url.Values{"rule_name": {"Down"}}, 1},
	} {
		_, body := get(t, a, "rules", c.form)
		var resp struct{ Data v1.RuleDiscovery }
		require.NoError(t, json.Unmarshal([]byte(body), &resp))
		require.Len(t, resp.Data.RuleGroups, c.want, c.form)
	}
}

func discovered(t *testing.T, a *API) (found map[string][]map[string]any, warnings []string) {
	t.Helper()
	status, body := get(t, a, "rules", nil)
	require.Equal(t, http.StatusOK, status, body)
	var resp struct {
		Data struct {
			Groups []struct {
				Name  string
				Rules []map[string]any
			}
		}
		Warnings []string
	}
	require.NoError(t, json.Unmarshal([]byte(body), &resp))
	found = map[string][]map[string]any{}
	for _, g := range resp.Data.Groups {
		found[g.Name] = g.Rules
	}
	return found, resp.Warnings
}

// The rules of unreachable rulers must have an unknown state, and a warning must name these rulers.
func TestUnreachableRulers(t *testing.T) {
	set := testSet()
	states := evaluated(t, set).states(t, set.Version)
	found, warnings := discovered(t, newAPI(&definitions{set: set}, states[:2], "ruler-2", "ruler-3"))
	require.Equal(t, []string{
		`alerts may be missing or outdated in 2 of 4 rule groups, such as "records" in "team/a", ` +
			"because these rulers did not respond: ruler-2, ruler-3",
	}, warnings)
	require.Len(t, found, 4)
	require.Equal(t, "ok", found["alerts"][0]["health"])
	require.Equal(t, "unknown", found["records"][0]["health"])
	require.Equal(t, "unknown", found["é <latency>"][1]["health"])
	require.Equal(t, "unknown", found["é <latency>"][1]["state"])
	require.Equal(t, "up == 0", found["é <latency>"][1]["query"])

	_, warnings = discovered(t, newAPI(&definitions{set: set}, states, "ruler-2"))
	require.Empty(t, warnings, "the unreachable ruler owns no group of the tenant")
}

// States from an older version of a group are matched to the rules with the same name, in order.
func TestStateOfOlderVersion(t *testing.T) {
	set := testSet()
	states := evaluated(t, set).states(t, set.Version)
	newer := testSet()
	newer.Version++
	g := &newer.Groups[1]
	g.Rules = append([]rulefmt.Rule{{Alert: "job:up:sum", Expr: "new"}, {Alert: "Quiet", Expr: "quiet"}},
		g.Rules[:3]...)
	found, warnings := discovered(t, newAPI(&definitions{set: newer}, states))
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0], "a rule has not been evaluated", "the edit adds an alerting rule")
	var seen []string
	for _, r := range found[g.Name] {
		seen = append(seen, fmt.Sprint(r["name"], " ", r["health"], " ", r["state"]))
	}
	require.Equal(t, []string{
		"job:up:sum unknown unknown", "Quiet ok inactive", "job:up:sum ok <nil>", "Down ok pending", "Down ok firing",
	}, seen)
}

// The API must keep working while the rule definitions cannot be read, because operators need it
// during an outage.
func TestDefinitionsUnavailable(t *testing.T) {
	set, errBucket := testSet(), errors.New("bucket unavailable")
	states := evaluated(t, set).states(t, set.Version)
	found, warnings := discovered(t, newAPI(&definitions{err: errBucket}, states))
	require.Equal(t, []string{
		"cannot read the stored rules, so rules that no ruler evaluates may be missing: bucket unavailable",
	}, warnings)
	require.Len(t, found, 4)
	require.Equal(t, "up == 0", found["é <latency>"][1]["query"])
	require.Equal(t, "alerting", found["é <latency>"][1]["type"])
	require.Len(t, found["alerts"][0]["alerts"], 2)

	found, warnings = discovered(t, newAPI(&definitions{set: set, err: errBucket}, states[:1]))
	require.Equal(t, []string{"rules may be missing or outdated: bucket unavailable"}, warnings[:1])
	require.Len(t, found, 4)

	older := testSet()
	older.Groups = older.Groups[:1]
	found, _ = discovered(t, newAPI(&definitions{set: older, err: errBucket}, states))
	require.Len(t, found, 4, "the rulers may know groups that this process could not read")

	status, body := get(t, newAPI(&definitions{err: errBucket}, nil, "ruler-1"), "rules", nil)
	require.Equal(t, http.StatusServiceUnavailable, status, body)
}

// A group that only a ruler has was either deleted a moment ago, or lost by the bucket.
func TestLostRules(t *testing.T) {
	const lost, undefined, unreachable = "has lost stored rules", "is missing from the bucket", "respond: ruler-2"
	var (
		groups    = evaluated(t, testSet()).states(t, 7)
		down      = []string{"ruler-2"}
		empty     = &rulestore.Set{Tenant: "a"}
		onlyFiles = &rulestore.Set{Tenant: "a", Version: 1, Groups: testSet().Groups[:1]}
		deleted   = &rulestore.Set{Tenant: "a", Version: 8}
	)
	for name, tt := range map[string]struct {
		set      *rulestore.Set
		state    ruler.TenantState
		listed   bool
		warnings []string
	}{
		"deleted":              {deleted, ruler.TenantState{Groups: groups}, false, nil},
		"deleted, ruler down":  {deleted, ruler.TenantState{Unreachable: down}, false, nil},
		"never stored":         {empty, ruler.TenantState{}, false, nil},
		"before the poll":      {empty, ruler.TenantState{Groups: groups}, true, []string{undefined}},
		"beside files":         {onlyFiles, ruler.TenantState{Groups: groups}, true, []string{undefined}},
		"after the poll":       {empty, ruler.TenantState{Groups: groups, RulesLost: true}, true, []string{lost}},
		"owner has no copy":    {empty, ruler.TenantState{RulesLost: true}, false, []string{lost}},
		"only ruler is down":   {empty, ruler.TenantState{Unreachable: down}, false, []string{unreachable}},
		"complete, ruler down": {testSet(), ruler.TenantState{Groups: groups, Unreachable: down}, true, nil},
		"before the poll, ruler down": {
			empty, ruler.TenantState{Groups: groups, Unreachable: down}, true, []string{undefined, unreachable},
		},
		"owner is down": {
			onlyFiles,
			ruler.TenantState{Groups: groups[:1], RulesLost: true, Unreachable: down},
			false,
			[]string{lost, unreachable},
		},
	} {
		t.Run(name, func(t *testing.T) {
			a := newAPIWithState(&definitions{set: tt.set}, tt.state)
			for _, path := range []string{"rules", "alerts"} {
				status, body := get(t, a, path, nil)
				require.Equal(t, http.StatusOK, status)
				require.Equal(t, tt.listed, strings.Contains(body, `"alertname":"Always"`), body)

				var response struct{ Warnings []string }
				require.NoError(t, json.Unmarshal([]byte(body), &response))
				require.Len(t, response.Warnings, len(tt.warnings))
				for i, want := range tt.warnings {
					require.Contains(t, response.Warnings[i], want)
				}
			}
		})
	}
}

func TestNoRules(t *testing.T) {
	noState := func(context.Context, string) ruler.TenantState { return ruler.TenantState{} }
	a := New(&definitions{}, noState, func(string) []string { return nil }, defaultInterval,
		parser.NewParser(parser.Options{}), nil)
	for path, want := range map[string]string{
		"rules":         `{"groups":[]}`,
		"alerts":        `{"alerts":[]}`,
		"alertmanagers": `{"activeAlertmanagers":[],"droppedAlertmanagers":[]}`,
	} {
		_, body := get(t, a, path, nil)
		require.JSONEq(t, `{"status":"success","data":`+want+`}`, body)
	}
	_, body := get(t, newAPI(&definitions{}, nil), "alertmanagers", nil)
	require.Contains(t, body, `"activeAlertmanagers":[{"url":"http://alertmanager:9093/api/v2/alerts"}]`)
}

func TestGroups(t *testing.T) {
	set := testSet()
	states := evaluated(t, set).states(t, set.Version)[:2]
	states[1].BehindSeconds = 90
	states[1].Missed = []ruler.Missed{
		{From: evalTime, To: evalTime.Add(time.Minute), Evaluations: 2, Reason: "no quorum"},
	}
	older := states[1]
	older.Ruler, older.EvaluatedUpTo = "ruler-0", evalTime.Add(-time.Minute)
	w := httptest.NewRecorder()
	r := httptest.NewRequestWithContext(tenant.WithID(t.Context(), "a"), http.MethodGet, "/api/v1/rule_groups", nil)
	newAPI(&definitions{set: set}, append(states, older), "ruler-2").ServeGroups(w, r)
	require.Equal(t, http.StatusOK, w.Code)
	var resp groupsResponse
	require.NoError(t, json.Unmarshal(w.Body.Bytes(), &resp))
	require.Equal(t, []string{"ruler-2"}, resp.Unreachable)
	require.Len(t, resp.Groups, 4)
	got := resp.Groups[1]
	require.Equal(t, "ruler-1", got.Ruler)
	require.Equal(t, evalTime, *got.EvaluatedUpTo)
	require.True(t, states[1].AlertsCurrentUntil.Equal(got.AlertsCurrentUntil))
	require.Equal(t, states[1].Missed, got.Missed)
	require.InDelta(t, 90, got.BehindSeconds, 0)
	require.InDelta(t, 60, got.IntervalSeconds, 0)
	require.Equal(t, groupProgress{Namespace: "team/a", Name: "records", IntervalSeconds: 60, Rules: 2}, resp.Groups[2])

	w = httptest.NewRecorder()
	newAPI(&definitions{}, nil).ServeGroups(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
	require.Equal(t, http.StatusUnauthorized, w.Code)
}

func TestWarnsAboutOutdatedAlerts(t *testing.T) {
	set := testSet()
	current := evaluated(t, set).states(t, set.Version)
	outdated := current[1]
	outdated.Ruler, outdated.EvaluatedUpTo = "ruler-2", evalTime.Add(-time.Minute)
	outdated.AlertsCurrentUntil = time.Now().Add(-time.Second)
	warning := fmt.Sprintf(`outdated in 1 of 4 rule groups, such as \"%s\" in \"%s\"`,
		outdated.Name, outdated.Namespace)
	moved := slices.Replace(slices.Clone(current), 1, 2, outdated)

	for _, path := range []string{"rules", "alerts"} {
		_, body := get(t, newAPI(&definitions{set: set}, moved), path, nil)
		require.Contains(t, body, warning)

		_, body = get(t, newAPI(&definitions{set: set}, append(slices.Clone(current), outdated)), path, nil)
		require.NotContains(t, body, "warnings", "the previous owner still reports the current state")
	}
}

// A ruler that has left the ring is not contacted. Its groups cause a warning until another ruler
// takes them over.
func TestWarnsAboutUnownedGroups(t *testing.T) {
	set := testSet()
	_, warnings := discovered(t, newAPI(&definitions{set: set}, nil))
	require.Len(t, warnings, 1)
	require.Contains(t, warnings[0], `4 of 4 rule groups, such as "late" in "team b", because no ruler evaluates`)
	for i := range set.Groups {
		set.Groups[i].ChangedAt = time.Now().UnixMilli()
	}
	_, warnings = discovered(t, newAPI(&definitions{set: set}, nil))
	require.Len(t, warnings, 1, "new and edited groups are no exception")
}

func TestOnlyTheTimeDecidesAboutAlertWarnings(t *testing.T) {
	var (
		past, future = time.Now().Add(-time.Second), time.Now().Add(time.Hour)
		evaluated    = ruler.RuleState{Name: "A", Health: "ok", State: "inactive"}
		unknown      = ruler.RuleState{Name: "A", Health: "unknown", State: "unknown"}
		failed       = ruler.RuleState{Name: "A", Health: "err", State: "unknown"}
		replaced     = ruler.RuleState{Name: "r", Health: "ok"} // from a version without the alerting rule
	)
	for name, c := range map[string]struct {
		rule             ruler.RuleState
		until            time.Time
		cause, loadError string
		want             string // empty if there must be no warning
	}{
		"current":                  {rule: evaluated, until: future},
		"current, with a cause":    {rule: evaluated, until: future, cause: "of a test"},
		"edited, alerts inherited": {rule: unknown, until: future},
		"late":                     {rule: evaluated, until: past, want: "the evaluation is late"},
		"late, with a cause":       {rule: evaluated, until: past, cause: "of a test", want: "of a test"},
		"omitted alerts":           {rule: evaluated, cause: "of their size", want: "of their size"},
		"new rule or restart":      {rule: unknown, want: "a rule has not been evaluated"},
		"failed restore":           {rule: failed, want: "a rule has not been evaluated"},
		"pending edit":             {rule: replaced, until: future, want: "a rule has not been evaluated"},
		"edit without memory":      {rule: replaced, until: future, loadError: "full", want: "full"},
	} {
		set := testSet()
		set.Groups = set.Groups[:1]
		g := &set.Groups[0]
		g.Rules[0].Record, g.Rules[0].Alert, g.ChangedAt = "", "A", time.Now().UnixMilli()
		a := newAPI(&definitions{set: set}, []ruler.GroupState{{
			Namespace: g.Namespace, Name: g.Name, Version: set.Version - 1, Rules: []ruler.RuleState{c.rule},
			AlertsCurrentUntil: c.until, AlertsCause: c.cause, LoadError: c.loadError,
		}})

		for _, path := range []string{"rules", "alerts"} {
			status, body := get(t, a, path, nil)
			require.Equal(t, http.StatusOK, status, body)
			require.Equal(t, c.want != "", strings.Contains(body, "may be missing"), "%s: %s", name, body)
			require.Equal(t, c.want != "", strings.Contains(body, "because "+c.want), "%s: %s", name, body)
		}
	}
}

func TestAlertWarningsAreLimited(t *testing.T) {
	var v view
	for i := range 100 {
		v.groups = append(v.groups, group{state: &ruler.GroupState{AlertsCause: fmt.Sprint("cause ", i/2)}})
	}
	warnings := v.alertWarnings(time.Now())
	require.Len(t, warnings, maxAlertWarnings)
	require.Regexp(t, "in 2 of 100 rule groups.*cause 1$", warnings[1])
}

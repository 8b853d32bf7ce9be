package querier

import (
	"encoding/json"
	"net/http"
	"testing"

	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

// Endpoints about the state of a Prometheus server must return valid, empty responses. They must
// not expose details of the process.
func TestServerStatusEndpointsAreEmpty(t *testing.T) {
	cfg := testConfig(t)
	cfg.BuildInfo = build
	q, err := newStack(cfg, nil, &tsdbExtras{t: t}, nil, nil, noLimits, clock, nopLog)
	require.NoError(t, err)
	for path, want := range map[string]string{
		"rules":                `{"groups":[]}`,
		"rules?type=alert":     `{"groups":[]}`,
		"rules?group_limit=1":  `{"groups":[]}`,
		"alerts":               `{"alerts":[]}`,
		"alertmanagers":        `{"activeAlertmanagers":[],"droppedAlertmanagers":[]}`,
		"targets":              `{"activeTargets":[],"droppedTargets":[],"droppedTargetCounts":{}}`,
		"targets?state=active": `{"activeTargets":[],"droppedTargets":[],"droppedTargetCounts":null}`,
		"targets/metadata":     `[]`,
		"scrape_pools":         `{"scrapePools":[]}`,
		"notifications":        `[]`,
		"status/config":        `{"yaml":"global:\n  scrape_interval: 1m\n  evaluation_interval: 1m\n"}`,
		"status/flags":         `{"storage.tsdb.retention.time":"100y"}`,
		"status/walreplay":     `{"min":0,"max":0,"current":0}`,
		"status/runtimeinfo": `{"startTime":"2026-03-01T12:00:00Z","CWD":"","hostname":"","serverTime":"2026-03-01T12:00:00Z",
			"reloadConfigSuccess":true,"lastConfigTime":"2026-03-01T12:00:00Z","corruptionCount":0,"goroutineCount":0,
			"GOMAXPROCS":0,"GOMEMLIMIT":0,"GOGC":"","GODEBUG":"","storageRetention":"100y"}`,
		// Without "features" and "application", Grafana treats the server as a Prometheus of this
		// version with read-only rules.
		"status/buildinfo": `{"version":"3.15.0","revision":"abc","branch":"","buildUser":"","buildDate":"","goVersion":"go1.26"}`,
	} {
		w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, path, nil)
		require.Equal(t, http.StatusOK, w.Code, path)
		require.JSONEq(t, `{"status":"success","data":`+want+`}`, w.Body.String(), path)
	}
	w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "notifications/live", nil)
	require.Equal(t, http.StatusNoContent, w.Code, "status 204 stops an EventSource from reconnecting")
}

// The handlers in Options.Rules must serve their endpoints in the Prometheus format, and the build
// info must show Grafana that rules are editable.
func TestRuleEndpointsUseConfiguredHandlers(t *testing.T) {
	cfg := testConfig(t)
	cfg.BuildInfo = build
	cfg.Rules = map[string]func(*http.Request, string) (v1.Response, error){
		"rules": func(r *http.Request, id string) (v1.Response, error) {
			if r.Form.Get("type") != "" {
				return v1.Response{}, errkind.New(errkind.Invalid, "no such type")
			}
			return v1.Response{Status: "success", Data: id, Warnings: []string{"a ruler is unreachable"}}, nil
		},
	}
	q, err := newStack(cfg, nil, &tsdbExtras{t: t}, nil, nil, noLimits, clock, nopLog)
	require.NoError(t, err)
	for path, want := range map[string]string{
		"rules":           `{"status":"success","data":"t1","warnings":["a ruler is unreachable"]}`,
		"rules?type=x":    `{"status":"error","errorType":"bad_data","error":"no such type"}`,
		"rules?match[]=%": `{"status":"error","errorType":"bad_data","error":"parse request parameters: invalid URL escape \"%\""}`,
		"alerts":          `{"status":"success","data":{"alerts":[]}}`,
		"status/buildinfo": `{"status":"success","data":{"version":"3.15.0","revision":"abc","branch":"","buildUser":"","buildDate":"",
			"goVersion":"go1.26","features":{"ruler_config_api":"true"}}}`,
	} {
		require.JSONEq(t, want,
			querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, path, nil).Body.String(), path)
	}
}

// The features endpoint must report optional features as enabled only if they are configured.
func TestFeatures(t *testing.T) {
	for _, on := range []bool{false, true} {
		cfg := testConfig(t)
		cfg.EnablePromQLExperimentalFunctions, cfg.AdminAPI = on, on
		limits := tenant.StaticLimits(tenant.Values{StartTimestamps: on})
		q, err := newStack(cfg, nil, &tsdbExtras{t: t}, nil, nil, limits, clock, nopLog)
		require.NoError(t, err)
		var got struct {
			Data map[string]map[string]bool `json:"data"`
		}
		w := querytest.Do(t, q.Handler("/prometheus"), http.MethodGet, "features", nil)
		require.NoError(t, json.Unmarshal(w.Body.Bytes(), &got))
		require.True(t, got.Data["promql_functions"]["rate"])
		require.Equal(t, on, got.Data["promql_functions"]["sort_by_label"])
		require.True(t, got.Data["promql"]["at_modifier"])
		require.True(t, got.Data["api"]["query_stats"])
		require.Equal(t, on, got.Data["api"]["admin"])
		require.Equal(t, on, got.Data["tsdb"]["st_storage"])
	}
}

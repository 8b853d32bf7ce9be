package app

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler/backtest"
	"github.com/duramendb/duramen/tenant"
)

var (
	backtestLength = flag.Duration("backtest.length", 2*time.Hour, "Simulated time for which the ruler runs.")
	backtestSeed   = flag.Uint64("backtest.seed", 1, "Seed of the random samples.")
)

func (n *node) preview(tenantID string, form url.Values) (res response, result backtest.Result) {
	n.t.Helper()
	res = n.do("POST", "/api/v1/rule_preview", strings.NewReader(form.Encode()), tenant.HeaderName, tenantID,
		"Content-Type", "application/x-www-form-urlencoded")
	require.NoError(n.t, json.Unmarshal([]byte(res.body), &result), res.body)
	return res, result
}

// firingSamples returns the times of the firing ALERTS samples of a rule, by the labels of the alert.
func (n *node) firingSamples(tenantID, alert string) map[string][]int64 {
	q, err := n.querier.QueryableOf(tenantID).Querier(0, time.Now().UnixMilli())
	require.NoError(n.t, err)
	defer q.Close()
	matchers, err := n.querier.Parser().ParseMetricSelector(`ALERTS{alertstate="firing",alertname="` + alert + `"}`)
	require.NoError(n.t, err)
	found, set := map[string][]int64{}, q.Select(n.t.Context(), true, nil, matchers...)
	for set.Next() {
		key := labels.NewBuilder(set.At().Labels()).Del("__name__", "alertstate").Labels().String()
		for it := set.At().Iterator(nil); it.Next() == chunkenc.ValFloat; {
			if at, v := it.At(); !value.IsStaleNaN(v) {
				found[key] = append(found[key], at)
			}
		}
	}
	require.NoError(n.t, set.Err())
	return found
}

// TestBacktestEqualsRuler runs a single node in fake time. No label template may expand to an empty text:
// Prometheus omits such a label from the alert, but writes the template itself to ALERTS.
func TestBacktestEqualsRuler(t *testing.T) {
	const interval, offset = time.Minute, time.Minute
	definitions := []string{
		`expr: '1'`,
		`expr: load > 50, labels: {severity: page, host: 'h{{ $labels.i }}', i: ''}`,
		`expr: load > 40, for: 150s, keep_firing_for: 2m`,
		`expr: 'avg by (zone) (avg_over_time(load[5m])) > 50', for: 3m`,
		`expr: load > 30, for: 1m, labels: {level: '{{ if gt $value 70.0 }}high{{ else }}low{{ end }}'}`,
		`expr: load > 40, labels: {level: '{{ if gt $value 70.0 }}high{{ end }}'}`,
		`expr: load > 80, labels: {n: '{{ query "count(load > 50)" | first | value }}'}`,
		`expr: load @ end() > load @ start() offset 3m, keep_firing_for: 90s`,
		`expr: 'max_over_time(delta(load[2m])[5m:]) > 60'`,
		`expr: 'topk(2, load)', for: 2m`,
		`expr: 'absent(load{i="0"})'`,
	}
	withPushNode(t, func(t *testing.T, n *pushNode) {
		n.without = []string{"http server", "health", "clock"}
		n.restart(0)
		for i, text := range definitions {
			definitions[i] = fmt.Sprintf("{alert: A%d, %s}", i, text)
		}
		res := n.do("POST", "/api/v1/rules/n",
			strings.NewReader("{name: g, rules: ["+strings.Join(definitions, ",")+"]}"), tenant.HeaderName, "a")
		require.Equal(t, http.StatusAccepted, res.status, res.body)

		random, levels := rand.New(rand.NewPCG(*backtestSeed, 0)), make([]float64, 6)
		for range *backtestLength / (40 * time.Second) {
			at := time.Now().UnixMilli() // No sample may be late, because queries in templates have no offset.
			var request prompb.WriteRequest
			for i := range levels {
				if r := random.IntN(20); r == 0 {
					levels[i] = math.Float64frombits(value.StaleNaN)
				} else if r < 6 || levels[i] == 0 {
					levels[i] = 100 * random.Float64()
				}
				request.Timeseries = append(request.Timeseries, prompb.TimeSeries{
					Labels: []prompb.Label{
						{Name: "__name__", Value: "load"},
						{Name: "i", Value: fmt.Sprint(i)},
						{Name: "zone", Value: fmt.Sprint(i % 2)},
					},
					Samples: []prompb.Sample{{Timestamp: at, Value: levels[i]}},
				})
			}
			n.write("a", &request)
			n.pass(40 * time.Second)
		}

		evaluations := n.firingSamples("a", "A0")[`{alertname="A0"}`]
		require.InDelta(t, int(*backtestLength/interval), len(evaluations), 1)
		timeOf := func(ms int64) []string { return []string{time.UnixMilli(ms).Add(offset).Format(time.RFC3339Nano)} }
		for i, rule := range definitions {
			res, result := n.preview("a", url.Values{
				"rule": {rule}, "start": timeOf(evaluations[0]), "end": timeOf(slices.Max(evaluations)),
			})
			require.Positive(t, result.Firings, "%s: %s", rule, res.body)
			got, samples := map[string][]int64{}, 0
			for _, a := range result.Alerts {
				for _, p := range a.Periods {
					for at := p.FiredAt; at.Before(cmp.Or(p.ResolvedAt, result.End.Add(1))); at = at.Add(interval) {
						got[a.Labels.String()] = append(got[a.Labels.String()], at.Add(-offset).UnixMilli())
						samples++
					}
				}
			}
			require.Equal(t, n.firingSamples("a", fmt.Sprint("A", i)), got, rule)
			t.Logf("A%d: %d firings, %d samples", i, result.Firings, samples)
		}
	})
}

func TestBacktestObeysTenantLimits(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir(), "-limits.overrides-file="+writeFile(t, `overrides:
  retention: {retention_period: 20m30s}
  blocked: {blocked_queries: [{pattern: '.*absent.*', regex: true, reason: too slow}]}
  length: {max_query_length: 10m}`)))
	for id, want := range map[string]string{
		"other":     `"firings":1,`,
		"retention": `"firings":0,.*retention period of 20m`,
		"length":    `"firings":0,.*max_query_length`,
		"blocked":   `"error":.*too slow`,
	} {
		n.writeMinutes(id, 19, time.Now())
		res, _ := n.preview(id, url.Values{"rule": {"{alert: A, expr: absent(m)}"}})
		require.Regexp(t, want, res.body, id)
	}

	res, _ := n.preview("other", url.Values{"rule": {`{alert: A, expr: 'quantile(2, m)'}`}})
	require.Contains(t, res.body, "PromQL warning")
	res, _ = n.preview("other", url.Values{"rule": {`{alert: A, expr: 'absent(m{push_group="a"})'}`}})
	require.Contains(t, res.body, `"exported_push_group":"a"`)
}

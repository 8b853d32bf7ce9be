package compare

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

// describe returns the expression of each query, or the reason why it was not equal.
func describe(o outcome) (all []string) {
	for _, q := range o.Queries {
		switch {
		case q.Message != "":
			all = append(all, q.Message)
		case q.Instant:
			all = append(all, "instant "+q.Expr)
		default:
			all = append(all, q.Expr)
		}
	}
	return all
}

func testInputs(t *testing.T, s systems) {
	o := s.run(t, "testdata", "testdata/v2.json",
		file(t, "rows", "\xef\xbb\xbf"+`{"rows": [{"panels": [{"targets": [{"expr": "'a'", "instant": true},
			{"expr": "1", "instant": true}, {"expr": "latency", "instant": true}]}]}]}`),
		file(t, "object.json", `{"kind": "PrometheusRule", "metadata": {"name": "a"},
			"spec": {"groups": [{"name": "g", "rules": [{"alert": "Down", "expr": "up == 0"}]}]}}`),
		file(t, "mimirtool", "namespace: n\ngroups: [{name: g, source_tenants: [b, a], rules: [{expr: up}]}]"),
		file(t, "frontend.json", `{"msg":"started"}
			{"msg":"query stats","user":"same","path":"/prometheus/api/v1/query","param_query":"up[2m]"}
			{"msg":"query stats","user":"other","path":"/prometheus/api/v1/query","param_query":"gap"}`))
	require.Equal(t, 0, o.code, o.stderr)
	require.Equal(t, []string{
		`instant group by (pod) (last_over_time(up{job="api"}[1200s]))`,
		`rate(requests_total{pod=~"(a\\.1|b\\.2|c\\.10)"}[6m])`, "the query is hidden in the panel",
		`up{pod=~"a\\.1"}`, `up{pod=~"b\\.2"}`, `up{pod=~"c\\.10"}`, `the data source has the type "loki"`, "precise",
		"the library panel is not in the file; export the dashboard for another Grafana instance", "resets(up[1200s])",

		`up{job="db",pod!="x"}`, `up{job="api",pod!="x"}`, `the data source has the type "loki"`, `gap{pod!="x"}`,

		"instant 'a'", "instant 1", "instant latency", "up == 0",
		"the group has source_tenants; compare it with -tenant='a|b'", "instant up[2m]", "lines of other tenants: 1",
	}, describe(o))

	o = s.run(t, "testdata/classic.json", "-var", "job=db", "-var", "__rate_interval=2m")
	require.Contains(t, describe(o), `rate(requests_total{pod=~"d"}[2m])`)
	o = s.run(t, "testdata/classic.json", "-var", "job=$__all")
	require.Subset(t, describe(o), []string{`up{pod=~"a\\.1"}`, `up{pod=~"d"}`}, "one view per job")
	require.Equal(t, 2, s.run(t, "testdata", "-var", "jbo=db").code)
}

func testVariables(t *testing.T, s systems) {
	const pods = `"query": "label_values(requests_total, pod)"`
	for _, c := range [][2]string{
		{pods + `, "current": {"value": "b.2"}`, "b.2"},
		{pods + `, "sort": 4`, "c.10"},
		{pods + `, "multi": true, "current": {"value": ["a.1", "gone", "b.2"]}`, `(a\\.1|b\\.2)`},
		{pods + `, "includeAll": true, "allValue": ".+"`, ".+"},
		{pods + `, "regex": "/(?<text>B).(?<value>.*)/i"`, "2"},
		{pods + `, "regex": "/^(?!a)/", "current": {"value": "saved"}`, "saved"},
		{`"query": "label_values(up{job=\"db\",pod=\"d\"}, cluster)"`, ""},
		{`"query": "query_result(topk(1, requests_total))", "regex": "/pod=\"(.*?)\"/"`, "c.10"},
		{`"query": "metrics(^req)"`, "requests_total"},
		{`"query": "label_names()", "regex": "p.*"`, "pod"},
		{`"query": "precise", "regex": "/job=\"(.*)\",pod/"`, "db"},
	} {
		all := describe(s.run(t, file(t, "a.json", fmt.Sprintf(`{"panels": [{"targets": [{"expr": "up{a=~\"$v\"}"}]}],
			"templating": {"list": [{"name": "v", "type": "query", %s}]}}`, c[0]))))
		require.Contains(t, all, `up{a=~"`+c[1]+`"}`, c[0])
	}
}

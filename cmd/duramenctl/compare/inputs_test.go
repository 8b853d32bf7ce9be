package compare

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestOtherObjectsNextToRulesAreReported(t *testing.T) {
	const rule = "{kind: PrometheusRule, metadata: {name: r}, spec: {groups: [{name: g, rules: [{expr: up}]}]}}"
	const unsupported = "unsupported Kubernetes object "
	for object, want := range map[string]string{
		`{kind: ConfigMap, metadata: {name: d}, data: {a: "{\"expr\": \"up\"}"}}`:    unsupported + "(ConfigMap d)",
		`{kind: GrafanaDashboard, metadata: {name: d}, spec: {json: '{"expr":""}'}}`: "(GrafanaDashboard d)",
		`{kind: VMRule, spec: {groups: [{rules: [{expr: up}]}]}}`:                    unsupported + "(VMRule)",
		`{kind: GrafanaDashboard, spec: {gzipJson: H4sI}}`:                           "",
	} {
		list := "{kind: List, items: [" + object + "," + rule + "]}"
		for _, content := range []string{rule + "\n---\n" + object, list} {
			c, in := &command{}, &input{path: "a.yaml"}
			err := c.readRules(in, []byte(content))
			if want != "" {
				require.ErrorContains(t, err, want)
				continue
			}
			require.NoError(t, err)
			require.Len(t, in.queries, 1)
			require.Equal(t, []string{"a.yaml: Kubernetes objects of these kinds were ignored: GrafanaDashboard"},
				c.report.Warnings)
		}
	}
}

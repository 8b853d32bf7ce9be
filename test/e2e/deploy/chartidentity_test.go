package deploy

import (
	"encoding/json"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestChartRejectsAliasesWithTheSameName(t *testing.T) {
	for values, message := range map[string]string{
		"longTerm.nameOverride=duramen,longTerm.fullnameOverride=a": "set a different nameOverride",
		"longTerm.fullnameOverride=r-duramen":                       "set a different fullnameOverride",
	} {
		_, err := output(t, helmPath(t), "template", "r", parentChart(t), "--set="+values)
		require.ErrorContains(t, err, message)
	}
	renderChart(t, parentChart(t), "longTerm: {fullnameOverride: a, nameOverride: duramen, namespaceOverride: b}")
}

// "helm template" cannot look up objects, so the parent chart passes one to the check.
func TestChartRejectsUpgradeThatLeavesVolumes(t *testing.T) {
	type fields = map[string]any
	parent := parentChart(t)
	require.NoError(t, os.Mkdir(filepath.Join(parent, "templates"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(parent, "templates", "check.yaml"),
		[]byte(`{{ include "duramen.checkInstalled" (list .Subcharts.longTerm (list .Values.installed)) }}`), 0o600))

	for name, tc := range map[string]struct{ release, alias, recorded, values, message string }{
		"unchanged":           {"r", "longTerm", "a", "namespaceOverride=a", ""},
		"chart 0.2.0":         {"r", "", "", "shape=single", ""},
		"another release":     {"other", "old", "", "shape=single", ""},
		"added alias":         {"r", "old", "", "rollout.otherAliases={old}", ""},
		"renamed alias":       {"r", "old", "", "shape=single", `the alias "old" cannot change`},
		"alias and namespace": {"r", "old", "a", "namespaceOverride=b", `the alias "old" cannot change`},
		"first override":      {"r", "", "", "namespaceOverride=b", `in the namespace "home"`},
		"name and namespace":  {"r", "longTerm", "a", "fullnameOverride=b", `in the namespace "a"`},
	} {
		object := fields{"spec": fields{"selector": fields{"duramen/server": "true"}}}
		if tc.recorded != "" {
			object = fields{"data": fields{"namespace": tc.recorded}}
		}
		object["metadata"] = fields{
			"name": "any-members", "labels": fields{"duramen/chart": tc.alias},
			"annotations": fields{"meta.helm.sh/release-name": tc.release, "meta.helm.sh/release-namespace": "home"},
		}
		installed, err := json.Marshal(object)
		require.NoError(t, err)
		_, err = output(t, helmPath(t), "template", "r", parent, "--namespace=home", "--set=longTerm."+tc.values,
			"--set=duramen.enabled=false,unused.enabled=false", "--set-json=installed="+string(installed))
		if tc.message == "" {
			require.NoError(t, err, name)
		} else {
			require.ErrorContains(t, err, tc.message, name)
		}
	}
}

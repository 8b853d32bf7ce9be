package kubernetes

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestPlatform uses the chart with other tools.
func TestPlatform(t *testing.T) {
	requireCluster(t)
	// TestKubernetes leaves its releases running, and their pods would compete for the CPUs.
	run(t, "kubectl", "delete", "namespace", "cluster", "roles", "--ignore-not-found", "--wait=false")
	cluster, single, sub := newRelease(t, "argo-cluster"), newRelease(t, "argo-single"), newRelease(t, "subchart")
	cluster.useShape(t, "cluster")
	cluster.omitTokens()
	single.omitTokens()
	inParallel(t, "with", map[string]func(*testing.T){
		"Argo CD and a cluster":     cluster.testArgoCDRepair,
		"Argo CD and a single node": single.testArgoCDRepair,
		"a parent chart": func(t *testing.T) {
			sub.testSubchart(t)
			t.Run("PrometheusRule", sub.testPrometheusRules)
		},
	})
}

// testSubchart installs two aliases of the chart in one release, with IDs like those that OpenShift assigns.
func (r *release) testSubchart(t *testing.T) {
	parent := t.TempDir()
	require.NoError(t, os.CopyFS(filepath.Join(parent, "charts", "duramen"), os.DirFS(file("chart"))))
	for name, content := range map[string]string{
		"Chart.yaml": `
apiVersion: v2
name: platform
version: 1.0.0
dependencies: [{name: duramen, version: ">=0.0.0-0", alias: one}, {name: duramen, version: ">=0.0.0-0", alias: two}]`,
		"values.yaml": `
global: {storageClass: zonal, domain: example.net}
two: &shared
  namespaceOverride: subchart
  commonLabels: {team: platform}
  runAsUser: false
  podSecurityContext: {runAsUser: 54321, runAsGroup: 0, fsGroup: 54321}
  serviceAccount: {create: false, name: existing}
  topologySpreadConstraints: [{topologyKey: kubernetes.io/hostname, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]
  service: {port: 80}
one: {<<: *shared, fullnameOverride: duramen, service: {}, auth: {exposeWithoutTokens: true}}`,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(parent, name), []byte(content), 0o600))
	}
	r.kubectl(t, "create", "serviceaccount", "existing")
	upgrade := []string{"helm", "upgrade", "--install", "platform", parent}
	run(t, upgrade...)
	r.waitReady(t)
	run(t, "helm", "test", "platform")
	require.Equal(t, []string{"54321", "54321"}, r.get(t, "pods", "{.spec.securityContext.runAsUser}"))

	before := r.get(t, "pods", "{.metadata.uid}")
	run(t, upgrade...)
	for value, message := range map[string]string{
		"one.nameOverride=other":     `set nameOverride to "one"`,
		"one.fullnameOverride=other": "would delete StatefulSet duramen",
		"one.namespaceOverride=":     "namespaceOverride cannot change",
		"global.storageClass=other":  `cannot change from "zonal"`,

		"one.namespaceOverride=,one.fullnameOverride=other": "namespaceOverride cannot change",
	} {
		const faster = "--set=one.rollout.checkConfig=false,two.rollout.checkConfig=false"
		out, err := try(t, append(upgrade, faster, "--set="+value)...)
		require.Error(t, err, out)
		require.Contains(t, strings.ReplaceAll(out, `\"`, `"`), message)
	}
	require.Equal(t, before, r.get(t, "pods", "{.metadata.uid}"))
}

// testPrometheusRules runs the pipeline of docs/how-to/rules-from-kubernetes.md.
func (r *release) testPrometheusRules(t *testing.T) {
	r.apply(t, `
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: prometheusrules.monitoring.coreos.com}
spec:
  group: monitoring.coreos.com
  scope: Namespaced
  names: {kind: PrometheusRule, plural: prometheusrules}
  versions:
    - name: v1
      served: true
      storage: true
      schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}`)
	r.kubectl(t, "wait", "crd/prometheusrules.monitoring.coreos.com", "--for=condition=Established")
	r.apply(t, run(t, r.helm("template", "duramen", file("chart"), "--set=prometheusRule.enabled=true",
		"--show-only=templates/monitoring.yaml")...)+`
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {name: shop}
spec: {groups: [{name: g, partial_response_strategy: warn, rules: [{record: answer, expr: 42}]}]}`)

	url := "-url=" + r.url("read")
	pipe := func(flags, command string) []string {
		return []string{"sh", "-c", "kubectl get prometheusrules -A --chunk-size=0 " + flags +
			" | duramenctl rules " + command + " " + url + " -tenant=test -prune-kubernetes -"}
	}
	list := []string{"duramenctl", "rules", "list", url, "-tenant=test"}
	run(t, pipe("-o yaml", "load")...)
	require.Contains(t, run(t, list...), "kubernetes/subchart/shop")

	for _, failure := range []string{"--as=unknown", "--server=https://127.0.0.1:1", "| head -n 100"} {
		out, err := try(t, pipe("-o yaml "+failure, "load")...)
		require.Error(t, err, out)
		t.Log(out)
	}
	require.Empty(t, run(t, pipe("-o json", "diff")...))

	r.kubectl(t, "delete", "prometheusrule", "shop")
	require.Contains(t, run(t, pipe("-o yaml", "load")...), "1 groups changed")
	require.NotContains(t, run(t, list...), "kubernetes/subchart/shop")
}

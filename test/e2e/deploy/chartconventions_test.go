package deploy

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"
)

const conventionalValues = `
nameOverride: app
fullnameOverride: full
namespaceOverride: elsewhere
commonLabels: {team: "1", app.kubernetes.io/managed-by: platform}
commonAnnotations: {owner: "true"}
global: {imageRegistry: mirror.example.net, imagePullSecrets: [a, {name: b}], storageClass: fast, unknown: {a: 1}}
image: {repository: example.net:5000/team/duramen, tag: v, pullSecrets: [a]}
imagePullSecrets: [{name: c}]
serviceAccount: {name: full-account}
service: {port: 80}
podSecurityContext: {fsGroup: 1000680000}
containerSecurityContext: {readOnlyRootFilesystem: false}
priorityClassName: high
nodeSelector: {pool: metrics, zone: any}
tolerations: [{key: dedicated}]
zones: [{name: a, nodeSelector: {zone: a}}, {name: b, nodeSelector: {zone: b}}, {name: c, nodeSelector: {zone: c}}]
affinity:
  nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1}]}
  podAntiAffinity: {requiredDuringSchedulingIgnoredDuringExecution: [{topologyKey: rack}]}
topologySpreadConstraints: [{topologyKey: rack, maxSkew: 1, whenUnsatisfiable: DoNotSchedule}]
initContainers: [{name: init, image: extra}]
extraContainers: [{name: sidecar, image: extra}]
`

// field returns the value at a path of map keys, or nil.
func field(value any, path ...string) any {
	for _, key := range path {
		fields, _ := value.(map[string]any)
		value = fields[key]
	}
	return value
}

func items(value any, path ...string) []any {
	list, _ := field(value, path...).([]any)
	return list
}

// findPods returns all pods and pod templates, regardless of the kind that contains them.
func findPods(values ...any) (pods []any) {
	for _, value := range values {
		if field(value, "spec", "containers") != nil {
			pods = append(pods, value)
		} else if fields, ok := value.(map[string]any); ok {
			for _, child := range fields {
				pods = append(pods, findPods(child)...)
			}
		}
	}
	return pods
}

// renderChart returns the objects of a chart by KIND/NAME, and their text.
func renderChart(t *testing.T, chart, values string, flags ...string) (map[string]any, string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "values.yaml")
	require.NoError(t, os.WriteFile(file, []byte(values), 0o600))
	out, err := output(t, helmPath(t), append([]string{"template", "r", chart, "--values", file}, flags...)...)
	require.NoError(t, err)
	objects := map[string]any{}
	for d := yaml.NewDecoder(bytes.NewReader(out)); ; {
		var o any
		err := d.Decode(&o)
		if errors.Is(err, io.EOF) {
			return objects, string(out)
		}
		require.NoError(t, err)
		id := fmt.Sprint(field(o, "kind"), "/", field(o, "metadata", "name"))
		require.Nil(t, objects[id], "%s is defined twice", id)
		objects[id] = o
	}
}

func requireField(t *testing.T, want string, value any, path ...string) {
	t.Helper()
	got, err := yaml.Marshal(field(value, path...))
	require.NoError(t, err)
	require.YAMLEq(t, want, string(got), "%s of %v", path, field(value, "metadata"))
}

func TestChartAppliesValuesToEveryObject(t *testing.T) {
	digest := "sha256:" + strings.Repeat("a", 64)
	var all strings.Builder
	for _, values := range []string{
		allFeatures + ",shape=roles", "bucket.backend=s3,shape=cluster",
		"backup.enabled=true,backup.destination=/b,auth.credentials[0].name=a",
	} {
		objects, text := renderChart(t, repoPath(t, "deploy/helm"), conventionalValues,
			"--namespace=release-namespace", "--set="+values+",runAsUser=false,image.digest="+digest)
		all.WriteString(text)
		for id, o := range objects {
			require.Regexp(t, "/full(-|$)", id)
			requireField(t, "elsewhere", o, "metadata", "namespace")
			for _, owner := range append(findPods(o), o) {
				requireField(t, `"1"`, owner, "metadata", "labels", "team")
				requireField(t, "app", owner, "metadata", "labels", "app.kubernetes.io/name")
				requireField(t, "platform", owner, "metadata", "labels", "app.kubernetes.io/managed-by")
				requireField(t, `"true"`, owner, "metadata", "annotations", "owner")
			}
			for _, claim := range items(o, "spec", "volumeClaimTemplates") {
				requireField(t, "fast", claim, "spec", "storageClassName")
			}
			for _, pod := range findPods(o) {
				checkConventionalPod(t, pod, "mirror.example.net/team/duramen:v@"+digest)
			}
		}
		require.NotContains(t, fmt.Sprint(objects["HTTPRoute/full"], objects["Pod/full-test"]), "9009")
	}
	for _, text := range []string{"release-namespace", "r-app", "r-duramen", "runAsUser", "e+09"} {
		require.Zero(t, strings.Count(all.String(), text), text)
	}

	templates, err := filepath.Glob(repoPath(t, "deploy/helm/templates/*.yaml"))
	require.NoError(t, err)
	for _, path := range templates {
		// Without a cluster, these two templates create no object.
		if name := filepath.Base(path); name != "validate.yaml" && name != "namespace.yaml" {
			require.NotZero(t, strings.Count(all.String(), "/templates/"+name), "enable %s in allFeatures", name)
		}
	}
}

func checkConventionalPod(t *testing.T, pod any, image string) {
	t.Helper()
	requireField(t, "[{name: a}, {name: b}, {name: c}]", pod, "spec", "imagePullSecrets")
	requireField(t, "1000680000", pod, "spec", "securityContext", "fsGroup")
	requireField(t, "true", pod, "spec", "securityContext", "runAsNonRoot")
	requireField(t, "high", pod, "spec", "priorityClassName")
	requireField(t, "metrics", pod, "spec", "nodeSelector", "pool")
	requireField(t, "[{key: dedicated}]", pod, "spec", "tolerations")
	spec, labels := field(pod, "spec"), field(pod, "metadata", "labels")
	require.NotNil(t, field(spec, "affinity", "nodeAffinity"))
	require.Contains(t, []any{"full-account", "full-rollout"}, field(spec, "serviceAccountName"))
	extra := 0
	for _, c := range append(items(spec, "containers"), items(spec, "initContainers")...) {
		if field(c, "image") == "extra" {
			extra++
			continue
		}
		require.Equal(t, image, field(c, "image"))
		requireField(t, "{readOnlyRootFilesystem: false, allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}",
			c, "securityContext")
	}

	apart := items(spec, "affinity", "podAntiAffinity", "requiredDuringSchedulingIgnoredDuringExecution")
	if field(labels, "duramen/server") == nil {
		require.Zero(t, extra, "a Job with a sidecar never ends")
		require.Empty(t, apart)
		return
	}
	require.Equal(t, 2, extra)
	requireField(t, "rack", apart[0], "topologyKey")
	const component = "app.kubernetes.io/component"
	spread := items(spec, "topologySpreadConstraints")[0]
	requireField(t, "rack", spread, "topologyKey")
	require.Equal(t, field(labels, component), field(spread, "labelSelector", "matchLabels", component))
	if zone := field(labels, "duramen/zone"); zone != nil {
		require.Equal(t, zone, field(spec, "nodeSelector", "zone"))
		if field(labels, "duramen/ingester") != nil {
			require.Len(t, apart, 2)
			requireField(t, fmt.Sprintf("[{key: duramen/zone, operator: NotIn, values: [%s]}]", zone),
				apart[1], "labelSelector", "matchExpressions")
		}
	}
}

// The expected fields are those of release 0.2.0.
func TestChartKeepsImmutableFields(t *testing.T) {
	objects, _ := renderChart(t, repoPath(t, "deploy/helm"), conventionalValues, "--set=shape=roles,bucket.backend=s3",
		"--set=nameOverride=,fullnameOverride=,storageClass=old,ingester.podLabels.a=b")
	set := objects["StatefulSet/r-duramen-ingester-a"]
	requireField(t, "b", set, "spec", "template", "metadata", "labels", "a")
	requireField(t, `{app.kubernetes.io/name: duramen, app.kubernetes.io/instance: r, duramen/server: "true",
		app.kubernetes.io/component: ingester, duramen/ingester: "true", duramen/zone: a}`,
		set, "spec", "selector", "matchLabels")
	requireField(t, "r-duramen-members", set, "spec", "serviceName")
	requireField(t, `[{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: data},
		spec: {accessModes: [ReadWriteOnce], storageClassName: old, resources: {requests: {storage: 50Gi}}}}]`,
		set, "spec", "volumeClaimTemplates")
}

// "helm upgrade --reuse-values" omits the defaults that the installed chart did not have.
func TestChartRendersWithoutNewerDefaults(t *testing.T) {
	missing := strings.Fields(`nameOverride fullnameOverride namespaceOverride commonLabels commonAnnotations global
		image.registry image.digest imagePullSecrets serviceAccount.create serviceAccount.name serviceAccount.automount
		rbac service affinity podSecurityContext containerSecurityContext topologySpreadConstraints initContainers
		extraContainers rollout.podLabels rollout.resources rollout.existingServiceAccount rollout.checkConfig`)
	chart, values := repoPath(t, "deploy/helm"), "--set=shape=roles,bucket.backend=s3"
	_, want := renderChart(t, chart, "", values)
	_, got := renderChart(t, chart, "", values, "--set="+strings.Join(missing, "=null,")+"=null")
	require.Equal(t, want, got)
}

func TestChartConfiguresServicesAndExistingAccounts(t *testing.T) {
	objects, _ := renderChart(t, repoPath(t, "deploy/helm"), `
auth: {existingSecret: tokens}
serviceAccount: {create: false, name: servers}
rbac: {create: false}
rollout: {existingServiceAccount: hooks, checkConfig: false}
service:
  type: LoadBalancer
  annotations: {a: b}
  loadBalancerSourceRanges: [10.0.0.0/8]
  read: {nodePort: 30000, annotations: {c: d}}
  compactor: {type: ClusterIP}`)
	for id, o := range objects {
		require.NotRegexp(t, "^(ServiceAccount|Role)|-check", id)
		for _, pod := range findPods(o) {
			isHook := field(o, "kind") == "Job"
			requireField(t, map[bool]string{true: "hooks", false: "servers"}[isHook], pod, "spec", "serviceAccountName")
			require.Equal(t, isHook, field(pod, "spec", "automountServiceAccountToken"))
		}
	}
	read := objects["Service/r-duramen-read"]
	requireField(t, "{a: b, c: d}", read, "metadata", "annotations")
	requireField(t, "LoadBalancer", read, "spec", "type")
	requireField(t, "[10.0.0.0/8]", read, "spec", "loadBalancerSourceRanges")
	requireField(t, "[{name: http, port: 9009, targetPort: http, nodePort: 30000}]", read, "spec", "ports")
	for _, name := range []string{"compactor", "members"} {
		require.NotRegexp(t, "(?i)loadBalancer", objects["Service/r-duramen-"+name])
	}
}

// parentChart writes a chart with the subcharts duramen, longTerm and unused, and returns its directory.
func parentChart(t *testing.T) string {
	t.Helper()
	parent := t.TempDir()
	require.NoError(t, os.Mkdir(filepath.Join(parent, "charts"), 0o700))
	require.NoError(t, os.Symlink(repoPath(t, "deploy/helm"), filepath.Join(parent, "charts", "duramen")))
	require.NoError(t, os.WriteFile(filepath.Join(parent, "Chart.yaml"), []byte(`
apiVersion: v2
name: platform
version: 1.0.0
dependencies:
  - {name: duramen, version: ">=0.0.0-0", condition: duramen.enabled}
  - {name: duramen, version: ">=0.0.0-0", alias: longTerm}
  - {name: duramen, version: ">=0.0.0-0", alias: unused, condition: unused.enabled}`), 0o600))
	return parent
}

func TestChartWorksAsSubchart(t *testing.T) {
	objects, text := renderChart(t, parentChart(t), `
global: {imageRegistry: mirror.example.net, domain: example.net}
duramen: {enabled: true, runAsUser: false}
longTerm: {runAsUser: false}
unused: {enabled: false}`)

	require.NotRegexp(t, `unused|runAsUser|runAsGroup|fsGroup:|image: "duramen`, text)
	for name, alias := range map[string]string{"duramen": "duramen", "longterm": "longTerm"} {
		requireField(t, name, objects["Service/r-"+name+"-read"], "spec", "selector", "app.kubernetes.io/name")
		requireField(t, alias, objects["StatefulSet/r-"+name], "metadata", "labels", "duramen/chart")
		require.Contains(t, fmt.Sprint(objects["Job/r-"+name+"-prepare"]), "-chart="+alias)
	}
}

// Argo CD starts a later phase or wave only when all pods are ready.
func TestNoHookWaitsForReadyPodsInArgoCD(t *testing.T) {
	const phase, wave = "argocd.argoproj.io/hook", "argocd.argoproj.io/sync-wave"
	values := `{shape: cluster, bucket: {backend: s3}, commonAnnotations: {` + wave + `: "-3"}}`
	objects, installed := renderChart(t, repoPath(t, "deploy/helm"), values)
	for id, o := range objects {
		annotations := field(o, "metadata", "annotations")
		if hook := field(annotations, "helm.sh/hook"); hook != nil && hook != "test" {
			require.Contains(t, []any{"PreSync", "PreSync,Sync", "Sync"}, field(annotations, phase), id)
		}
		if field(annotations, phase) != "PreSync" {
			require.Equal(t, "-3", field(annotations, wave), id)
		}
	}
	_, upgraded := renderChart(t, repoPath(t, "deploy/helm"), values, "--is-upgrade")
	require.Equal(t, installed, upgraded, "Argo CD renders every change as an installation")
}

func TestChartAcceptsIdiomsOfOtherCharts(t *testing.T) {
	objects, text := renderChart(t, repoPath(t, "deploy/helm"), `
global: {storageClass: "-"}
podSecurityContext: {enabled: false, fsGroup: 1001}
containerSecurityContext: {enabled: true, capabilities: null}
serviceAccount: {name: "123", automountServiceAccountToken: true}
service: {read: {nodePort: 30000}}
nodeSelector: {pool: a, disk: ssd}
server: {nodeSelector: {pool: null}, podLabels: null}
extraEnvFrom: [{configMapRef: {name: proxy}}]`)
	set := objects["StatefulSet/r-duramen"]
	pod := field(set, "spec", "template", "spec")
	server := items(pod, "containers")[0]
	requireField(t, "{}", pod, "securityContext")
	requireField(t, "{disk: ssd}", pod, "nodeSelector")
	requireField(t, "true", pod, "automountServiceAccountToken")
	requireField(t, "{allowPrivilegeEscalation: false, readOnlyRootFilesystem: true}", server, "securityContext")
	requireField(t, "[{configMapRef: {name: proxy}}]", server, "envFrom")
	requireField(t, `""`, items(set, "spec", "volumeClaimTemplates")[0], "spec", "storageClassName")
	requireField(t, `"123"`, objects["ServiceAccount/123"], "metadata", "name")
	require.Contains(t, text, "-expect-storage-class=\n")
	require.NotContains(t, text, "nodePort")
}

func TestChartPassesDefaultsToTheOverridesFile(t *testing.T) {
	files := map[string]string{}
	for _, o := range ofKind(render(t, "defaults.retention_period=1y"), "ConfigMap") {
		files[o.Metadata.Name] = o.Data["overrides.yaml"]
	}
	require.YAMLEq(t, "{defaults: {retention_period: 1y}, overrides: {}}", files["duramen-overrides"])

	for values, want := range map[string]string{
		"defaults.retention_period=1y,overridesSecret=s":     "set only one of",
		"defaults.alertmanager_urls=https://a:b@example.net": "contains a secret",
	} {
		_, err := template(t, values)
		require.ErrorContains(t, err, want)
	}
}

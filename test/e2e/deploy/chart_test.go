package deploy

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/test/e2e/process"
)

// These tests need no cluster. "make suites ONLY=kubernetes" installs the chart on a real one.

// object holds the fields of a Kubernetes object that the tests check.
type object struct {
	Kind     string
	Metadata struct{ Name string }
	Data     map[string]string
	Spec     struct {
		Selector    map[string]any // a label map in a Service, matchLabels in other kinds
		PodSelector map[string]any `yaml:"podSelector"`
		Template    podTemplate
		Groups      []any
		Rules       []struct {
			HTTP struct{ Paths []ingressPath }
		}
	}
}

type podTemplate struct {
	Metadata struct{ Labels, Annotations map[string]string }
	Spec     struct {
		Containers []struct {
			Args []string
			Env  []struct{ Name, Value string }
		}
	}
}

type ingressPath struct {
	Path    string
	Backend struct{ Service struct{ Name string } }
}

// allFeatures are the values that enable every optional object.
const allFeatures = "bucket.backend=s3,bucket.s3.endpoint=s3.example.net,bucket.s3.bucket_name=metrics," +
	"auth.existingSecret=tokens,overrides.a.max_global_series_per_user=20000000,runAsUser=null," +
	"ingress.enabled=true,ingress.host=example.net,httpRoute.enabled=true,httpRoute.parentRefs[0].name=gateway," +
	"backup.enabled=true,backup.destination=gs://backups," +
	"podMonitor.enabled=true,prometheusRule.enabled=true,dashboards.enabled=true," +
	"distributor.autoscaling.enabled=true,querier.autoscaling.enabled=true"

// helmPath returns the path of Helm. Outside CI, it skips the test if Helm is not installed.
func helmPath(t *testing.T) string {
	t.Helper()
	path, err := process.Tool("helm")
	if err != nil && os.Getenv("CI") == "" {
		t.Skip("helm is not installed")
	}
	require.NoError(t, err)
	return path
}

// output runs a program, and returns its standard output. The error contains its error output.
func output(t *testing.T, program string, args ...string) ([]byte, error) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), program, args...).Output()
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		err = errors.Join(err, errors.New(string(out)+string(exit.Stderr)))
	}
	return out, err
}

func template(t *testing.T, values string) ([]byte, error) {
	t.Helper()
	return output(t, helmPath(t), "template", "duramen", repoPath(t, "deploy/helm"), "--set", values)
}

func render(t *testing.T, values string) (objects []object) {
	t.Helper()
	out, err := template(t, values)
	require.NoError(t, err)
	for d := yaml.NewDecoder(bytes.NewReader(out)); ; {
		var o object
		err := d.Decode(&o)
		if errors.Is(err, io.EOF) {
			return objects
		}
		require.NoError(t, err)
		objects = append(objects, o)
	}
}

func ofKind(objects []object, kinds ...string) []object {
	return slices.DeleteFunc(slices.Clone(objects), func(o object) bool { return !slices.Contains(kinds, o.Kind) })
}

// selected returns the workloads whose pods match the selector of o. ok is false if o has no selector.
func (o *object) selected(workloads []object) (matches []object, ok bool) {
	selector := o.Spec.Selector
	if selector == nil {
		selector = o.Spec.PodSelector
	}
	if labels, nested := selector["matchLabels"].(map[string]any); nested {
		selector = labels
	}
	return slices.DeleteFunc(slices.Clone(workloads), func(w object) bool {
		for name, value := range selector {
			if w.Spec.Template.Metadata.Labels[name] != value {
				return true
			}
		}
		return false
	}), selector != nil
}

func TestChartShapes(t *testing.T) {
	for shape, wantWorkloads := range map[string]int{"single": 1, "cluster": 3, "roles": 10} {
		t.Run(shape, func(t *testing.T) {
			values := allFeatures + ",shape=" + shape
			_, err := output(t, helmPath(t), "lint", "--strict", repoPath(t, "deploy/helm"), "--set", values)
			require.NoError(t, err)

			objects := render(t, values)
			workloads := ofKind(objects, "StatefulSet", "Deployment")
			require.Len(t, workloads, wantWorkloads)
			for _, o := range objects {
				if matches, ok := o.selected(workloads); ok {
					require.NotEmpty(t, matches, "%s %s selects no pod", o.Kind, o.Metadata.Name)
				}
			}
			for _, w := range workloads {
				matches, _ := w.selected(workloads)
				require.Len(t, matches, 1, "%s must select only its own pods", w.Metadata.Name)
				checkPodSettings(t, objects, w.Spec.Template)
			}
		})
	}
}

// checkPodSettings runs "duramen -config.check" with the flags, variables and files of a pod.
func checkPodSettings(t *testing.T, objects []object, pod podTemplate) {
	t.Helper()
	dir := t.TempDir()
	at := slices.IndexFunc(objects, func(o object) bool { return o.Metadata.Name == "duramen-overrides" })
	for name, content := range map[string]string{
		"config/duramen.yaml":      pod.Metadata.Annotations["duramen/config"],
		"overrides/overrides.yaml": objects[at].Data["overrides.yaml"],
		"auth/credentials.yaml":    "credentials: []",
	} {
		require.NoError(t, os.MkdirAll(filepath.Join(dir, filepath.Dir(name)), 0o700))
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600))
	}
	require.NotContains(t, pod.Metadata.Annotations["duramen/config"], "iam", "the values request no metadata service")

	expand := strings.NewReplacer("/etc/duramen", dir, "$(POD_IP)", "10.1.2.3", "$(POD_NAME)", "pod-0",
		"$(CLUSTER_KEY_0)", strings.Repeat("A", 32)).Replace
	var args, environment []string
	for _, arg := range pod.Spec.Containers[0].Args {
		args = append(args, expand(arg))
	}
	for _, e := range pod.Spec.Containers[0].Env {
		environment = append(environment, e.Name+"="+expand(e.Value))
	}
	checkSettings(t, args, environment)
}

func TestChartRejectsInvalidValues(t *testing.T) {
	const cluster = "shape=cluster,bucket.backend=s3,"
	for values, message := range map[string]string{
		"backup.enabled=true":               "backup.destination is required",
		"shape=large":                       "shape",
		"shape=cluster":                     "needs a bucket",
		"server.replicas=2":                 "replicas",
		"ingester.replicasPerZone=0":        "replicasPerZone",
		"server.storage=20":                 "storage",
		"settings.memberlist.join=a":        "settings.memberlist.join is set by the chart",
		"ingress.enabled=true":              "ingress.host is required",
		"clusterKey.secrets={same,same}":    "secrets",
		cluster + "zones[0].name=only-zone": "zones",

		cluster + "zones[0].name=a,zones[1].name=a,zones[2].name=b": `"a" is used twice`,
		`podLabels.app\.kubernetes\.io/name=a`:                      "is set by the chart",

		"commonLabels.duramen/server=x":          "is set by the chart",
		"server.podAnnotations.duramen/config=x": "is set by the chart",
		"settings.auth.external=true":            "use auth.exposeWithoutTokens",
		"serviceAccount.name=duramen-rollout":    "must differ",
		"rbac.create=false":                      "rollout.existingServiceAccount",
		"image.digest=latest":                    "digest",
		"securityContext.fsGroup=2000":           "move fsGroup to podSecurityContext",
		"rollout=null":                           "missing property 'rollout'",
		"runAsUser=true":                         "runAsUser",
	} {
		_, err := template(t, values)
		require.ErrorContains(t, err, message, values)
	}
	for _, release := range []string{"123", "a.b"} {
		_, err := output(t, helmPath(t), "template", release, repoPath(t, "deploy/helm"))
		require.ErrorContains(t, err, "must start with a letter")
	}
}

// GitOps tools render a chart repeatedly, and apply every difference.
func TestChartRendersNoSecret(t *testing.T) {
	values := allFeatures + ",shape=roles"
	require.Empty(t, ofKind(render(t, values), "Secret"))
	first, err := template(t, values)
	require.NoError(t, err)
	second, err := template(t, values)
	require.NoError(t, err)
	require.True(t, bytes.Equal(first, second))
}

// TestIngressRoutesEachEndpoint compares the Ingress with the table of endpoints in the API reference.
func TestIngressRoutesEachEndpoint(t *testing.T) {
	objects := render(t, allFeatures+",shape=roles")
	paths := ofKind(objects, "Ingress")[0].Spec.Rules[0].HTTP.Paths
	slices.SortFunc(paths, func(a, b ingressPath) int { return len(b.Path) - len(a.Path) })
	roleOf := map[string]any{}
	for _, s := range ofKind(objects, "Service") {
		roleOf[s.Metadata.Name] = s.Spec.Selector["app.kubernetes.io/component"]
	}

	reference, err := os.ReadFile(repoPath(t, "docs/reference/http-api.md"))
	require.NoError(t, err)
	row := regexp.MustCompile("(?m)^\\| (`/[^|]+) \\| [A-Z, ]+ \\| ((?:distributor|querier|ruler|compactor)[^|]*) \\|")
	rows := row.FindAllStringSubmatch(string(reference), -1)
	require.Greater(t, len(rows), 30)
	for _, m := range rows {
		for endpoint := range strings.SplitSeq(strings.ReplaceAll(m[1], "`", ""), ", ") {
			if strings.HasPrefix(endpoint, "/opentelemetry.proto.") {
				continue // An Ingress cannot mix gRPC with other protocols.
			}
			at := slices.IndexFunc(paths, func(p ingressPath) bool {
				return strings.HasPrefix(endpoint+"/", strings.TrimSuffix(p.Path, "/")+"/")
			})
			require.Contains(t, strings.Split(m[2], ", "), roleOf[paths[at].Backend.Service.Name], endpoint)
		}
	}
}

func TestChartLoadsAlertsAndDashboards(t *testing.T) {
	objects := render(t, allFeatures)
	data, err := os.ReadFile(repoPath(t, "deploy/prometheus/alerts.yml"))
	require.NoError(t, err)
	var alerts struct{ Groups []any }
	require.NoError(t, yaml.Unmarshal(data, &alerts))
	require.Equal(t, alerts.Groups, ofKind(objects, "PrometheusRule")[0].Spec.Groups)

	files, err := filepath.Glob(repoPath(t, "deploy/grafana/dashboards/*.json"))
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		require.True(t, slices.ContainsFunc(objects, func(o object) bool {
			return json.Valid([]byte(o.Data[filepath.Base(file)]))
		}), file)
	}
}

func TestChartHasTheProductVersion(t *testing.T) {
	version, err := os.ReadFile(repoPath(t, "internal/version/VERSION"))
	require.NoError(t, err)
	chart, err := os.ReadFile(repoPath(t, "deploy/helm/Chart.yaml"))
	require.NoError(t, err)
	want := strings.TrimSpace(string(version))
	require.Contains(t, string(chart), "\nversion: "+want+"\nappVersion: "+want+"\n")
}

func TestManifestsAreGenerated(t *testing.T) {
	helmPath(t)
	want, err := output(t, repoPath(t, "deploy/kubernetes/generate"))
	require.NoError(t, err)
	got, err := os.ReadFile(repoPath(t, "deploy/kubernetes/duramen.yaml"))
	require.NoError(t, err)
	require.True(t, bytes.Equal(want, got), `run "make generate"`)
}

func TestChartSchedulesAndMonitorsBackups(t *testing.T) {
	require.Empty(t, ofKind(render(t, "shape=single"), "CronJob"))
	for values, mountsVolume := range map[string]bool{
		allFeatures: false, "backup.enabled=true,backup.destination=gs://backups": true,
	} {
		objects := render(t, values)
		require.Len(t, ofKind(objects, "CronJob"), 1)
		server := ofKind(objects, "StatefulSet")[0]
		require.Contains(t, server.Spec.Template.Metadata.Annotations["duramen/config"], "max_age: 36h")

		out, err := template(t, values)
		require.NoError(t, err)
		require.Contains(t, string(out), "- -record\n")
		require.Contains(t, string(out), "activeDeadlineSeconds: 82800\n")
		require.Equal(t, mountsVolume, strings.Contains(string(out), "claimName: data-"+server.Metadata.Name+"-0"))
	}
}

package kubernetes

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/auth"
	"github.com/duramendb/duramen/test/poll"
)

// token is accepted for all requests by the releases with the test's own credentials.
const token = "test-token"

// bucketSettings returns the bucket section of the configuration for the cluster's MinIO server.
func bucketSettings(prefix string) string {
	return `{"backend": "s3", "prefix": "` + prefix + `",
		"s3": {"endpoint": "10.210.0.1:9000", "insecure": true, "bucket_name": "metrics", "region": "test"}}`
}

// release is one installation of Duramen. Each has its own namespace.
type release struct {
	namespace string
	values    []string // flags of every "helm upgrade"
	token     string   // sent with all requests
	load      *load
}

// requireCluster skips a test outside the temporary cluster.
func requireCluster(t *testing.T) {
	if os.Getenv("KUBECONFIG") != file("state/kubeconfig") {
		t.Skip(`run "make suites ONLY=kubernetes"`)
	}
}

// try runs a program and returns its output, including its error output.
func try(t *testing.T, args ...string) (string, error) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), args[0], args[1:]...).CombinedOutput()
	return string(out), err
}

// run runs a program that must succeed, and returns its output.
func run(t *testing.T, args ...string) string {
	t.Helper()
	out, err := try(t, args...)
	require.NoError(t, err, "%s\n%s", strings.Join(args, " "), out)
	return out
}

// pollInterval is the delay between two attempts of a request or a command.
const pollInterval = 500 * time.Millisecond

// file returns the path of a file that the script "run" has prepared.
func file(name string) string { return filepath.Join(os.Getenv("KUBERNETES_DIR"), name) }

// newRelease creates a namespace that enforces the strictest Pod Security Standard.
func newRelease(t *testing.T, namespace string) *release {
	run(t, "kubectl", "create", "namespace", namespace)
	run(t, "kubectl", "label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
	return &release{namespace: namespace, token: token}
}

// useGeneratedToken reads the token that the hook has generated, with the command that the chart prints.
func (r *release) useGeneratedToken(t *testing.T) {
	r.token = r.kubectl(t, "get", "secret", "duramen-tokens",
		`--output=go-template={{index .data "admin-token" | base64decode}}`)
}

// omitTokens declares that the network authenticates the clients.
func (r *release) omitTokens() { r.values = append(r.values, "--set=auth.exposeWithoutTokens=true") }

// useShape sets the values of a shape with three zones and a bucket.
func (r *release) useShape(t *testing.T, shape string) {
	r.createBucketSecret(t)
	r.values = append(r.values, "--set-json=bucket="+bucketSettings(r.namespace),
		"--set=bucket.existingSecret=duramen-bucket,shape="+shape)
	for i, zone := range []string{"a", "b", "c"} {
		r.values = append(r.values, fmt.Sprintf(
			`--set=zones[%d].name=%s,zones[%[1]d].nodeSelector.topology\.kubernetes\.io/zone=zone-%[2]s`, i, zone))
	}
	// Each node reports the CPUs of the machine, which may be only two.
	for role := range strings.FieldsSeq("server distributor ingester querier storeGateway compactor ruler") {
		r.values = append(r.values, "--set="+role+".resources.requests.cpu=10m,"+role+".resources.requests.memory=64Mi")
	}
}

func (r *release) createBucketSecret(t *testing.T) {
	r.kubectl(t, "create", "secret", "generic", "duramen-bucket",
		"--from-literal=DURAMEN_BUCKET_S3_ACCESS_KEY_ID=test-key",
		"--from-literal=DURAMEN_BUCKET_S3_SECRET_ACCESS_KEY=test-secret")
}

// requireTokens creates the Secret for auth.existingSecret. Hooks, tests and scrapes get only the
// permissions that the chart documents.
func (r *release) requireTokens(t *testing.T) {
	entry := "\n- {name: %s, tenants: [%s], may: [%s], secrets: [{token_sha256: %s}]}"
	r.kubectl(t, "create", "secret", "generic", "duramen-auth",
		"--from-literal=monitor-token=monitor", "--from-literal=test-token=helm-test",
		"--from-literal=credentials.yaml=credentials:"+
			fmt.Sprintf(entry, "all", "'*'", "read, write, monitor", auth.HashToken(token))+
			fmt.Sprintf(entry, "monitor", "", "monitor", auth.HashToken("monitor"))+
			fmt.Sprintf(entry, "test", "helm-test", "read, write", auth.HashToken("helm-test")))
	r.values = append(r.values, "--set=auth.existingSecret=duramen-auth")
}

func (r *release) kubectl(t *testing.T, args ...string) string {
	t.Helper()
	return run(t, append([]string{"kubectl", "--namespace", r.namespace}, args...)...)
}

func (r *release) apply(t *testing.T, manifests string) {
	t.Helper()
	name := filepath.Join(t.TempDir(), "manifests.yaml")
	require.NoError(t, os.WriteFile(name, []byte(manifests), 0o600))
	r.kubectl(t, "apply", "--filename", name)
}

func (r *release) helm(args ...string) []string {
	return append([]string{"helm", "--namespace", r.namespace, "--timeout=15m"}, args...)
}

// upgradeCommand returns the command that installs or upgrades the release with additional values.
func (r *release) upgradeCommand(values ...string) []string {
	args := slices.Concat([]string{"upgrade", "--install", "duramen", file("chart")}, r.values)
	for _, v := range values {
		args = append(args, "--set="+v)
	}
	return r.helm(args...)
}

func (r *release) upgrade(t *testing.T, values ...string) {
	t.Helper()
	run(t, r.upgradeCommand(values...)...)
}

// requireRejected checks that an upgrade fails with a message, and leaves all pods and templates unchanged.
func (r *release) requireRejected(t *testing.T, message string, values ...string) {
	t.Helper()
	state := func() []string {
		return slices.Concat(r.get(t, "pods", "{.metadata.uid}"),
			r.get(t, "statefulsets,deployments", "{.metadata.generation}"))
	}
	before := state()
	out, err := try(t, r.upgradeCommand(values...)...)
	require.Error(t, err, out)
	require.Contains(t, out, message)
	require.Equal(t, before, state())
}

// get evaluates a JSONPath template for each object of the servers, and returns the results.
func (r *release) get(t *testing.T, kind, template string, labels ...string) []string {
	t.Helper()
	selector := strings.Join(append(labels, "duramen/server=true"), ",")
	return strings.Fields(r.kubectl(t, "get", kind, "--selector", selector,
		"--output=jsonpath={range .items[*]}"+template+" {end}"))
}

// distinct is like get, but returns the sorted distinct results.
func (r *release) distinct(t *testing.T, kind, template string, labels ...string) []string {
	t.Helper()
	return slices.Compact(slices.Sorted(slices.Values(r.get(t, kind, template, labels...))))
}

func (r *release) url(service string) string {
	return "http://duramen-" + service + "." + r.namespace + ".svc.cluster.local:9009"
}

// health returns the number of spare zones and the number of ingesters in the ring.
func (r *release) health(t *testing.T) (spareZones, ingesters int) {
	t.Helper()
	var health struct {
		SpareZones int `json:"spare_zones"`
		Members    []struct{ Roles []string }
	}
	poll.Until(t, func() error {
		body, err := r.request(t.Context(), "GET", r.url("read")+"/api/v1/cluster", "")
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(body), &health)
	}, time.Minute, pollInterval)
	for _, m := range health.Members {
		if slices.Contains(m.Roles, "ingester") {
			ingesters++
		}
	}
	return health.SpareZones, ingesters
}

// waitSpareZones waits until the cluster has the given number of spare zones.
func (r *release) waitSpareZones(t *testing.T, want int) {
	t.Helper()
	poll.Until(t, func() error {
		if spare, _ := r.health(t); spare != want {
			return fmt.Errorf("%s has %d spare zones", r.namespace, spare)
		}
		return nil
	}, 5*time.Minute, pollInterval)
}

// waitReady waits until all pods of the StatefulSets exist and are ready.
func (r *release) waitReady(t *testing.T) {
	t.Helper()
	poll.Until(t, func() error {
		want, got := r.get(t, "statefulsets", "{.spec.replicas}"), r.get(t, "statefulsets", "{.status.readyReplicas}")
		if !slices.Equal(want, got) {
			return fmt.Errorf("%s has %v of %v ready pods", r.namespace, got, want)
		}
		return nil
	}, 5*time.Minute, pollInterval)
}

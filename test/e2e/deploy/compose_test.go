package deploy

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/poll"
)

// composeFile holds the fields of a Compose file that the test checks. Decoding resolves YAML merge
// keys.
type composeFile struct {
	Services map[string]struct {
		Image       string
		Build       struct{ Context, Dockerfile string }
		Environment map[string]string
		Volumes     []string
		DependsOn   map[string]any `yaml:"depends_on"`
	}
	Volumes map[string]any
}

// TestCompose checks that the Compose file is consistent and that Duramen accepts its settings. It
// then starts the three nodes on loopback, with local addresses and a filesystem bucket. The nodes
// must form a ring, and a sample written to one node must be queryable on all of them.
func TestCompose(t *testing.T) {
	data, err := os.ReadFile(repoPath(t, "deploy/compose/compose.yaml"))
	require.NoError(t, err)
	var file composeFile
	require.NoError(t, yaml.Unmarshal(data, &file))
	members := map[string][]string{}
	for name, s := range file.Services {
		for _, v := range s.Volumes {
			from, _, _ := strings.Cut(v, ":")
			if strings.HasPrefix(from, ".") {
				require.FileExists(t, firstFile(t, filepath.Join("deploy/compose", from)))
			} else {
				require.Contains(t, file.Volumes, from, name)
			}
		}
		for on := range s.DependsOn {
			require.Contains(t, file.Services, on, name)
		}
		if s.Image != "duramen" {
			continue
		}
		require.FileExists(t, repoPath(t, filepath.Join("deploy/compose", s.Build.Context, s.Build.Dockerfile)))
		for k, v := range s.Environment {
			members[name] = append(members[name], k+"="+v)
		}
		checkSettings(t, nil, members[name])
	}
	require.Len(t, members, 3)
	startCompose(t, members)
}

// TestComposeLoadsAlertsAndDashboards follows the paths in the configuration files of Prometheus and
// Grafana through the volume mounts to the files in the repository.
func TestComposeLoadsAlertsAndDashboards(t *testing.T) {
	var file composeFile
	readYAML(t, "deploy/compose/compose.yaml", &file)

	var prometheus struct {
		RuleFiles []string `yaml:"rule_files"`
	}
	readYAML(t, "deploy/compose/prometheus.yml", &prometheus)
	require.Len(t, prometheus.RuleFiles, 1)
	require.Contains(t, file.Services["prometheus"].Volumes, "../prometheus/alerts.yml:"+prometheus.RuleFiles[0]+":ro")
	require.Equal(t, "false", file.Services["duramen-a"].Environment["DURAMEN_OWN_METRICS_CLUSTER_ALERTS"],
		"Prometheus and the cluster must not both send the bundled alerts")
	promtool(t, "check", "config", "--syntax-only", "../compose/prometheus.yml")

	var grafana struct {
		Providers []struct{ Options struct{ Path string } }
	}
	readYAML(t, "deploy/grafana/provisioning/dashboards/duramen.yml", &grafana)
	require.Len(t, grafana.Providers, 1)
	require.Contains(t, file.Services["grafana"].Volumes,
		"../grafana/dashboards:"+grafana.Providers[0].Options.Path+":ro")
}

// firstFile returns the absolute path of name. If name is a directory, it returns the path of the
// first entry.
func firstFile(t *testing.T, name string) string {
	t.Helper()
	path := repoPath(t, name)
	entries, err := os.ReadDir(path)
	if err != nil {
		return path
	}
	require.NotEmpty(t, entries, name)
	return filepath.Join(path, entries[0].Name())
}

func startCompose(t *testing.T, members map[string][]string) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	binary, err := process.Build(ctx, false)
	require.NoError(t, err)
	bucket, gossip := t.TempDir(), map[string]string{}
	var join []string
	for name := range members {
		port, err := process.FreePort()
		require.NoError(t, err)
		gossip[name] = "127.0.0.1:" + strconv.Itoa(port)
		join = append(join, gossip[name])
	}
	clients := map[string]*client.Client{}
	for name, environment := range members {
		spec, err := process.Duramen(binary, t.TempDir(), portableFlags(environment)...)
		require.NoError(t, err)
		spec.Args = append(spec.Args, "-memberlist.bind-address="+gossip[name],
			"-memberlist.join="+strings.Join(join, ","), "-bucket.filesystem.directory="+bucket)
		p, err := process.Start(spec)
		require.NoError(t, err)
		t.Cleanup(p.Kill)
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("%s:\n%s", name, p.LogTail(3000))
			}
		})
		require.NoError(t, p.WaitReady(ctx))
		clients[name] = client.Duramen(spec.URL, "demo")
		defer clients[name].CloseIdle()
	}
	for name, c := range clients {
		poll.Until(t, func() bool { return countActiveMembers(ctx, t, c) == 3 }, 30*time.Second,
			10*time.Millisecond, "%s must see three active ring members", name)
	}
	raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels:  []prompb.Label{{Name: "__name__", Value: "composed"}},
		Samples: []prompb.Sample{{Timestamp: client.Now(), Value: 7}},
	}}}).Marshal()
	require.NoError(t, err)
	resp, err := clients["duramen-a"].Push(ctx, client.V1, raw)
	require.NoError(t, err)
	require.Equal(t, 2, resp.Status/100, "%+v", resp)
	for name, c := range clients {
		require.Equal(t, 1, countSeries(ctx, t, c, "composed == 7"), name)
	}
}

// portableFlags converts the environment variables that also apply outside a container to
// command-line flags.
func portableFlags(environment []string) (args []string) {
	for _, e := range environment {
		name, value, _ := strings.Cut(strings.TrimPrefix(e, "DURAMEN_"), "=")
		switch name {
		case "RING_INSTANCE_ID", "RING_INSTANCE_ZONE", "MEMBERLIST_CLUSTER_LABEL":
			flag := strings.Replace(strings.ToLower(name), "_", ".", 1)
			args = append(args, fmt.Sprintf("-%s=%s", strings.ReplaceAll(flag, "_", "-"), value))
		}
	}
	return args
}

// countActiveMembers returns the number of members that a node's ring page lists as ACTIVE.
func countActiveMembers(ctx context.Context, t *testing.T, c *client.Client) (n int) {
	t.Helper()
	resp, err := c.Get(ctx, "/ring")
	require.NoError(t, err)
	var page struct{ Members []struct{ State string } }
	require.NoError(t, json.Unmarshal([]byte(resp.Body), &page), resp.Body)
	for _, m := range page.Members {
		if m.State == "ACTIVE" {
			n++
		}
	}
	return n
}

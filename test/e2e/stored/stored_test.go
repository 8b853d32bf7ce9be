// Package stored checks that the current build opens the data of all earlier format versions. Each directory in
// testdata holds the files that one build has written, and the responses of that build. See
// docs/development/compatibility.md.
package stored

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	goleak.VerifyTestMain(m)
}

const (
	archiveName   = "files.tar.gz"
	responsesName = "responses.json"
)

// fixture is the content of the file responsesName.
type fixture struct {
	// Nodes are the names of the data directories. A cluster has one per zone.
	Nodes []string `json:"nodes"`
	// Limits are the flags on which the responses depend.
	Limits    []string   `json:"limits"`
	Responses []response `json:"responses"`
}

// response is the part of an HTTP response that must not change between releases.
type response struct {
	Tenant   string `json:"tenant"`
	Path     string `json:"path"`
	Status   int    `json:"status"`
	Warnings int    `json:"warnings,omitempty"`
	Body     string `json:"body"`
}

// fetch sends a GET request. It drops the envelope of the Prometheus API, and sorts lists of series.
func fetch(t *testing.T, url, tenant, path string) response {
	c := client.Duramen(url, tenant)
	defer c.CloseIdle()
	res, err := c.Get(t.Context(), path)
	require.NoError(t, err)
	r := response{Tenant: tenant, Path: path, Status: res.Status}
	if !res.OK() {
		return r
	}

	var envelope struct {
		Data     any
		Warnings []string
	}
	if json.Unmarshal([]byte(res.Body), &envelope) != nil || envelope.Data == nil {
		r.Body = res.Body
		return r
	}
	if data, ok := envelope.Data.(map[string]any); ok && data["result"] != nil {
		envelope.Data = data["result"]
	}
	if list, ok := envelope.Data.([]any); ok {
		slices.SortFunc(list, func(a, b any) int { return strings.Compare(fmt.Sprint(a), fmt.Sprint(b)) })
	}
	body, err := json.Marshal(envelope.Data)
	require.NoError(t, err)
	r.Body, r.Warnings = string(body), len(envelope.Warnings)
	return r
}

// start starts a process for each node in dir, and waits until all are ready.
func start(t *testing.T, binary, dir string, nodes []string, args ...string) (all []*process.Process) {
	var gossip []string
	for range nodes {
		port, err := process.FreePort()
		require.NoError(t, err)
		gossip = append(gossip, fmt.Sprint("127.0.0.1:", port))
	}
	for i, name := range nodes {
		port, err := process.FreePort()
		require.NoError(t, err)
		address := fmt.Sprint("127.0.0.1:", port)
		spec := process.Spec{Name: name, Binary: binary, Dir: t.TempDir(), URL: "http://" + address, Ready: "/ready"}
		spec.Args = append([]string{
			"-data-dir=" + filepath.Join(dir, name), "-bucket.filesystem.directory=" + filepath.Join(dir, "bucket"),
			"-server.http-listen-address=" + address, "-server.grpc-listen-address=127.0.0.1:0",
		}, args...)
		if len(nodes) > 1 {
			spec.Args = append(spec.Args, "-ring.instance-id="+name, "-ring.instance-zone="+name,
				"-memberlist.bind-address="+gossip[i], "-memberlist.join="+strings.Join(gossip, ","))
		}
		p, err := process.Start(spec)
		require.NoError(t, err)
		t.Cleanup(func() { processtest.Cleanup(t, p) })
		all = append(all, p)
	}

	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	for _, p := range all {
		require.NoError(t, p.WaitReady(ctx))
	}
	return all
}

func stop(t *testing.T, all []*process.Process) {
	for _, p := range all {
		require.NoError(t, p.Terminate(processtest.StartTimeout))
	}
}

func run(t *testing.T, command ...string) {
	t.Helper()
	out, err := exec.CommandContext(t.Context(), command[0], command[1:]...).CombinedOutput()
	require.NoError(t, err, "%s: %s", command, out)
}

// unpack returns a directory with the files of a fixture.
func unpack(t *testing.T, name string) string {
	dir := t.TempDir()
	run(t, "tar", "-xzf", filepath.Join("testdata", name, archiveName), "--no-same-owner", "-C", dir)
	return dir
}

func fixtureNames(t *testing.T) (names []string) {
	entries, err := os.ReadDir("testdata")
	require.NoError(t, err)
	for _, e := range entries {
		names = append(names, e.Name())
	}
	require.NotEmpty(t, names)
	return names
}

// requireResponses compares the responses of all nodes. A cluster may report a warning or an error until its
// migration is complete, but never other data.
func requireResponses(t *testing.T, nodes []*process.Process, f *fixture) {
	t.Helper()
	deadline := time.Now().Add(time.Minute)
	for _, p := range nodes {
		for _, want := range f.Responses {
			got := fetch(t, p.URL, want.Tenant, want.Path)
			for (got.Status >= 500 || got.Warnings > want.Warnings) && time.Now().Before(deadline) {
				time.Sleep(100 * time.Millisecond)
				got = fetch(t, p.URL, want.Tenant, want.Path)
			}
			require.Equal(t, want, got, p.Name)
		}
	}
}

func TestStoredDataOpens(t *testing.T) {
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	for _, name := range fixtureNames(t) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var f fixture
			require.NoError(t, fsutil.ReadJSON(filepath.Join("testdata", name, responsesName), &f))
			require.NotEmpty(t, f.Responses)
			dir := unpack(t, name)
			args := append(f.Limits, "-own-metrics.enabled=false", "-server.enable-admin-api=true")

			nodes := start(t, binary, dir, f.Nodes, args...)
			requireResponses(t, nodes, &f)

			// The current build must also be able to upload and compact the data, and to read the result.
			w := &writer{t: t, nodes: nodes}
			w.flush()
			w.compact(recentTenant)
			w.compact(historyTenant)
			stop(t, nodes)
			nodes = start(t, binary, dir, f.Nodes, args...)
			requireResponses(t, nodes, &f)
			require.Contains(t, fetch(t, nodes[0].URL, "", "/api/v1/upgrade").Body,
				fmt.Sprintf(`"finalized_level":%d`, version.FormatLevel))
		})
	}
}

func TestFixturesHaveEveryKindOfObject(t *testing.T) {
	// A process deletes its write probe at once. The other kinds are newer than the last release.
	found := []string{"write probe", "copy of deletions and lost ranges", "hashes of generated tokens"}
	for _, name := range fixtureNames(t) {
		bkt, err := bucket.NewFilesystem(filepath.Join(unpack(t, name), "bucket"))
		require.NoError(t, err)
		for _, kind := range layout.Kinds() {
			for _, tenant := range []string{recentTenant, historyTenant, importTenant, copiedTenant, deletedTenant} {
				keys, err := kind.Keys(t.Context(), bkt, tenant)
				require.NoError(t, err)
				if len(keys) > 0 {
					found = append(found, kind.Name)
				}
			}
		}
		require.NoError(t, bkt.Close())
	}
	for _, kind := range layout.Kinds() {
		require.True(t, slices.Contains(found, kind.Name), "no fixture has an object of the kind %q", kind.Name)
	}
}

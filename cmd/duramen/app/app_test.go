package app

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/klauspost/compress/snappy"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/poll"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(afterProbes{m}) }

// afterProbes runs the tests, and then lets memberlist finish its probes. Its Shutdown does not
// interrupt a probe, which lasts up to 8 seconds.
type afterProbes struct{ *testing.M }

func (m afterProbes) Run() int {
	code := m.M.Run()
	for deadline := time.Now().Add(10 * time.Second); goleak.Find() != nil && time.Now().Before(deadline); {
		time.Sleep(100 * time.Millisecond)
	}
	return code
}

// node is a running App with its own HTTP port and client.
type node struct {
	*App
	t      *testing.T
	url    string
	log    *logBuffer
	cancel context.CancelFunc
	exited chan error
	client *http.Client
	token  string // sent with each request, if not empty
}

type logBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *logBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func testConfig(dir string, args ...string) Config {
	common := []string{
		"-data-dir=" + dir, "-server.http-listen-address=127.0.0.1:0", "-log.level=debug", "-own-metrics.enabled=false",
		"-server.enable-admin-api=true",
		"-ingester.min-free-bytes=1", // The disk space check must not warn on a nearly full development disk.
	}
	if strings.Contains(strings.Join(args, " "), "-target=") ||
		strings.Contains(strings.Join(args, " "), "-memberlist.join=") {
		// A cluster requires an explicit bucket directory.
		common = append(common, "-bucket.filesystem.directory="+filepath.Join(dir, "bucket"))
	}
	args = append(common, args...)
	cmd, err := Parse(args, nil)
	if err != nil {
		panic(err)
	}
	return cmd.Config
}

func startNode(t *testing.T, cfg Config) *node {
	t.Helper()
	return startBuild(t, cfg, version.Read())
}

// startBuild is like startNode, but the node behaves like the given build.
func startBuild(t *testing.T, cfg Config, build version.Info) *node {
	t.Helper()
	log := &logBuffer{}
	a, err := newApp(cfg, log, environment{reg: prometheus.NewRegistry(), build: build})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	n := &node{
		App: a, t: t, log: log, cancel: cancel, exited: make(chan error, 1),
		client: &http.Client{Transport: &http.Transport{}},
	}
	go func() { n.exited <- a.Run(ctx) }()
	t.Cleanup(func() {
		n.stop()
		if t.Failed() {
			t.Log(log.String())
		}
		requireKnownObjects(t, cfg)
	})
	poll.Until(t, func() bool { return a.http.Address() != "" }, 10*time.Second, time.Millisecond)
	n.url = "http://" + a.http.Address()
	poll.Until(t, func() bool { return n.do(http.MethodGet, "/ready", nil).status == http.StatusOK },
		10*time.Second, time.Millisecond)
	return n
}

// stop shuts the node down as SIGTERM does. It may be called more than once.
func (n *node) stop() {
	n.client.CloseIdleConnections()
	n.cancel()
	if err, ok := <-n.exited; ok {
		require.NoError(n.t, err)
		close(n.exited)
	}
}

type response struct {
	status int
	header http.Header
	body   string
}

func (n *node) do(method, path string, body io.Reader, header ...string) response {
	n.t.Helper()
	req, err := http.NewRequestWithContext(n.t.Context(), method, n.url+path, body)
	require.NoError(n.t, err)
	if n.token != "" {
		req.Header.Set("Authorization", "Bearer "+n.token)
	}
	for i := 0; i+1 < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	res, err := n.client.Do(req)
	require.NoError(n.t, err)
	data, err := io.ReadAll(res.Body)
	require.NoError(n.t, err)
	require.NoError(n.t, res.Body.Close())
	return response{res.StatusCode, res.Header, string(data)}
}

func (n *node) push(path, tenantID, name string, value float64, at time.Time) response {
	n.t.Helper()
	w := prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels:  []prompb.Label{{Name: "__name__", Value: name}, {Name: "job", Value: "test"}},
		Samples: []prompb.Sample{{Timestamp: at.UnixMilli(), Value: value}},
	}}}
	body, err := w.Marshal()
	require.NoError(n.t, err)
	header := []string{
		"Content-Type", "application/x-protobuf", "Content-Encoding", "snappy",
		"X-Prometheus-Remote-Write-Version", "0.1.0",
	}
	if tenantID != "" {
		header = append(header, tenant.HeaderName, tenantID)
	}
	return n.do(http.MethodPost, path, bytes.NewReader(snappy.Encode(nil, body)), header...)
}

// query runs an instant query that returns at most one series. It returns the value, or "" if the
// result is empty.
func (n *node) query(tenantID, expr string, at time.Time) string {
	n.t.Helper()
	header := []string{}
	if tenantID != "" {
		header = append(header, tenant.HeaderName, tenantID)
	}
	v := url.Values{"query": {expr}, "time": {fmt.Sprintf("%.3f", float64(at.UnixMilli())/1000)}}
	res := n.do(http.MethodGet, "/prometheus/api/v1/query?"+v.Encode(), nil, header...)
	require.Equal(n.t, http.StatusOK, res.status, res.body)
	var data struct {
		Data struct {
			Result []struct{ Value [2]any }
		}
	}
	require.NoError(n.t, json.Unmarshal([]byte(res.body), &data))
	if len(data.Data.Result) == 0 {
		return ""
	}
	require.Len(n.t, data.Data.Result, 1)
	return data.Data.Result[0].Value[1].(string)
}

// metricSum returns the sum of all series of one of the node's own counters or gauges.
func (n *node) metricSum(name string) (sum float64) {
	families, err := n.reg.Gather()
	require.NoError(n.t, err)
	for _, f := range families {
		if f.GetName() == name {
			for _, m := range f.GetMetric() {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return sum
}

func TestSamplesSurviveFlushAndRestart(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	n := startNode(t, testConfig(dir))
	for i, path := range []string{"/api/v1/push", "/api/v1/write", "/api/prom/push"} {
		res := n.push(path, "", fmt.Sprintf("m%d", i), float64(i+1), now)
		require.Less(t, res.status, 300, res.body)
		require.Equal(t, fmt.Sprint(i+1), n.query("", fmt.Sprintf("m%d", i), now))
	}
	n.push("/api/v1/push", "team-a", "m0", 42, now)
	require.Equal(t, "42", n.query("team-a", "m0", now))
	require.Equal(t, "1", n.query(tenant.Anonymous, "m0", now),
		"tenants are isolated, and a request without the header belongs to the anonymous tenant")

	res := n.do(http.MethodPost, "/ingester/flush?tenant=anonymous&wait=true", nil)
	require.Equal(t, http.StatusOK, res.status, res.body)
	require.Equal(t, "1", n.query("", "m0", now))
	blocks, err := filepath.Glob(filepath.Join(dir, "bucket", tenant.Anonymous, "*", "meta.json"))
	require.NoError(t, err)
	require.NotEmpty(t, blocks, "no block in the bucket")

	n.push("/api/v1/push", "", "m0", 5, now.Add(time.Second))
	n.stop()

	n = startNode(t, testConfig(dir))
	require.Equal(t, "5", n.query("", "m0", now.Add(time.Second)))
	require.Equal(t, "1", n.query("", "m0", now))
	require.Equal(t, "42", n.query("team-a", "m0", now))
}

func TestDataDirectoryIsLocked(t *testing.T) {
	dir := t.TempDir()
	n := startNode(t, testConfig(dir))
	_, err := New(testConfig(dir), io.Discard)
	require.ErrorContains(t, err, fmt.Sprintf("in use by another process (pid %d", os.Getpid()))
	first := n.dataDir.StorageID()
	n.stop()
	n = startNode(t, testConfig(dir))
	require.Equal(t, first, n.dataDir.StorageID(), "the disk keeps its identity")
	n.stop()

	require.NoError(t, os.Remove(filepath.Join(dir, "instance.json")))
	require.NoError(t, os.Mkdir(filepath.Join(dir, "instance.json"), 0o700))
	_, err = New(testConfig(dir), io.Discard)
	require.ErrorContains(t, err, "read the file that stores the data directory's unique ID")
	require.NoError(t, os.Remove(filepath.Join(dir, "instance.json")))
	n = startNode(t, testConfig(dir))
	require.NotEqual(t, first, n.dataDir.StorageID(), "the failed start released the lock")
}

func TestStartFails(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	cfg := testConfig(t.TempDir())
	cfg.Server.HTTPListenAddress = n.http.Address()
	second, err := New(cfg, io.Discard)
	require.NoError(t, err)
	err = second.Run(t.Context())
	require.ErrorContains(t, err, "server.http_listen_address")
	require.Equal(t, 1, strings.Count(err.Error(), "server.http_listen_address"), err)

	cfg = testConfig(t.TempDir(), "-limits.overrides-file=/nowhere")
	third, err := New(cfg, io.Discard)
	require.NoError(t, err)
	require.ErrorContains(t, third.Run(t.Context()), "overrides_file /nowhere")

	cfg.DataDir = filepath.Join(writeFile(t, ""), "below-a-file")
	_, err = New(cfg, io.Discard)
	require.ErrorContains(t, err, "data directory")
}

func TestShutdownDuringStartup(t *testing.T) {
	a, err := New(testConfig(t.TempDir()), io.Discard)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.NoError(t, a.Run(ctx))

	// Canceling a member that waits to claim its ordinal must not log an error.
	var log bytes.Buffer
	a, err = New(testConfig(t.TempDir(), "-target=ingester", "-memberlist.join=127.0.0.1:1",
		"-memberlist.bind-address=127.0.0.1:0", "-server.grpc-listen-address=127.0.0.1:0",
		"-ring.instance-id=without-a-number-x"), &log)
	require.NoError(t, err)
	ctx, cancel = context.WithCancel(t.Context())
	defer cancel()
	exited := make(chan error, 1)
	go func() { exited <- a.Run(ctx) }()
	poll.Until(t, func() bool {
		return a.http.Address() != "" && a.ring.NotActive() != ""
	}, time.Minute, time.Millisecond)
	cancel()
	require.NoError(t, <-exited)
	require.NotContains(t, log.String(), "level=ERROR")
	require.NotContains(t, log.String(), "claim")
}

// TestEveryTargetIsBuilt checks that the wiring table builds each component after its dependencies.
func TestEveryTargetIsBuilt(t *testing.T) {
	for _, args := range [][]string{
		nil,
		{"-target=store-gateway"},
		{"-memberlist.join=localhost:1"},
		{"-target=distributor"},
		{"-target=ingester"},
		{"-target=querier"},
		{"-target=compactor"},
		{"-target=write"},
		{"-target=read"},
		{"-target=backend"},
		{"-target=store-gateway", "-memberlist.join=localhost:1"},
	} {
		a, err := New(testConfig(t.TempDir(), args...), io.Discard)
		require.NoError(t, err, args)
		require.NoError(t, a.close(), args)
	}
}

func TestComponentExitStopsProcess(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	n.http.Drain() // The listener closes while the process is running.
	for _, r := range n.components {
		if r.name == "limits" {
			require.NoError(t, r.service.Stop())
		}
	}
	require.ErrorContains(t, <-n.exited, "limits exited unexpectedly")
	close(n.exited)
	require.Contains(t, n.log.String(), "component exited unexpectedly")
}

func TestShutdownWaitsForRunningRequests(t *testing.T) {
	n := startNode(t, testConfig(t.TempDir()))
	body, send := io.Pipe()
	got := make(chan response, 1)
	go func() {
		got <- n.do(http.MethodPost, "/log-level", body, "Content-Type", "application/x-www-form-urlencoded")
	}()
	_, err := io.WriteString(send, "level=")
	require.NoError(t, err)
	poll.Until(t, func() bool {
		return strings.Contains(n.do(http.MethodGet, "/metrics", nil).body, "duramen_http_requests_in_flight 2")
	}, 10*time.Second, 10*time.Millisecond)
	n.cancel()
	poll.Until(t, n.draining.Load, 10*time.Second, time.Millisecond)
	_, err = io.WriteString(send, "info")
	require.NoError(t, err)
	require.NoError(t, send.Close())
	res := <-got
	require.Equal(t, http.StatusOK, res.status)
	require.Equal(t, "info\n", res.body)
	n.stop()
	require.Contains(t, n.log.String(), "msg=stopped")
}

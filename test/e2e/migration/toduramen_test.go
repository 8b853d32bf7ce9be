package migration

import (
	"fmt"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/poll"
)

// openWithDuramen starts a node on a bucket that another system wrote. It waits until the node
// returns the given number of series for the tenant, and returns a client for that tenant.
func openWithDuramen(t *testing.T, dir, bucket, tenant string, series int, args ...string) *client.Client {
	t.Helper()
	c := client.Duramen(startDuramen(t, dir, bucket, args...).URL, tenant)
	t.Cleanup(c.CloseIdle)
	awaitSeries(t, c, tenant, series)
	return c
}

// awaitSeries waits until a query over querySpan returns at least the given number of series.
func awaitSeries(t *testing.T, c *client.Client, tenant string, series int) {
	t.Helper()
	poll.Until(t, func() error {
		var got []client.Series
		err := c.Query(t.Context(), fmt.Sprintf(`{__name__=~".+"}[%dms]`, querySpan), begin+querySpan-interval, &got)
		if err == nil && len(got) < series {
			err = fmt.Errorf("tenant %s has %d series instead of %d", tenant, len(got), series)
		}
		return err
	}, waitTimeout, pollInterval)
}

// TestOpenThanosReceive opens a bucket that Thanos Receive wrote under a prefix. The prefix becomes
// the Duramen tenant. The Thanos tenants appear as a series label, as they do in Thanos.
func TestOpenThanosReceive(t *testing.T) {
	thirdPartyBinary(t, "thanos")
	dir := t.TempDir()
	bucket := filepath.Join(dir, "bucket")
	fillThanosReceive(t, filepath.Join(dir, "receive"), bucket, "metrics")
	want := startThanosReader(t, dir, bucket, "metrics")
	record(t, "thanos-receive", filepath.Join(bucket, "metrics"), want)
	got := openWithDuramen(t, filepath.Join(dir, "duramen"), bucket, "metrics", 2*len(sources()))
	n := requireSame(t, want, got, begin, begin+querySpan)
	require.Equal(t, 2*len(sources()), n)

	// The files that Duramen added to the bucket must not affect Thanos.
	require.NotContains(t, run(t, thirdPartyBinary(t, "thanos"), "tools", "bucket", "verify",
		objstoreFlag(t, bucket, "metrics")), "level=error")
	again := startThanosReader(t, filepath.Join(dir, "again"), bucket, "metrics")
	requireSame(t, again, got, begin, begin+querySpan)

	// Unlike Thanos, Duramen supports selectors that contain only external labels.
	require.Len(t, querySeries(t, got, `{tenant_id="team-a"}`, begin, begin+querySpan), len(sources()))
}

// replicasAsSources corresponds to a Thanos without --query.replica-label.
const replicasAsSources = "-limits.block-source-labels=replica"

// TestOpenThanosSidecar opens a bucket whose root contains the blocks that the Thanos sidecars of
// two Prometheus replicas uploaded. The replicas are not deduplicated, as in a Thanos without a
// configured replica label.
func TestOpenThanosSidecar(t *testing.T) {
	thirdPartyBinary(t, "thanos")
	dir := t.TempDir()
	bucket := filepath.Join(dir, "bucket")
	for i, replica := range []string{"a", "b"} {
		promDir := filepath.Join(dir, "prometheus-"+replica)
		p := startPrometheus(t, promDir, "{cluster: eu-1, replica: "+replica+"}")
		c := client.Prometheus(p.URL)
		pushAll(t, c)
		c.CloseIdle()
		poll.Until(t, func() error { return checkBlockCount(filepath.Join(promDir, "data"), 2) },
			waitTimeout, pollInterval)
		sidecar, _ := startThanos(t, filepath.Join(dir, "sidecar-"+replica), "sidecar", "--prometheus.url="+p.URL,
			"--tsdb.path="+filepath.Join(promDir, "data"), objstoreFlag(t, bucket, ""))
		poll.Until(t, func() error { return checkBlockCount(bucket, 2*(i+1)) }, waitTimeout, pollInterval)
		require.NoError(t, sidecar.Terminate(30*time.Second))
	}
	want := startThanosReader(t, dir, bucket, "")
	record(t, "thanos-sidecar", bucket, want)
	got := openWithDuramen(t, filepath.Join(dir, "duramen"), bucket, "anonymous", 2*len(sources()),
		"-bucket.root-tenant=anonymous", replicasAsSources)
	n := requireSame(t, want, got, begin, begin+querySpan)
	require.Equal(t, 2*len(sources()), n)
	require.NotContains(t,
		run(t, thirdPartyBinary(t, "thanos"), "tools", "bucket", "verify", objstoreFlag(t, bucket, "")), "level=error")
	again := startThanosReader(t, filepath.Join(dir, "again"), bucket, "")
	requireSame(t, again, got, begin, begin+querySpan)
}

// TestOpenCortex opens the bucket of a Cortex that has compacted some blocks. The bucket contains a
// bucket index and deletion markers for the source blocks.
func TestOpenCortex(t *testing.T) {
	thirdPartyBinary(t, "cortex")
	dir := t.TempDir()
	bucket := filepath.Join(dir, "bucket")
	cortex := fillCortex(t, filepath.Join(dir, "fill"), bucket, "-compactor.block-ranges=2h,4h",
		"-compactor.compaction-interval=1s", "-compactor.cleanup-interval=1s")
	for _, tenant := range []string{"team-a", "team-b"} {
		poll.Until(t, func() error {
			return checkFileCount(filepath.Join(bucket, tenant, "markers", "*-deletion-mark.json"), 2)
		}, waitTimeout, pollInterval)
		poll.Until(t, func() error { return checkFileCount(filepath.Join(bucket, tenant, "bucket-index.json.gz"), 1) },
			waitTimeout, pollInterval)
	}
	cortex.Kill()
	want := startCortexReader(t, filepath.Join(dir, "ask"), bucket, "team-a")
	record(t, "cortex", filepath.Join(bucket, "team-a"), want)
	// Duramen removes the marked blocks from the bucket index. Queries in Cortex can then fail until both its
	// querier and its store-gateway have loaded the new index.
	results := runQueries(t, want, begin, begin+querySpan)
	got := openWithDuramen(t, filepath.Join(dir, "duramen"), bucket, "team-a", len(sources()))
	results.requireEqual(t, runQueries(t, got, begin, begin+querySpan))
	require.Equal(t, len(sources()), results.seriesCount())
	listed := run(t, ctlBinary, "manifest", "show", "-bucket="+bucket, "team-a")
	require.NotContains(t, listed, "__org_id__")
	marked, err := filepath.Glob(filepath.Join(bucket, "team-a", "markers", "*-deletion-mark.json"))
	require.NoError(t, err)
	for _, name := range marked {
		require.NotContains(t, listed, filepath.Base(name)[:26],
			"the manifest must not list a block that is marked for deletion")
	}

	// A Cortex on the same bucket must see the blocks that Duramen adds, through the bucket index
	// that Duramen maintains.
	w := prompb.WriteRequest{Timeseries: []prompb.TimeSeries{{
		Labels:  []prompb.Label{{Name: "__name__", Value: "added"}},
		Samples: []prompb.Sample{{Timestamp: begin + interval, Value: 1}, {Timestamp: begin + 2*interval, Value: 2}},
	}}}
	raw, err := w.Marshal()
	require.NoError(t, err)
	a, err := got.Push(t.Context(), client.V1, raw)
	require.NoError(t, err)
	require.True(t, a.OK(), a)
	a, err = got.Post(t.Context(), "/ingester/flush?wait=true&tenant=team-a")
	require.NoError(t, err)
	require.True(t, a.OK(), a)
	again := startCortexReader(t, filepath.Join(dir, "again"), bucket, "team-a")
	awaitSeries(t, again, "team-a", len(sources())+1)
	require.Equal(t, len(sources())+1, requireSame(t, got, again, begin, begin+querySpan))
}

// fillThanosReceive writes all test samples to two tenants of a Thanos Receive, and makes it upload
// its blocks to the bucket.
func fillThanosReceive(t *testing.T, dir, bucket, prefix string) {
	t.Helper()
	write := freeAddress(t)
	p, _ := startThanos(t, dir, "receive", "--tsdb.path="+filepath.Join(dir, "data"), objstoreFlag(t, bucket, prefix),
		"--remote-write.address="+write, `--label=replica="a"`, `--label=cluster="eu-1"`,
		"--tsdb.enable-native-histograms", "--tsdb.retention=1000d")
	for _, tenant := range []string{"team-a", "team-b"} {
		c := client.Prometheus("http://" + write)
		c.PushURL = "http://" + write + "/api/v1/receive"
		c.HTTP.Transport = headerTransport{"THANOS-TENANT", tenant, c.HTTP.Transport}
		pushAll(t, c)
		c.CloseIdle()
	}
	require.NoError(t, p.Terminate(time.Minute)) // Thanos compacts its head and uploads all blocks on shutdown.
}

// fillCortex starts Cortex, writes all test samples to two tenants, and waits until their blocks
// are in the bucket.
func fillCortex(t *testing.T, dir, bucket string, args ...string) *process.Process {
	t.Helper()
	p := startCortex(t, dir, bucket, args...)
	for _, tenant := range []string{"team-a", "team-b"} {
		c := newClient(t, p.URL, tenant)
		c.PushURL = p.URL + "/api/v1/push"
		pushAll(t, c)
	}
	c := newClient(t, p.URL, "team-a")
	a, err := c.Post(t.Context(), "/ingester/flush?wait=true")
	require.NoError(t, err)
	require.True(t, a.OK(), a)
	for _, tenant := range []string{"team-a", "team-b"} {
		poll.Until(t, func() error { return checkBlockCount(filepath.Join(bucket, tenant), 3) },
			waitTimeout, pollInterval)
	}
	return p
}

// checkBlockCount returns an error if dir contains fewer than n complete blocks.
func checkBlockCount(dir string, n int) error {
	return checkFileCount(filepath.Join(dir, "01*", "meta.json"), n)
}

// checkFileCount returns an error if fewer than n files match the pattern.
func checkFileCount(pattern string, n int) error {
	found, err := filepath.Glob(pattern)
	if err == nil && len(found) < n {
		err = fmt.Errorf("found %d files, want %d matching %s", len(found), n, pattern)
	}
	return err
}

// headerTransport sets one header on every request.
type headerTransport struct {
	name, value string
	http.RoundTripper
}

// RoundTrip implements http.RoundTripper.
func (h headerTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set(h.name, h.value)
	return h.RoundTripper.RoundTrip(r)
}

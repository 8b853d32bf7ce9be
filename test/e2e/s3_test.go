package e2e

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/certtest"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/s3test"
)

// s3Args returns the flags that make a node use an S3 bucket over plain HTTP, followed by more. The
// address may be that of a server or of a proxy.
func s3Args(address, bucket string, more ...string) []string {
	return append([]string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=" + address, "-bucket.s3.bucket-name=" + bucket,
		"-bucket.s3.insecure",
		"-bucket.s3.region=" + s3test.Region, "-bucket.s3.lookup=path",
		"-bucket.s3.access-key-id=" + s3test.AccessKey, "-bucket.s3.secret-access-key=" + s3test.SecretKey,
	}, more...)
}

// TestNewNodeServesShippedBlocksOnS3 checks that a node with an empty disk returns every sample
// that another node uploaded. The S3 server uses TLS with a private CA. The first node is
// configured with flags and reads its credentials from the AWS environment variables. The second
// node is configured with a file and reads its secret key from a DURAMEN_ environment variable.
func TestNewNodeServesShippedBlocksOnS3(t *testing.T) {
	rnd := newRand(t)
	ca := certtest.New(t)
	server := s3test.Start(t, s3test.Options{TLS: ca})
	bucket := server.NewBucket(t)
	t.Setenv("AWS_ACCESS_KEY_ID", s3test.AccessKey)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3test.SecretKey)
	old := startNode(t, t.TempDir(), "-bucket.backend=s3", "-bucket.s3.endpoint="+server.Address(),
		"-bucket.s3.bucket-name="+bucket, "-bucket.s3.region="+s3test.Region, "-bucket.s3.lookup=path",
		"-bucket.s3.tls-ca-file="+ca.File)
	c := client.Duramen(old.URL, "team-a")
	defer c.CloseIdle()
	l := newHistoryLedger(t, rnd, 300, 16)
	require.NoError(t, sendAll(t.Context(), l, c, rnd, 0))
	require.True(t, flush(t.Context(), c))
	l.Verify(t, c, 2)
	checkBlocks(t, filepath.Join(server.BucketDir(bucket), "team-a"), l)
	requireHealth(t, c, http.StatusOK, `"name": "bucket",`)
	shipped, err := c.Metric(t.Context(), "duramen_bucket_tenant_transferred_bytes_total", `tenant="team-a"`,
		`operation="put"`)
	require.NoError(t, err)
	require.Positive(t, shipped)
	require.NoError(t, old.Terminate(startTimeout))

	t.Setenv("AWS_ACCESS_KEY_ID", "")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "")
	t.Setenv("DURAMEN_BUCKET_S3_SECRET_ACCESS_KEY", s3test.SecretKey)
	file := filepath.Join(t.TempDir(), "duramen.yaml")
	require.NoError(t,
		os.WriteFile(file, []byte("bucket: {backend: s3, s3: {endpoint: '"+server.Address()+"', bucket_name: "+
			bucket+", access_key_id: "+s3test.AccessKey+", lookup: path, tls_ca_file: "+ca.File+"}}\n"), 0o600))
	fresh := startNode(t, t.TempDir(), "-config.file="+file)
	c2 := client.Duramen(fresh.URL, "team-a")
	defer c2.CloseIdle()
	l.Verify(t, c2, 1)

	// The new node can add blocks to the same tenant.
	now := client.Now()
	a, err := c2.Push(t.Context(), client.V1,
		singleSampleRequest(t, map[string]string{"__name__": "afterwards"}, now, 42))
	require.NoError(t, err)
	require.True(t, a.OK(), a)
	require.True(t, flush(t.Context(), c2))
	got, err := c2.Samples(t.Context(), "afterwards", now, 1000)
	require.NoError(t, err)
	require.Len(t, got, 1)
	l.Verify(t, c2, 4)
	for _, n := range []*node{old, fresh} {
		require.NotContains(t, n.LogTail(1<<30), s3test.SecretKey)
	}
}

// noise describes a set of series with incompressible values. Their blocks are large enough to need
// a multipart upload.
type noise struct {
	series, samples int
	begin           int64 // Timestamp of the first sample in milliseconds. Samples are one second apart.
}

func (n noise) at(sample int) int64 { return n.begin + int64(sample)*1000 }

func (n noise) value(series, sample int) float64 {
	h := xxhash.Sum64(binary.BigEndian.AppendUint64(nil, uint64(series)<<32|uint64(sample)))
	return math.Float64frombits(h&(1<<52-1) | 1023<<52) // in [1, 2)
}

func (n noise) push(t *testing.T, c *client.Client) {
	t.Helper()
	for s := range n.series {
		ts := prompb.TimeSeries{Labels: []prompb.Label{
			{Name: "__name__", Value: "noise"}, {Name: "n", Value: fmt.Sprintf("%04d", s)},
		}}
		for i := range n.samples {
			ts.Samples = append(ts.Samples, prompb.Sample{Timestamp: n.at(i), Value: n.value(s, i)})
		}
		raw, err := (&prompb.WriteRequest{Timeseries: []prompb.TimeSeries{ts}}).Marshal()
		require.NoError(t, err)
		a, err := c.Push(t.Context(), client.V1, raw)
		require.NoError(t, err)
		require.True(t, a.OK(), a)
	}
}

func (n noise) verify(t *testing.T, c *client.Client) {
	t.Helper()
	last := n.at(n.samples - 1)
	got, err := c.Samples(t.Context(), "noise", last, last-n.begin+1)
	require.NoError(t, err)
	require.Len(t, got, n.series)
	seen := map[string]bool{}
	for _, s := range got {
		require.Len(t, s.Values, n.samples)
		var series int
		_, err := fmt.Sscanf(s.Metric["n"], "%04d", &series)
		require.NoError(t, err)
		for i, p := range s.Values {
			if want := (client.Point{T: n.at(i), V: n.value(series, i)}); p != want {
				require.Equal(t, want, p, "series %d", series)
			}
		}
		seen[s.Metric["n"]] = true
	}
	require.Len(t, seen, n.series)
}

// TestS3ServerKilledDuringUpload kills the S3 server with SIGKILL while it receives a part of a
// multipart block upload, and restarts it later. While the server is down, no file of the block may
// be visible in the bucket. After the restart, the node must complete the upload without another
// flush, and queries must return all samples.
func TestS3ServerKilledDuringUpload(t *testing.T) {
	t.Parallel() // The test mostly waits.
	server := s3test.Start(t, s3test.Options{})
	bucket := server.NewBucket(t)
	p := faultproxy.Start(t, server.Address(), nil)
	n := startNode(t, t.TempDir(), s3Args(p.Address(), bucket, "-bucket.s3.part-size-bytes=5242880",
		"-bucket.s3.upload-buffer-bytes=5242880", "-ingester.ship-interval=1s")...)
	c := client.Duramen(n.URL, "noisy")
	defer c.CloseIdle()
	hour := time.Hour.Milliseconds()
	// Old enough to be queried from the bucket.
	data := noise{series: 300, samples: 3000, begin: (client.Now()/(2*hour)-7)*2*hour + 600_000}
	data.push(t, c)

	killed := make(chan struct{})
	p.FailNext(faultproxy.UploadPart, faultproxy.Pass(), faultproxy.Func("the server is killed",
		func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
			r.Body = &tripwire{ReadCloser: r.Body, left: r.ContentLength / 2, trip: func() {
				server.Kill()
				close(killed)
			}}
			forward.ServeHTTP(w, r)
		}))
	a, err := c.Post(t.Context(), "/ingester/flush?wait=true&tenant=noisy")
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, a.Status, a.Body)
	<-killed
	require.Empty(t, findFiles(t, server.BucketDir(bucket), "chunks", "index", "meta.json", "manifest"),
		"a partially uploaded block is visible")
	requireHealth(t, c, http.StatusServiceUnavailable, "S3 bucket "+bucket)
	requireReady(t, c)

	require.NoError(t, server.Restart())
	poll.Until(t, func() bool {
		return len(findFiles(t, server.BucketDir(bucket), "manifest")) > 0
	}, startTimeout, 20*time.Millisecond, "the block is in the manifest")
	meta := findFiles(t, server.BucketDir(bucket), "meta.json")
	require.Len(t, meta, 1, "expected exactly one block")
	data.verify(t, c)
	require.NoError(t, n.Terminate(startTimeout)) // After a crash, a node with an empty disk would warn.

	fresh := startNode(t, t.TempDir(), s3Args(server.Address(), bucket)...)
	c2 := client.Duramen(fresh.URL, "noisy")
	defer c2.CloseIdle()
	data.verify(t, c2)
}

// tripwire is a reader that calls trip once, after a given number of bytes has been read.
type tripwire struct {
	io.ReadCloser

	left int64 // Bytes remaining until trip is called.
	trip func()
	once sync.Once
}

func (r *tripwire) Read(p []byte) (int, error) {
	if r.left <= 0 {
		r.once.Do(r.trip)
	} else if int64(len(p)) > r.left {
		p = p[:r.left]
	}
	n, err := r.ReadCloser.Read(p)
	r.left -= int64(n)
	return n, err
}

// TestS3UnavailableAtStartup checks that a node starts, accepts writes and serves recent samples
// while its bucket is unavailable. The node must report the outage in its health check, log and
// query responses. It must upload its blocks once the bucket is available.
func TestS3UnavailableAtStartup(t *testing.T) {
	t.Parallel() // The test mostly waits.
	server := s3test.Start(t, s3test.Options{})
	bucket := server.NewBucket(t)
	server.Kill()
	n := startNode(t, t.TempDir(), s3Args(server.Address(), bucket, "-ingester.ship-interval=1s")...)
	c := client.Duramen(n.URL, "early")
	defer c.CloseIdle()
	first := createTenant(t, c)
	push := func(at int64) {
		t.Helper()
		a, err := c.Push(t.Context(), client.V1,
			singleSampleRequest(t, map[string]string{"__name__": "x"}, at, float64(at)))
		require.NoError(t, err)
		require.True(t, a.OK(), a)
	}
	requirePoints := func(c *client.Client, back int64, want ...int64) {
		t.Helper()
		at := want[len(want)-1]
		got, err := c.Samples(t.Context(), "x", at, back)
		require.NoError(t, err)
		require.Len(t, got, 1)
		var points []client.Point
		for _, p := range want {
			points = append(points, client.Point{T: p, V: float64(p)})
		}
		require.Equal(t, points, got[0].Values)
	}
	push(first)
	push(first + 1)
	var warnings atomic.Int64
	c.OnWarning = func(text string) {
		require.Contains(t, text, "could not read the list of deletions from the bucket")
		warnings.Add(1)
	}
	requirePoints(c, 2, first, first+1)
	require.Positive(t, warnings.Load())
	requireReady(t, c)
	requireHealth(t, c, http.StatusServiceUnavailable, "S3 bucket "+bucket)
	require.Contains(t, n.LogTail(1<<20), "bucket unavailable, starting without it")

	// A query fails if some of its samples may exist only in the bucket. The error names the
	// bucket.
	var queryErr *client.QueryError
	_, err := c.Samples(t.Context(), "x", first, 24*time.Hour.Milliseconds())
	require.ErrorAs(t, err, &queryErr)
	require.Equal(t, http.StatusServiceUnavailable, queryErr.Status)
	require.Contains(t, queryErr.Text, "S3 bucket "+bucket)
	a, err := c.Post(t.Context(), "/ingester/flush?wait=true&tenant=early")
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, a.Status, a.Body)
	requirePoints(c, 2, first, first+1) // The samples are now in a block on the local disk.

	require.NoError(t, server.Restart())
	poll.Until(t, func() bool {
		return len(findFiles(t, server.BucketDir(bucket), "manifest")) > 0
	}, startTimeout, 20*time.Millisecond, "the block is in the manifest")
	poll.Until(t, func() bool {
		a, err := c.Get(t.Context(), "/healthz")
		return err == nil && a.Status == http.StatusOK
	}, startTimeout, 20*time.Millisecond, "the node is healthy")
	c.OnWarning = nil
	requirePoints(c, 24*time.Hour.Milliseconds(), first, first+1)
	require.NoError(t, n.Terminate(startTimeout))
	fresh := startNode(t, t.TempDir(), s3Args(server.Address(), bucket)...)
	c2 := client.Duramen(fresh.URL, "early")
	defer c2.CloseIdle()
	requirePoints(c2, 24*time.Hour.Milliseconds(), first, first+1)
}

// TestS3ServerHangs uses an S3 server that accepts requests but never responds. The server must not
// block startup, shutdown, or requests that do not need the bucket.
func TestS3ServerHangs(t *testing.T) {
	t.Parallel() // The test mostly waits.
	server := s3test.Start(t, s3test.Options{})
	bucket := server.NewBucket(t)
	p := faultproxy.Start(t, server.Address(), nil)
	p.SetPlan(faultproxy.Always(faultproxy.Stall(nil)))
	n := startNode(t, t.TempDir(),
		s3Args(p.Address(), bucket, "-ingester.ship-interval=1s", "-server.shutdown-timeout=2s")...)
	c := client.Duramen(n.URL, "patient")
	defer c.CloseIdle()
	data := noise{series: 2, samples: 2, begin: createTenant(t, c)}
	data.push(t, c)
	c.OnWarning = func(text string) {
		require.Contains(t, text, "could not read the list of deletions from the bucket")
	}
	data.verify(t, c)
	requireReady(t, c)
	requireHealth(t, c, http.StatusServiceUnavailable, `"name": "bucket",`)

	// The node shuts down cleanly even though a query and a flush are waiting for the server.
	var waiting sync.WaitGroup
	defer waiting.Wait()
	waiting.Go(func() { _, _ = c.Samples(t.Context(), "x", client.Now(), 24*time.Hour.Milliseconds()) })
	waiting.Go(func() { flush(t.Context(), c) })
	poll.Until(t, func() bool { return p.Active() > 0 }, startTimeout, 20*time.Millisecond, "S3 requests are in flight")
	data.verify(t, c)
	requireReady(t, c)
	require.NoError(t, n.Terminate(15*time.Second))

	p.SetPlan(nil)
	require.NoError(t, n.start())
	require.True(t, flush(t.Context(), c))
	data.verify(t, c)
}

// createTenant writes the tenant's first sample and returns a later timestamp. Queries from that
// timestamp on succeed without the bucket. Samples older than the tenant's first write to the local
// disk may exist only in the bucket, so queries for them need it.
func createTenant(t *testing.T, c *client.Client) int64 {
	t.Helper()
	a, err := c.Push(t.Context(), client.V1,
		singleSampleRequest(t, map[string]string{"__name__": "first"}, client.Now(), 1))
	require.NoError(t, err)
	require.True(t, a.OK(), a)
	return client.Now() + 1
}

func requireHealth(t *testing.T, c *client.Client, status int, contains string) {
	t.Helper()
	a, err := c.Get(t.Context(), "/healthz")
	require.NoError(t, err)
	require.Equal(t, status, a.Status, a.Body)
	require.Contains(t, a.Body, contains)
	require.NotContains(t, a.Body, s3test.SecretKey)
}

func requireReady(t *testing.T, c *client.Client) {
	t.Helper()
	a, err := c.Get(t.Context(), "/ready")
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, a.Status, a.Body)
}

// findFiles returns the files under dir whose relative path contains one of names as an element. It
// skips the directory in which the S3 server keeps incomplete uploads, because S3 clients cannot
// see them.
func findFiles(t *testing.T, dir string, names ...string) []string {
	t.Helper()
	var found []string
	require.NoError(t, filepath.WalkDir(dir, func(path string, e os.DirEntry, err error) error {
		if os.IsNotExist(err) {
			return nil // Removed during the walk.
		}
		if err != nil {
			return err
		}
		if e.IsDir() && strings.HasPrefix(e.Name(), ".sgwtmp") {
			return filepath.SkipDir
		}
		rest, err := filepath.Rel(dir, path)
		if err != nil || e.IsDir() {
			return err
		}
		for element := range strings.SplitSeq(rest, string(filepath.Separator)) {
			if slices.Contains(names, element) {
				found = append(found, path)
				break
			}
		}
		return nil
	}))
	return found
}

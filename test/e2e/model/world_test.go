package model

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/s3"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/s3test"
)

const (
	tenantID = "anonymous"

	// These durations are in milliseconds.
	minute = int64(60_000)
	hour   = 60 * minute
	day    = 24 * hour

	waitTimeout = time.Minute
	// retryTimeout must cover one compaction. With tiny shards, it can have hundreds of jobs.
	retryTimeout = 5 * time.Minute
)

// world is a server, its bucket and its ledger. It implements require.TestingT, so that a failure ends
// only the story, which the test can then shrink.
type world struct {
	history

	t       *testing.T
	failure string
	rnd     *rand.Rand // seeded for each step
	engine  *promql.Engine

	// Samples lie in the two days from past, whose week is due for a rollup, and in the hours from recent.
	past, recent int64
	batches      int64 // number of generated batches of samples
	wroteCurrent bool  // true once a sample had the current time
	wroteDeltas  bool

	store      *s3test.Server
	proxy      *faultproxy.Proxy // between the server and the store
	bucketName string
	bkt        bucket.Bucket
	backupDir  string
	// requiredVersion is the newest manifest version with a change that a rebuild cannot recover.
	requiredVersion uint64

	dir    string
	flags  []string
	server *process.Process
	client *client.Client
}

func newWorld(t *testing.T, store *s3test.Server) *world {
	t.Helper()
	now := client.Now()
	w := &world{
		t: t, store: store, proxy: faultproxy.Start(t, store.Address(), nil), dir: t.TempDir(), backupDir: t.TempDir(),
		past: (now/(7*day) - 2) * 7 * day, recent: (now/(2*hour) - 3) * 2 * hour,
		engine: promql.NewEngine(promql.EngineOpts{MaxSamples: 1e6, Timeout: waitTimeout}),
	}
	w.proxy.AllowUnusedPlans()
	w.useNewBucket()
	return w
}

func (w *world) Errorf(format string, args ...any) { w.failure += fmt.Sprintf(format, args...) }
func (w *world) FailNow()                          { runtime.Goexit() }

func pick[T any](w *world, options ...T) T { return options[w.rnd.IntN(len(options))] }

func (w *world) useNewBucket() {
	w.bucketName = w.store.NewBucket(w.t)
	var cfg s3.Config
	cfg.RegisterFlags(flag.NewFlagSet("", flag.ContinueOnError))
	cfg.Endpoint, cfg.Insecure, cfg.Region, cfg.BucketName = w.store.Address(), true, s3test.Region, w.bucketName
	cfg.AccessKeyID, cfg.SecretAccessKey = s3test.AccessKey, s3test.SecretKey
	b, err := s3.New(cfg, nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(w, err)
	w.bkt = b
	w.t.Cleanup(func() { require.NoError(w.t, b.Close()) })
}

func (w *world) bucketURL() string {
	return fmt.Sprintf("s3://%s/?endpoint=%s&region=%s&insecure=true", w.bucketName, w.store.Address(), s3test.Region)
}

// start starts the server. The compactor runs only on request, so that stories are repeatable.
func (w *world) start() {
	spec, err := process.Duramen(filepath.Join(*binDir, "duramen"), w.dir, append([]string{
		"-bucket.backend=s3", "-bucket.s3.endpoint=" + w.proxy.Address(), "-bucket.s3.bucket-name=" + w.bucketName,
		"-bucket.s3.region=" + s3test.Region, "-bucket.s3.insecure",
		"-bucket.s3.access-key-id=" + s3test.AccessKey, "-bucket.s3.secret-access-key=" + s3test.SecretKey,
		"-server.enable-admin-api", "-compactor.interval=0", "-manifest.reconcile-interval=1s",
		"-manifest.idle-reconcile-interval=1s",
		"-limits.out-of-order-time-window=30d", "-limits.retention-grace-period=0s",
	}, w.flags...)...)
	require.NoError(w, err)
	ctx, cancel := context.WithTimeout(w.t.Context(), waitTimeout)
	defer cancel()
	w.server, _, err = process.StartReady(ctx, spec)
	require.NoError(w, err)
	w.client = client.Duramen(w.server.URL, tenantID)
}

// stop kills the server if it still runs.
func (w *world) stop() {
	if w.server == nil {
		return
	}
	w.client.CloseIdle()
	w.server.Kill()
	if w.failure != "" {
		w.Errorf("log of the server:\n%s", w.server.LogTail(3000))
	}
	require.Empty(w, w.server.Faults())
}

func (w *world) shutDown() {
	require.NoError(w, w.server.Terminate(waitTimeout))
	w.stop()
}

// post sends a request that must succeed.
func (w *world) post(path string, body ...string) {
	w.retry(func() (client.Response, error) { return w.client.Post(w.t.Context(), path, body...) })
}

// retry repeats a request while its status asks for that. The request must then succeed.
func (w *world) retry(send func() (client.Response, error)) {
	var r client.Response
	w.until(func() (err error) {
		if r, err = send(); err == nil && r.Retryable() {
			return fmt.Errorf("status %d: %s", r.Status, r.Body)
		}
		return err
	})
	require.True(w, r.OK(), "status %d: %s", r.Status, r.Body)
}

// until polls until check succeeds. Package poll would fail the whole test.
func (w *world) until(check func() error) {
	ctx, cancel := context.WithTimeout(w.t.Context(), retryTimeout)
	defer cancel()
	for err := check(); err != nil; err = check() {
		require.NoError(w, service.Wait(ctx, 100*time.Millisecond), "last result: %v", err)
	}
}

// ctl runs duramenctl, checks its exit code and returns its output.
func (w *world) ctl(exitCode int, args ...string) string {
	out, got := w.runCtl(args...)
	require.Equal(w, exitCode, got, "%v: %s", args, out)
	return out
}

func (w *world) runCtl(args ...string) (output string, exitCode int) {
	cmd := exec.CommandContext(w.t.Context(), filepath.Join(*binDir, "duramenctl"), args...)
	cmd.Env = append(os.Environ(), "AWS_ACCESS_KEY_ID="+s3test.AccessKey, "AWS_SECRET_ACCESS_KEY="+s3test.SecretKey)
	out, err := cmd.CombinedOutput()
	require.NotNil(w, cmd.ProcessState, "%v", err)
	return string(out), cmd.ProcessState.ExitCode()
}

func (w *world) manifest() *manifest.Manifest {
	m, err := manifest.NewOwner(w.bkt, time.Now, slog.New(slog.DiscardHandler), nil).Current(w.t.Context(), tenantID)
	require.NoError(w, err)
	return m
}

// reloadManifest makes the server notice a change by duramenctl at once.
func (w *world) reloadManifest() {
	w.retry(func() (client.Response, error) { return w.client.Get(w.t.Context(), "/api/v1/blocks") })
}

// flipByte corrupts an object. A second call undoes that.
func (w *world) flipByte(key string) {
	r, err := w.bkt.Get(w.t.Context(), key)
	require.NoError(w, err)
	data, err := io.ReadAll(r)
	require.NoError(w, errors.Join(err, r.Close()))
	data[len(data)-6] ^= 0xff
	require.NoError(w, w.bkt.Put(w.t.Context(), key, bytes.NewReader(data), int64(len(data))))
}

package ctl

import (
	"bytes"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/s3test"
	"github.com/duramendb/duramen/test/testseed"
)

// TestBucketCopy copies a bucket from disk to S3 and back. It interrupts the copies with signals
// while the source node keeps writing. In the end, a node on either copy must return the same
// samples as the source node.
func TestBucketCopy(t *testing.T) {
	s3 := s3test.Start(t, s3test.Options{})
	bucketName := s3.NewBucket(t)
	dir := t.TempDir()
	// Disable compaction, so that the compared objects do not change.
	n := startNode(t, filepath.Join(dir, "first"), "-compactor.interval=0")
	// Keep all samples within one block range at any time of day.
	start := time.Now().Truncate(2 * time.Hour).Add(-119 * time.Minute)
	writeAndFlush(t, n, "team-b", start)
	for i := range 12 { // Each iteration creates one block.
		writeAndFlush(t, n, "team-a", start.Add(time.Duration(i)*time.Minute))
	}
	disk := filepath.Join(dir, "first", "data", "bucket")
	s3dir := s3.BucketDir(bucketName)

	interruptCopy(t, syscall.SIGKILL, s3dir, "-from="+disk, "-to="+s3URL(s3, bucketName), "-parallel=1")
	writeAndFlush(t, n, "team-a", start.Add(20*time.Minute)) // The source changes between attempts.
	interruptCopy(t, syscall.SIGINT, s3dir, "-from="+disk, "-to="+s3URL(s3, bucketName), "-parallel=1")
	s := ctl(t, awsEnv(), "bucket", "copy", "-from="+disk, "-to="+s3URL(s3, bucketName))
	require.Zero(t, s.code, s.stderr)
	require.Regexp(t,
		`team-a: copied version 13 with 13 blocks: \d+ objects, .*; [1-9]\d* objects, .*, already present`, s.out)
	requireSameObjects(t, disk, s3dir)
	s = ctl(t, awsEnv(), "blocks", "check", "-bucket="+s3URL(s3, bucketName))
	require.Zero(t, s.code, s.out)
	s = ctl(t, awsEnv(), "bucket", "copy", "-from="+disk, "-to="+s3URL(s3, bucketName), "-verify=all")
	require.Zero(t, s.code, s.stderr)
	require.Contains(t, s.out, ": 0 objects, 0 B; ")

	// Copy from S3 back to another directory.
	back := filepath.Join(dir, "second", "data", "bucket")
	interruptCopy(t, syscall.SIGKILL, back, "-from="+s3URL(s3, bucketName), "-to="+back, "-parallel=2")
	s = ctl(t, awsEnv(), "bucket", "copy", "-from="+s3URL(s3, bucketName), "-to="+back)
	require.Zero(t, s.code, s.stderr)
	requireSameObjects(t, s3dir, back)

	want := sampleTimes(t, n.URL, start)
	onS3 := startNode(t, filepath.Join(dir, "third"), s3Args(s3, bucketName)...)
	require.Equal(t, want, sampleTimes(t, onS3.URL, start))
	onDisk := startNode(t, filepath.Join(dir, "second"))
	require.Equal(t, want, sampleTimes(t, onDisk.URL, start))

	// Both nodes keep writing, so their manifest histories diverge.
	writeAndFlush(t, n, "team-a", start.Add(30*time.Minute))
	writeAndFlush(t, onDisk, "team-a", start.Add(31*time.Minute))
	s = ctl(t, nil, "bucket", "copy", "-from="+disk, "-to="+back)
	require.Equal(t, 3, s.code)
	require.Contains(t, s.stderr, "has diverged from the source")
	s3.Kill()
	s = ctl(t, awsEnv(), "bucket", "copy", "-from="+disk, "-to="+s3URL(s3, bucketName))
	require.Equal(t, 1, s.code)
	require.Contains(t, s.stderr, s3.Address())
}

// sampleTimes queries tenant team-a on a node, and returns the timestamps of all samples as one
// string.
func sampleTimes(t *testing.T, url string, start time.Time) string {
	t.Helper()
	c := client.Duramen(url, "team-a")
	defer c.CloseIdle()
	got, err := c.Samples(t.Context(), `m`, start.Add(25*time.Minute).UnixMilli(), 40*60_000)
	require.NoError(t, err)
	require.Len(t, got, 5)
	var b strings.Builder
	for _, s := range got {
		require.Len(t, s.Values, 13*30)
		for _, v := range s.Values {
			b.WriteString(time.UnixMilli(v.T).String())
		}
	}
	return b.String()
}

// interruptCopy starts a bucket copy and sends it sig after a few objects have reached the
// destination. On a busy machine the copy may finish first, which the callers tolerate.
func interruptCopy(t *testing.T, sig syscall.Signal, dst string, args ...string) {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), ctlBinary, append([]string{"bucket", "copy"}, args...)...)
	cmd.Env = append([]string{"HOME=" + t.TempDir()}, awsEnv()...)
	var errs bytes.Buffer
	cmd.Stderr = &errs
	copied := len(objectsIn(t, dst))
	// Wait for two to five new objects. One block and its manifest are five objects.
	enough := copied + 2 + rand.New(rand.NewPCG(testseed.New(t), uint64(copied))).IntN(4)
	require.NoError(t, cmd.Start())
	poll.Until(t, func() bool { return len(objectsIn(t, dst)) >= enough }, time.Minute, time.Millisecond)
	require.NoError(t, cmd.Process.Signal(sig))
	if err := cmd.Wait(); err == nil {
		t.Logf("copy finished before it received signal %s", sig)
		return
	}
	if sig == syscall.SIGINT {
		require.Equal(t, 1, cmd.ProcessState.ExitCode())
		require.Contains(t, errs.String(), "run the command again")
	}
	for name := range objectsIn(t, dst) {
		require.False(t, strings.HasPrefix(name, "team-a/duramen/manifest/"),
			"the manifest must be copied last: %s", name)
	}
}

// objectsIn maps the key of each tenant object under dir to its file path. It omits the backend's
// internal files and the Cortex-compatible bucket index, which each server writes itself.
func objectsIn(t *testing.T, dir string) map[string]string {
	t.Helper()
	found := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return nil //nolint:nilerr // Directories change during the walk.
		}
		name, err := filepath.Rel(dir, path)
		if err == nil && strings.HasPrefix(name, "team-") && e.Name() != "bucket-index.json.gz" {
			found[filepath.ToSlash(name)] = path
		}
		return err
	})
	require.NoError(t, err)
	return found
}

// requireSameObjects requires that the bucket directories a and b contain identical objects. Old
// manifest versions may be missing from b.
func requireSameObjects(t *testing.T, a, b string) {
	t.Helper()
	inB := objectsIn(t, b)
	for name, path := range objectsIn(t, a) {
		other, ok := inB[name]
		if !ok {
			require.Contains(t, name, "/duramen/manifest/")
			continue
		}
		want, err := os.ReadFile(path)
		require.NoError(t, err)
		got, err := os.ReadFile(other)
		require.NoError(t, err)
		require.True(t, bytes.Equal(want, got), name)
		delete(inB, name)
	}
	require.Empty(t, inB)
}

package docs

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/s3test"
)

func TestMoveBucket(t *testing.T) {
	s := newProcedure(t, runbooksPage, "move the bucket")
	s.startNode("")
	s.write(20)
	s.flush()
	s.write(5)
	s.stop()
	s.step()
	for _, name := range []string{"ingester", "inventory"} { // The bucket alone must hold the samples.
		require.NoError(t, os.RemoveAll(filepath.Join(s.work, "data", name)))
	}
	s.startNode(s.config())
	warning := ""
	s.onWarning = func(text string) { warning = text }
	s.requireAll(20)
	require.Contains(t, warning, "has lost samples", "the last 5 samples were not flushed")
	s.write(1)
	s.flush()
	require.NoDirExists(t, filepath.Join(s.work, "data", "bucket"))
}

func TestRecoverFromCorruptWAL(t *testing.T) {
	s := newProcedure(t, storageTroubleshootingPage, "corrupt WAL")
	s.startNode("")
	s.write(60)
	s.duramen.Kill()
	corruptFile(t, filepath.Join(s.work, "data", "ingester", "team-a", "wal", "00000000"))
	s.startNode("")
	require.EqualValues(t, 1, s.metric("duramen_ingester_corrupt_tenants"))
	require.Contains(t, s.duramen.LogTail(1<<20), "WAL corruption detected, acknowledged samples may be lost")
	warning := ""
	s.onWarning = func(text string) { warning = text }
	have := s.values()
	require.Greater(t, len(have), 30, "samples before and after the corruption must survive")
	poll.Until(t, func() bool { s.values(); return warning != "" }, 30*time.Second, 50*time.Millisecond,
		"queries must warn about the data loss recorded in the manifest")
	require.Contains(t, warning, "may be missing because of data loss")
	require.Less(t, len(have), 60)
	s.write(3)
	require.Len(t, s.values(), len(have)+3)

	report := s.step()
	var corruptions []map[string]any
	require.NoError(t, json.Unmarshal([]byte(report), &corruptions), report)
	require.Equal(t, "wal", corruptions[0]["log"])
	require.Positive(t, corruptions[0]["bytes"])
	s.stop()
	s.step()
	s.startNode("")
	require.Zero(t, s.metric("duramen_ingester_corrupt_tenants"))
	require.Len(t, s.values(), len(have)+3)
}

// corruptFile changes one byte in the middle of a file's data, ignoring trailing zero padding.
func corruptFile(t *testing.T, path string) {
	t.Helper()
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	end := len(strings.TrimRight(string(data), "\x00"))
	data[end/2] ^= 0x55
	require.NoError(t, os.WriteFile(path, data, 0o644))
}

func TestBackupAndRestore(t *testing.T) {
	s := newProcedure(t, backupPage, "backup")
	s.startNode("")
	s.write(20)
	s.step()
	s.step()
	s.write(7) // after the backup
	s.duramen.Kill()
	require.DirExists(t, filepath.Join(s.work, "data"))
	require.NoError(t, os.RemoveAll(filepath.Join(s.work, "data")))
	s.step()
	s.startNode(s.config())
	s.requireAll(20)
	s.write(1)
	require.Len(t, s.values(), 21)
}

func TestMoveBucketToS3(t *testing.T) {
	server := s3test.Start(t, s3test.Options{})
	bucketName := server.NewBucket(t)
	t.Setenv("AWS_ACCESS_KEY_ID", s3test.AccessKey)
	t.Setenv("AWS_SECRET_ACCESS_KEY", s3test.SecretKey)
	s := newProcedure(t, objectStoragePage, "to S3")
	s.startNode("")
	s.write(20)
	s.flush()
	copyStep := s.steps[0]
	url := []string{
		"s3://metrics/?endpoint=s3.example.net:9000",
		"s3://" + bucketName + "/?insecure=true&endpoint=" + server.Address(),
	}
	s.step(url...)
	s.write(10)
	s.step()
	s.stop()
	s.steps = append([]block{copyStep}, s.steps...) // The page instructs the operator to repeat the copy command.
	s.step(url...)
	require.DirExists(t, filepath.Join(s.work, "data", "bucket"))
	require.NoError(t, os.RemoveAll(filepath.Join(s.work, "data", "bucket")))
	s.startNode(s.config("bucket_name: metrics", "bucket_name: "+bucketName,
		"endpoint: s3.example.net:9000", "endpoint: "+server.Address()+"\n    insecure: true"))
	s.requireAll(30)
	s.stop()
	require.DirExists(t, filepath.Join(s.work, "data", "ingester"))
	require.NoError(t, os.RemoveAll(filepath.Join(s.work, "data", "ingester"))) // Queries must be served from S3 alone.
	s.startNode(string(must(os.ReadFile(filepath.Join(s.dir, "duramen.yaml")))))
	s.requireAll(30)
	s.write(1)
	s.flush()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func TestUpgrade(t *testing.T) {
	s := newProcedure(t, upgradePage, "upgrade")
	s.startNode("")
	s.write(20)
	require.Equal(t, "configuration is valid\n", s.step(),
		"the configuration check must work while the old version is running")
	s.stop()
	s.startNode("")
	s.requireAll(20)
}

func TestRepairCorruptManifest(t *testing.T) {
	s := newProcedure(t, runbooksPage, "corrupt manifest")
	s.startNode("")
	for range 3 {
		s.write(10)
		s.flush()
	}
	s.stop()
	// Queries must be served from the bucket alone.
	require.DirExists(t, filepath.Join(s.work, "data", "ingester"))
	require.NoError(t, os.RemoveAll(filepath.Join(s.work, "data", "ingester")))
	manifestPath := filepath.Join(s.work, "data", "bucket", "team-a", "duramen", "manifest", "00000000000000000003")
	require.NoError(t, os.Chmod(manifestPath, 0o644))
	corruptFile(t, manifestPath)
	s.startNode("")
	c := client.Duramen(s.duramen.URL, "team-a")
	defer c.CloseIdle()
	_, err := c.Samples(t.Context(), "m", s.begin+3_600_000, 7_200_000)
	require.ErrorContains(t, err, "00000000000000000003")
	require.Positive(t, s.metric("duramen_manifest_corrupt_total"))

	output := s.failingStep(3)
	require.Contains(t, output, "checksum does not match")
	require.Contains(t, output, "the latest readable version is 2")
	require.Contains(t, s.step(), "to write manifest version 4 with 3 blocks")
	require.Contains(t, s.step(), "wrote manifest version 4 with 3 blocks")
	require.Contains(t, s.step(), ": 0 faults in 0 blocks")
	s.requireAll(30)
}

func TestDeleteSeries(t *testing.T) {
	s := newProcedure(t, retentionPage, "delete series")
	s.startNode("")
	s.write(10)
	s.flush()
	s.write(5)
	s.requireAll(15)
	list := s.step()
	require.Regexp(t, `(?m)^\d+ +first sample .* m$`, list)
	require.Empty(t, s.values(), "samples must be deleted from both the head and the bucket")
	s.stop()
	s.startNode("")
	require.Empty(t, s.values(), "the deletion must apply to the first query after a restart")
	s.write(2)
	require.Len(t, s.values(), 2, "samples that are written after the deletion must be visible")
}

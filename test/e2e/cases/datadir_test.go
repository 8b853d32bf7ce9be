package cases

import (
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestVolumeSystemDirectoriesAreNotTenants checks that directories such as lost+found are not
// treated as tenants and are not modified. The ingester must recognize a disk that contains only
// such directories as new, so that recent samples are read from the bucket.
func TestVolumeSystemDirectoriesAreNotTenants(t *testing.T) {
	t.Parallel()
	dir, now := t.TempDir(), time.Now()
	p := start(t, dir)
	c := newClient(t, p, "")
	a := pushAt(t, c, "kept", now, 1)
	require.True(t, a.OK(), a.Body)
	a, err := c.Post(t.Context(), "/ingester/flush?wait=true")
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, a.Status, a.Body)
	require.NoError(t, p.Terminate(time.Minute))

	ingester := filepath.Join(dir, "data", "ingester")
	require.DirExists(t, ingester)
	require.NoError(t, os.RemoveAll(ingester))
	foreign := []string{"lost+found", "@eaDir", ".snapshot", ".Trash-1000"}
	for _, name := range foreign {
		require.NoError(t, os.MkdirAll(filepath.Join(ingester, name, "x"), 0o755))
		require.NoError(t, os.MkdirAll(filepath.Join(dir, "data", "bucket", name, "x"), 0o755))
	}
	c = newClient(t, start(t, dir), "")
	got, err := c.Samples(t.Context(), "kept", now.UnixMilli(), 60_000)
	require.NoError(t, err)
	require.Len(t, got, 1)
	for _, name := range foreign {
		inside, err := os.ReadDir(filepath.Join(ingester, name))
		require.NoError(t, err)
		require.Len(t, inside, 1, "%s must not be modified", name)
	}
}

// TestEmptyFiles truncates metadata files to zero bytes, as a power failure does on some disks. The
// server must still start and return all samples.
func TestEmptyFiles(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	unreachableBucket := []string{
		"-bucket.backend=s3", "-bucket.s3.bucket-name=away", "-bucket.s3.endpoint=127.0.0.1:1",
		"-bucket.s3.insecure=true",
		"-bucket.s3.region=none", "-bucket.s3.access-key-id=a", "-bucket.s3.secret-access-key=b",
	}
	p := start(t, dir, unreachableBucket...)
	c := newClient(t, p, "")
	a := pushAt(t, c, "first", time.Now(), 1)
	require.True(t, a.OK(), a.Body)
	// Queries that reach back before the tenant's first local write need the bucket.
	now := time.Now().Add(10 * time.Millisecond)
	a = pushAt(t, c, "kept", now, 1)
	require.True(t, a.OK(), a.Body)
	a, err := c.Post(t.Context(), "/ingester/flush?wait=true") // Creates a block but cannot upload it.
	require.NoError(t, err)
	require.Equal(t, http.StatusServiceUnavailable, a.Status, a.Body)
	p.Kill()

	data := filepath.Join(dir, "data")
	blocks, err := filepath.Glob(filepath.Join(data, "ingester", "anonymous", "01*", "meta.json"))
	require.NoError(t, err)
	require.NotEmpty(t, blocks)
	for _, name := range append(blocks, filepath.Join(data, "instance.json"), filepath.Join(data, "bucket.json"),
		filepath.Join(data, "clock.json")) {
		require.NoError(t, os.WriteFile(name, nil, 0o644))
	}
	c = newClient(t, start(t, dir, unreachableBucket...), "")
	c.OnWarning = func(string) {} // Ignore the warning that deletions cannot be read from the bucket.
	got, err := c.Samples(t.Context(), "kept", now.UnixMilli(), 1)
	require.NoError(t, err)
	require.Len(t, got, 1)
}

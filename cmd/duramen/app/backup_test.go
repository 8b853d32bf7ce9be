package app

import (
	"cmp"
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/backup"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/bucket/layout"
	"github.com/duramendb/duramen/internal/health"
)

// requireKnownObjects checks that backups and tenant deletion cover every object in a filesystem bucket.
func requireKnownObjects(t *testing.T, cfg Config) {
	t.Helper()
	dir := cmp.Or(cfg.Bucket.Filesystem.Directory, cfg.bucketDir())
	if info, err := os.Stat(dir); err != nil || !info.IsDir() {
		return
	}
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer bkt.Close()
	require.NoError(t, bkt.List(context.WithoutCancel(t.Context()), "", true, func(o bucket.Object) error {
		// Some tests block a directory with a file of the same name.
		require.True(t, layout.Known(o.Key) || layout.Known(o.Key+"/x"), "add the kind of %s to layout.Kinds", o.Key)
		return nil
	}))
}

func TestMissingOrOldBackupIsReported(t *testing.T) {
	cfg := testConfig(t.TempDir(), "-backup.max-age=1d")
	n := startNode(t, cfg)
	checks := n.healthChecks()
	check := checks[slices.IndexFunc(checks, func(c health.Check) bool { return c.Name == "backup" })].Run
	age := func(key string) {
		old := time.Now().Add(-25 * time.Hour)
		require.NoError(t, os.Chtimes(filepath.Join(cfg.bucketDir(), key), old, old))
	}

	require.NoError(t, check(t.Context()), "the bucket is new")
	age(identity.Key)
	require.ErrorContains(t, check(t.Context()), "no backup has succeeded")
	require.NoError(t, backup.Record(t.Context(), n.bucket, 0))
	require.NoError(t, check(t.Context()))
	age("~duramen/last-backup")
	require.ErrorContains(t, check(t.Context()), "no backup has succeeded")
}

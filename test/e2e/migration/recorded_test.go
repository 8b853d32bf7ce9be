package migration

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestOpenRecorded opens a bucket that contains the recorded blocks of Thanos and Cortex: under a
// prefix, in a tenant directory, and at the bucket root. Query results must equal the recorded
// results of these systems.
func TestOpenRecorded(t *testing.T) {
	dir := t.TempDir()
	bucket := filepath.Join(dir, "bucket")
	tenants := map[string]struct{ dir, tenant string }{
		"thanos-receive": {"metrics", "metrics"}, "thanos-sidecar": {"", "anonymous"}, "cortex": {"team-a", "team-a"},
	}
	for name, in := range tenants {
		require.NoError(t, os.CopyFS(filepath.Join(bucket, in.dir),
			os.DirFS(filepath.Join("testdata", name, "bucket"))))
	}
	p := startDuramen(t, filepath.Join(dir, "duramen"), bucket, "-bucket.root-tenant=anonymous")
	for name, in := range tenants {
		t.Run(name, func(t *testing.T) {
			want := loadRecorded(t, name)
			require.Contains(t, []int{len(sources()), 2 * len(sources())}, want.seriesCount())
			c := newClient(t, p.URL+"/prometheus", in.tenant)
			awaitSeries(t, c, in.tenant, want.seriesCount())
			want.requireEqual(t, runQueries(t, c, begin, begin+querySpan).hashed())
		})
	}
}

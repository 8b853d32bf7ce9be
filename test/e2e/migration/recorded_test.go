package migration

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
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
	p := startDuramen(t, filepath.Join(dir, "duramen"), bucket, "-bucket.root-tenant=anonymous", replicasAsSources)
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

// TestRecordedReplicasAreNeverCountedTwice opens the blocks of two Prometheus replicas that have the same samples.
func TestRecordedReplicasAreNeverCountedTwice(t *testing.T) {
	open := func(args ...string) *client.Client {
		dir := t.TempDir()
		bucket := filepath.Join(dir, "bucket")
		require.NoError(t, os.CopyFS(filepath.Join(bucket, "a"), os.DirFS("testdata/thanos-sidecar/bucket")))
		return newClient(t, startDuramen(t, filepath.Join(dir, "duramen"), bucket, args...).URL+"/prometheus", "a")
	}
	undeclared := open()
	poll.Until(t, func() error {
		err := undeclared.Query(t.Context(), "sum(requests_total)", begin+interval, new([]client.Series))
		if !strings.Contains(fmt.Sprint(err), "limits.ha_replica_label") {
			return fmt.Errorf("the query must name the setting, but its error is %s", fmt.Sprint(err))
		}
		return nil
	}, waitTimeout, pollInterval)

	declared := open("-limits.ha-replica-label=replica")
	awaitSeries(t, declared, "a", len(sources()))
	for _, query := range []string{"sum(%s)", "sum(rate(%s[1h]))", "sum(count_over_time(%s[1h]))"} {
		var want, got []client.Series
		at := begin + time.Hour.Milliseconds()
		require.NoError(t, undeclared.Query(t.Context(), fmt.Sprintf(query, `requests_total{replica="a"}`), at, &want))
		require.NoError(t, declared.Query(t.Context(), fmt.Sprintf(query, "requests_total"), at, &got))
		require.NotEmpty(t, want)
		require.Equal(t, want, got, query)
	}
}

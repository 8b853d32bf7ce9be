package docs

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
	"github.com/duramendb/duramen/test/repo"
)

const (
	migrationPage = "docs/how-to/migrate.md"
	cortexPage    = "docs/how-to/migrate-from-cortex.md"
	thanosPage    = "docs/how-to/migrate-from-thanos.md"
)

// copyFixtureBucket copies the named test bucket, which Cortex or Thanos wrote, to a path under the
// working directory.
func (s *procedure) copyFixtureBucket(name, to string) {
	s.t.Helper()
	root, err := repo.Root()
	require.NoError(s.t, err)
	from := filepath.Join(root, "test", "e2e", "migration", "testdata", name, "bucket")
	require.NoError(s.t, os.CopyFS(filepath.Join(s.work, to), os.DirFS(from)))
}

// startAndAwaitSeries starts a node with the page's next configuration block, and waits until a
// query returns n series for the tenant.
func (s *procedure) startAndAwaitSeries(tenant string, n int) {
	s.t.Helper()
	s.startNode(s.config(), "-manifest.reconcile-interval=1s")
	c := client.Duramen(s.duramen.URL, tenant)
	defer c.CloseIdle()
	have := 0
	poll.Until(s.t, func() bool {
		var series []map[string]string
		path := "/api/v1/series?start=2024-01-08T00:00:00Z&end=2024-01-08T04:00:00Z" +
			"&match[]=%7B__name__%3D~%22.%2B%22%7D"
		if err := c.GetAPI(s.t.Context(), path, &series); err != nil {
			s.t.Log(err)
		}
		have = len(series)
		return have == n
	}, 60*time.Second, 50*time.Millisecond, "want %d series after the migration", n)
}

func TestMigrateFromCortex(t *testing.T) {
	s := newProcedure(t, cortexPage, "from Cortex")
	s.copyFixtureBucket("cortex", "cortex-bucket/team-a")
	require.NoError(t, os.WriteFile(filepath.Join(s.work, "overrides.yaml"), []byte("overrides: {}\n"), 0o644))
	s.startAndAwaitSeries("team-a", 8)
	output := s.step()
	require.Equal(t, 2, strings.Count(output, "another program"), "blocks")
	require.Contains(t, output, "2 blocks in the manifest, 0 incomplete, 2 in the bucket but not in the manifest")
	require.Contains(t, s.step(), " 0 faults in 0 blocks")
	const count = `duramenctl query -tenant=team-a -time=2024-01-08T04:00:00Z 'count_over_time({__name__=~".+"}[4h])'`
	require.Contains(t, s.run(t, cortexPage, count), "  240\n")
}

func TestMigrateFromThanos(t *testing.T) {
	s := newProcedure(t, thanosPage, "from Thanos")
	s.copyFixtureBucket("thanos-sidecar", "thanos-bucket")
	s.startAndAwaitSeries("anonymous", 16)
	require.Equal(t, 4, strings.Count(s.step(), `{cluster="eu-1", replica=`), "external labels of blocks")
}

func TestMigrateBackToPrometheus(t *testing.T) {
	s := newProcedure(t, migrationPage, "to Prometheus")
	s.startNode("")
	s.write(20)
	s.step()
	require.Contains(t, s.step(), "BLOCK ULID")
	blocks, err := filepath.Glob(filepath.Join(s.work, "prometheus-data", "01*", "meta.json"))
	require.NoError(t, err)
	require.NotEmpty(t, blocks, fmt.Sprint(blocks))
}

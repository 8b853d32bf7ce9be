package migration

import (
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/value"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/poll"
)

// TestBackfill uploads blocks that promtool created from OpenMetrics text. Queries must return the
// same results as from a Prometheus with the same blocks. The same must hold for a tenant directory
// that contains these samples in Mimir's layout after compaction.
func TestBackfill(t *testing.T) {
	dir := t.TempDir()
	bucket, blocks := filepath.Join(dir, "bucket"), filepath.Join(dir, "prometheus", "data")
	all := createBlocks(t, blocks, sources())
	writeMimirTenant(t, filepath.Join(bucket, "mimir"), all)

	node := startDuramen(t, filepath.Join(dir, "duramen"), bucket)
	output := run(t, ctlBinary, "blocks", "upload", "-bucket="+bucket, "-tenant=team-a", "-url="+node.URL, blocks)
	require.Contains(t, output, "queryable now")

	prom := startPrometheus(t, filepath.Join(dir, "prometheus"), "")
	want := runQueries(t, newClient(t, prom.URL, ""), begin, begin+span)
	require.Equal(t, len(sources())-1, want.seriesCount(), "expected all series except the native histogram")
	uploaded := newClient(t, node.URL+"/prometheus", "team-a")
	want.requireEqual(t, runQueries(t, uploaded, begin, begin+span))

	adopted := newClient(t, node.URL+"/prometheus", "mimir")
	awaitSeries(t, adopted, "mimir", want.seriesCount())
	want.requireEqual(t, runQueries(t, adopted, begin, begin+span))
	listed := ""
	poll.Until(t, func() error { // Block markers are only read after the blocks have been added to the manifest.
		listed = run(t, ctlBinary, "manifest", "show", "-bucket="+bucket, "mimir")
		if n := strings.Count(listed, "excluded from compaction: "); n != 2 {
			return fmt.Errorf("%d blocks are excluded from compaction, want 2", n)
		}
		return nil
	}, waitTimeout, pollInterval)
	require.Equal(t, 6, strings.Count(listed, "shard "))
	require.NotContains(t, listed, "_shard_id__")
}

// openMetrics formats the float samples of the sources in the OpenMetrics text format.
func openMetrics(series []seriesSource) string {
	var b strings.Builder
	for _, s := range series {
		if s.float == nil {
			continue
		}
		var lset []string
		for _, name := range slices.Sorted(maps.Keys(s.labels)) {
			if name != "__name__" {
				lset = append(lset, fmt.Sprintf("%s=%q", name, s.labels[name]))
			}
		}
		for i := range span / interval {
			v, ok := s.float(i)
			if ok && math.Float64bits(v) != value.StaleNaN {
				fmt.Fprintf(&b, "%s{%s} %v %d\n",
					s.labels["__name__"], strings.Join(lset, ","), v, (begin+int64(i)*interval)/1000)
			}
		}
	}
	return b.String() + "# EOF\n"
}

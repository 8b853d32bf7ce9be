package e2e

import (
	"flag"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/e2e/client"
)

var (
	tenantsFlag = flag.Int("e2e.tenants", 10, "Number of tenants in TestManyBlocks.")
	blocksFlag  = flag.Int("e2e.blocks", 50, "Number of blocks per tenant in TestManyBlocks.")
)

// limitBytes is the memory limit of the store-gateway in TestManyBlocks. budgetFraction is the
// fraction of that limit that caches and buffers may use by default.
const (
	limitBytes     = 1 << 30
	budgetFraction = 0.05 + 0.10 + 0.25
)

// TestManyBlocks runs a store-gateway on a bucket with many tenants and blocks. The store-gateway
// must become ready without any bucket request, also after SIGKILL. It must serve queries over all
// blocks and stay within its memory budget. The blocks are real, but all tenants share the files of
// the first tenant. At full size (-e2e.tenants=1000 -e2e.blocks=100, as in "make suites ONLY=manyblocks") the
// test also checks the startup time.
func TestManyBlocks(t *testing.T) {
	tenants, days := *tenantsFlag, *blocksFlag
	dir := filepath.Join(t.TempDir(), "bucket")
	grid := blockgen.Grid{
		Seed: newRand(t).Uint64(), Metrics: 3, Series: 20, Interval: 3_600_000,
		Start: time.Now().Add(-time.Duration(days+2) * 24 * time.Hour).Truncate(24 * time.Hour).UnixMilli(),
	}
	begin := time.Now()
	fillBucket(t, dir, grid, tenants, days)
	t.Logf("created %d blocks for %d tenants in %s", tenants*days, tenants, time.Since(begin).Round(time.Millisecond))

	memory := fmt.Sprintf("-memory.limit-bytes=%d", limitBytes)
	n, startGateway := startWithGateways(t, dir)
	gateway := startGateway("gateway-a", memory)
	requireNoTenantReads(t, gateway)

	half := tenants / 2
	queryTenants(t, n, grid, days, 0, half)
	gateway.Kill()
	begin = time.Now()
	require.NoError(t, gateway.start())
	ready := time.Since(begin)
	t.Logf("ready %s after SIGKILL", ready.Round(time.Millisecond))
	if tenants >= 1000 {
		require.Less(t, ready, time.Second)
	}
	requireNoTenantReads(t, gateway)
	awaitGateway(t, n, "gateway-a")

	for from := 0; from < tenants; from += max(half, 1) {
		begin = time.Now()
		queryTenants(t, n, grid, days, from, min(from+max(half, 1), tenants))
		used, err := gateway.Usage()
		require.NoError(t, err)
		t.Logf("queries up to tenant %d in %s, resident memory %d MiB",
			from+half, time.Since(begin).Round(time.Millisecond), used.RSS>>20)
	}
	c := client.Duramen(gateway.URL, "")
	defer c.CloseIdle()
	// The "kind" label of the operations metric is the object type. A store-gateway must never read
	// a manifest.
	_, err := c.Metric(t.Context(), "duramen_bucket_operations_total", `kind="manifest"`)
	require.ErrorContains(t, err, "no metric")
	used, err := gateway.Usage()
	require.NoError(t, err)
	limit := float64(limitBytes)
	budgets := int64(limit * budgetFraction)
	t.Logf("peak RSS %d MiB, memory budgets %d MiB", used.Peak>>20, budgets>>20)
	require.Less(t, used.Peak, budgets+budgets/5)
}

// fillBucket writes blocks for the first tenant and adds them to the manifests of all tenants. The
// block directories of the other tenants are symbolic links to the first tenant's.
func fillBucket(t *testing.T, dir string, grid blockgen.Grid, tenants, days int) {
	t.Helper()
	first := filepath.Join(dir, tenantName(0))
	require.NoError(t, os.MkdirAll(first, 0o755))
	blocks, err := grid.Write(first, days)
	require.NoError(t, err)
	entries := make([]manifest.Block, len(blocks))
	for i, b := range blocks {
		entries[i] = b.Entry
	}
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, bkt.Close()) }()
	var group errgroup.Group
	group.SetLimit(16)
	for i := range tenants {
		group.Go(func() error {
			owner := manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil)
			if _, err := owner.Swap(t.Context(), tenantName(i), manifest.Change{Add: entries}); err != nil || i == 0 {
				return err
			}
			for _, b := range entries {
				id := b.ULID.String()
				if err := os.Symlink(filepath.Join("..", tenantName(0), id),
					filepath.Join(dir, tenantName(i), id)); err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(t, group.Wait())
}

func tenantName(i int) string { return fmt.Sprintf("tenant-%04d", i) }

// requireNoTenantReads fails the test if the process has listed the bucket or read a tenant's object since it
// started. The check for a shared bucket reads a few other objects as soon as gossip has named them.
func requireNoTenantReads(t *testing.T, n *node) {
	t.Helper()
	c := client.Duramen(n.URL, "")
	defer c.CloseIdle()
	metrics, err := c.Get(t.Context(), "/metrics")
	require.NoError(t, err)
	require.Contains(t, metrics.Body, "duramen_build_info")
	for line := range strings.Lines(metrics.Body) {
		if strings.HasPrefix(line, "duramen_bucket_operations_total") {
			require.Regexp(t, `kind="other",operation="(get|get_range|stat)"`, line)
		}
	}
}

// queryTenants counts the samples of one metric for each tenant in [from, to), and checks the
// counts.
func queryTenants(t *testing.T, n *node, grid blockgen.Grid, days, from, to int) {
	t.Helper()
	_, end := grid.Range(days - 1)
	var group errgroup.Group
	group.SetLimit(4)
	for i := from; i < to; i++ {
		group.Go(func() error {
			c := client.Duramen(n.URL, tenantName(i))
			defer c.CloseIdle()
			var result []struct{ Value client.Point }
			expr := fmt.Sprintf("sum(count_over_time(%s[%dd]))", grid.Metric(i%grid.Metrics), days+1)
			if err := c.Query(t.Context(), expr, end, &result); err != nil {
				return fmt.Errorf("tenant %d: %w", i, err)
			}
			if want := float64(grid.Series * grid.PerDay() * days); len(result) != 1 || result[0].Value.V != want {
				return fmt.Errorf("tenant %d: got %v, want %g samples", i, result, want)
			}
			return nil
		})
	}
	require.NoError(t, group.Wait())
}

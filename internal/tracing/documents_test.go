package tracing

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestEverySpanIsDocumented checks that the documentation lists exactly the span names that occur
// in the code.
func TestEverySpanIsDocumented(t *testing.T) {
	const root = "../.."
	name := regexp.MustCompile(
		`["\x60]((?:distributor|replication|ingester|querier|manifest|storegateway|bucket)\.[a-z_]+)["\x60]`)
	var inCode []string
	for _, dir := range []string{
		"distributor", "distributor/replication", "ingester", "ingester/rpc", "ingester/shipper", "ingester/disk/wal",
		"querier/api", "querier/engine", "querier/storage/tiered", "bucket", "storegateway",
	} {
		files, err := filepath.Glob(filepath.Join(root, dir, "*.go"))
		require.NoError(t, err)
		for _, file := range files {
			if base := filepath.Base(file); base == "config.go" || strings.HasSuffix(base, "_test.go") {
				continue // setting names look like span names
			}
			data, err := os.ReadFile(file)
			require.NoError(t, err)
			for _, m := range name.FindAllStringSubmatch(string(data), -1) {
				inCode = append(inCode, m[1])
			}
		}
	}
	data, err := os.ReadFile(filepath.Join(root, "docs", "how-to", "tracing.md"))
	require.NoError(t, err)
	var documented []string
	for _, m := range name.FindAllStringSubmatch(string(data), -1) {
		documented = append(documented, m[1])
	}
	slices.Sort(inCode)
	slices.Sort(documented)
	require.Greater(t, len(inCode), 10)
	require.Equal(t, slices.Compact(inCode), slices.Compact(documented))
}

package app

import (
	"io"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/hostileinput"
)

// TestEveryRouteHasHostileInputs keeps the suite "amplification" complete. Package querier/api has the
// same test for the paths below /api/v1/.
func TestEveryRouteHasHostileInputs(t *testing.T) {
	covered := hostileinput.Patterns()
	for _, setting := range []string{"-target=all", "-target=store-gateway", "-memberlist.join=localhost:1"} {
		a, err := New(testConfig(t.TempDir(), setting), io.Discard)
		require.NoError(t, err)
		require.NoError(t, a.close())
		require.NotEmpty(t, a.routeTable)
		for _, r := range a.routeTable {
			require.True(t, slices.Contains(covered, r.Path), "add %s to test/hostileinput/routes.go", r.Path)
		}
	}
}

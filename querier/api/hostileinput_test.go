package api

import (
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/hostileinput"
)

// TestEveryEndpointHasHostileInputs keeps the suite "amplification" complete.
func TestEveryEndpointHasHostileInputs(t *testing.T) {
	covered := hostileinput.Patterns()
	for _, path := range slices.AppendSeq(slices.Clone(prometheusRoutes), maps.Keys(new(API).endpoints())) {
		require.True(t, slices.Contains(covered, "/prometheus/api/v1/"+path),
			"add %s to test/hostileinput/routes.go", path)
	}
}

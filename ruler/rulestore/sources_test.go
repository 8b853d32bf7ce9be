package rulestore

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// An older release must reject rules with source tenants, because it would evaluate them against
// the wrong tenant. It must still be able to read all other rules.
func TestOnlySourceTenantsNeedFormat2(t *testing.T) {
	for format, sources := range map[int][]string{1: nil, 2: {"b", "a"}} {
		g := group("n", "g", "up")
		g.SourceTenants = sources
		data, err := encode(t.Context(), object{WriteID: "w", Set: Set{Tenant: "t", Version: 1, Groups: []Group{g}}})
		require.NoError(t, err)
		decoded, err := decode(t.Context(), data, keepAll)
		require.NoError(t, err)
		require.Equal(t, format, decoded.Format)
		require.Equal(t, []Group{g}, decoded.Groups)
	}
}

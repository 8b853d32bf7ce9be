package rulestore

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestSourceTenantsAreStored(t *testing.T) {
	for _, sources := range [][]string{nil, {"b", "a"}} {
		g := group("n", "g", "up")
		g.SourceTenants = sources
		data, err := encode(t.Context(), object{WriteID: "w", Set: Set{Tenant: "t", Version: 1, Groups: []Group{g}}})
		require.NoError(t, err)
		decoded, err := decode(t.Context(), data, keepAll)
		require.NoError(t, err)
		require.Equal(t, formatVersion, decoded.Format)
		require.Equal(t, []Group{g}, decoded.Groups)
	}
}

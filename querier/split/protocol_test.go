package split

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant"
)

func TestPieceHasTheLimitsOfThePayer(t *testing.T) {
	r := Request{Tenants: []string{tenant.System}, Payer: "a"}
	scope, err := r.Scope()
	require.NoError(t, err)
	limit, id := scope.SmallestLimit(func(id string) int { return map[string]int{"a": 1, tenant.System: 2}[id] })
	require.Equal(t, 1, limit)
	require.Equal(t, "a", id)

	r.Payer = "../a"
	_, err = r.Scope()
	require.Error(t, err)
}

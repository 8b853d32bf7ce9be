package slab

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestValuesAreDistinctAndAllocatedInBatches(t *testing.T) {
	values := make([]*int, 10*maxBatch)
	allocations := testing.AllocsPerRun(10, func() {
		var s Of[int]
		for i := range values {
			values[i] = s.New(i)
		}
	})

	require.Less(t, allocations, 20.0)
	for i, v := range values {
		require.Equal(t, i, *v)
	}
}

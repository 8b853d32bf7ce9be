package influx

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestGenerationFindsSeriesInAnyOrder(t *testing.T) {
	var g generation
	for key := range uint64(4) {
		require.Nil(t, g.find(key))
		g.add(entry{key: key})
	}
	for _, key := range []uint64{0, 1, 2, 3, 0, 2, 2, 1, 3} {
		require.Equal(t, key, g.find(key).key)
		require.Nil(t, g.find(9))
	}
}

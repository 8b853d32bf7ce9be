package memory

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestNearKillUsesTheLimitOfTheKernel(t *testing.T) {
	require.True(t, Limit{Bytes: 1 << 50, Available: 1 << 10}.NearKill())
	require.False(t, Limit{Bytes: 1 << 10, Available: 1 << 50}.NearKill())
}

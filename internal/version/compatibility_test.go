package version

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestClusterTag(t *testing.T) {
	for _, id := range []string{"", "BUCKET/SUFFIX", "a:b%"} {
		tag := ClusterTag(7, id)
		require.NotContains(t, tag, "/", "release 0.3.0 would adopt the tag as its cluster ID")
		protocol, cluster := ParseClusterTag(tag)
		require.Equal(t, 7, protocol)
		require.Equal(t, id, cluster)

		protocol, cluster = ParseClusterTag(id)
		require.Equal(t, -1, protocol)
		require.Equal(t, id, cluster)
	}
}

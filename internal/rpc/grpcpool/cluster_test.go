package grpcpool

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/version"
)

func TestCallerNeedsSameProtocolAndCluster(t *testing.T) {
	own := version.ClusterTag(1, "a/b")
	require.NoError(t, checkCaller(own, own))
	require.NoError(t, checkCaller(own, version.ClusterTag(1, "")))
	require.ErrorContains(t, checkCaller(own, version.ClusterTag(1, "a/c")), "another cluster")
	for _, caller := range []string{"a/b", "", version.ClusterTag(2, "a/b"), version.ClusterTag(2, "")} {
		require.ErrorContains(t, checkCaller(own, caller), "another protocol version")
	}
}

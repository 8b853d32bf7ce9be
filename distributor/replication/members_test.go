package replication

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/ring"
)

func TestOriginsWaitForAllDistributorsAndIngesters(t *testing.T) {
	for role, want := range map[ring.Role]bool{
		ring.RoleDistributor: false, ring.RoleIngester: false, ring.RoleQuerier: true,
	} {
		c := newCluster(t, 1, 2, "a")
		c.members[0].Features = []version.Feature{version.SampleOrigins}
		c.members[1].Roles = []ring.Role{role}
		c.rebuildRing()
		require.Equal(t, want, usesOrigins(c.current.Load()), "old %s", role)
	}
}

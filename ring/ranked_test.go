package ring

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRankedOwnersSpreadOverZones(t *testing.T) {
	for zones := 1; zones <= 4; zones++ {
		var members []Member
		for i := range 8 {
			members = append(members, Member{ID: fmt.Sprint("ruler-", i), Zone: fmt.Sprint(i % zones)})
		}
		for key := range 50 {
			owners := RankedOwners(members, fmt.Sprint(key), 3)
			ids, used := map[string]bool{}, map[string]bool{}
			for _, m := range owners {
				ids[m.ID], used[m.Zone] = true, true
			}
			require.Len(t, ids, 3)
			require.Len(t, used, min(zones, 3))

			slices.Reverse(members)
			require.Equal(t, owners, RankedOwners(members, fmt.Sprint(key), 3))
		}
	}
	require.Empty(t, RankedOwners(nil, "key", 3))
}

package ring

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPlacementShare(t *testing.T) {
	for _, c := range []struct {
		zones, each, shard int
		want               float64
	}{
		{zones: 3, each: 1, want: 1},
		{zones: 3, each: 4, want: 1. / 4},
		{zones: 3, each: 4, shard: 6, want: 1. / 2},
		{zones: 5, each: 2, want: 3. / 5 / 2},
		{zones: 2, each: 2, want: 1. / 2},
	} {
		var entries []Entry
		for z := range c.zones {
			for i := range c.each {
				entries = append(entries, MemberEntry(Member{
					ID: fmt.Sprintf("i-%d-%d", z, i), Zone: fmt.Sprint("z", z), Ordinal: i, Roles: []Role{RoleIngester},
					StorageID: fmt.Sprint(z, i), State: Active, Epoch: 1, Counter: 1,
				}))
			}
		}
		drained := Member{
			ID: "drained", Zone: "z0", Ordinal: 9, Roles: []Role{RoleIngester}, State: ReadOnly, Epoch: 1, Counter: 1,
		}
		p := newRing(Config{ReplicationFactor: 3}, append(entries, MemberEntry(drained)),
			time.UnixMilli(0)).Placement("a", c.shard)
		sum := 0.
		for _, m := range p.Ingesters() {
			f := p.Share(m.ID)
			if f > 0 {
				require.InDelta(t, c.want, f, 1e-9, "%v", c)
				sum += f
			}
		}
		require.InDelta(t, float64(min(3, c.zones)), sum, 1e-9,
			"the fractions must add up to the number of replicas: %v", c)
		require.Zero(t, p.Share(drained.ID))
	}
}

package locallimits

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/ringtest"
)

// fixedRings is a RingSource whose ring a test can replace.
type fixedRings struct{ r *ring.Ring }

func (f *fixedRings) Ring() *ring.Ring { return f.r }

// ringOf returns a ring with the given number of zones and each members per zone. Every member is
// an ingester and a distributor.
func ringOf(zones, each int) *ring.Ring {
	now := time.UnixMilli(1_000_000)
	table := ring.NewTable()
	for z := range zones {
		for i := range each {
			ring.Merge(table, now, ring.MemberEntry(ring.Member{
				ID:        fmt.Sprintf("i-%d-%d", z, i),
				Zone:      fmt.Sprint("z", z),
				Ordinal:   i,
				State:     ring.Active,
				Epoch:     1,
				Counter:   1,
				Roles:     []ring.Role{ring.RoleIngester, ring.RoleDistributor},
				Heartbeat: now.UnixMilli(),
			}))
		}
	}
	return ringtest.New(ring.Config{}, table.Entries(), now)
}

func TestSeriesLimitsAreDividedAmongIngesters(t *testing.T) {
	limits, views := &tenant.Limits{}, &fixedRings{ringOf(3, 1)}
	series := ForIngester(limits, views, "i-0-0")
	require.Equal(t, 1000, series.Share("a", 1000), "each zone holds each series once")

	views.r = ringOf(3, 4)
	require.Equal(t, 275, series.Share("a", 1000))
	require.Equal(t, 28, series.Share("a", 100))
	require.Zero(t, series.Share("a", 0))

	views.r = ringOf(5, 1)
	require.Equal(t, 660, series.Share("a", 1000), "each of 5 zones holds 3/5 of the series")

	limits.IngestionTenantShardSize = 6
	views.r = ringOf(3, 4)
	inShard := 0
	for i := range 4 {
		if ForIngester(limits, views, fmt.Sprintf("i-0-%d", i)).Share("a", 1000) == 550 {
			inShard++
		}
	}
	require.Equal(t, 2, inShard, "the shard has two ingesters per zone")
}

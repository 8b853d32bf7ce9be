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

func TestLimitsAreDividedAmongInstances(t *testing.T) {
	v := tenant.DefaultValues()
	v.MaxGlobalSeriesPerUser, v.IngestionRate = 1000, 600
	v.MaxSeriesPerMetric = 100
	v.IngestionTenantShardSize = 0
	limits := tenant.StaticLimits(v)
	views := &fixedRings{ringOf(3, 1)}
	series, rate := Ingester{limits, views, "i-0-0"}, Distributor{limits, views, ring.RoleDistributor}
	require.Equal(t, 1000, series.MaxSeries("a"), "each zone holds each series once")
	require.EqualValues(t, 200, rate.IngestionRate("a"))
	before := series.Epoch("a")

	views.r = ringOf(3, 4)
	require.Equal(t, 275, series.MaxSeries("a"))
	require.Equal(t, 28, series.MaxSeriesPerMetric("a"))
	require.EqualValues(t, 50, rate.IngestionRate("a"))
	require.NotEqual(t, before, series.Epoch("a"), "the local limit has changed")
	require.Equal(t, limits.Epoch("a"), rate.Epoch("a"), "labels need no revalidation")

	views.r = ringOf(5, 1)
	require.Equal(t, 660, series.MaxSeries("a"), "each of 5 zones holds 3/5 of the series")
	views.r = ringOf(3, 1)
	require.Equal(t, before, series.Epoch("a"))

	v.IngestionTenantShardSize = 6
	series.Limits = tenant.StaticLimits(v)
	views.r = ringOf(3, 4)
	inShard := 0
	for i := range 4 {
		series.self = fmt.Sprintf("i-0-%d", i)
		if series.MaxSeries("a") == 550 {
			inShard++
		}
	}
	require.Equal(t, 2, inShard, "the shard has two ingesters per zone")

	none := tenant.StaticLimits(tenant.DefaultValues())
	require.Zero(t, Ingester{none, views, "i-0-0"}.MaxSeries("a"))
	require.Zero(t, Distributor{none, views, ring.RoleDistributor}.IngestionRate("a"))
}

package usage

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/compactor"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/querier/activity"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/ringtest"
)

// ringOf returns a ring with the given number of zones and each ingesters per zone. Instance IDs
// have the form "zone-ordinal".
func ringOf(zones, each int) *ring.Ring {
	now, table := time.UnixMilli(1_000_000), ring.NewTable()
	for z := range zones {
		for i := range each {
			ring.Merge(table, now, ring.MemberEntry(ring.Member{
				ID:        fmt.Sprintf("%d-%d", z, i),
				Zone:      fmt.Sprint("z", z),
				Ordinal:   i,
				State:     ring.Active,
				Epoch:     1,
				Counter:   1,
				Roles:     []ring.Role{ring.RoleIngester},
				Heartbeat: now.UnixMilli(),
			}))
		}
	}
	return ringtest.New(ring.Config{}, table.Entries(), now)
}

// TestSeriesCountOnce aggregates 1 to 5 zones, with and without an unreachable ingester.
func TestSeriesCountOnce(t *testing.T) {
	limits := tenant.StaticLimits(tenant.DefaultValues())
	for zones := 1; zones <= 5; zones++ {
		for _, unreachable := range []string{"", "0-1"} {
			r, replicas := ringOf(zones, 2), min(zones, 3)
			reports := map[string]Report{"querier": {Queries: map[string]activity.TenantUse{
				"a": {Count: 3, Use: activity.Use{CPUSeconds: 1.5}}, "query-only": {Count: 1},
			}}}
			for z := range zones {
				for i := range 2 {
					if id := fmt.Sprintf("%d-%d", z, i); id != unreachable {
						// The replicas of 1200 series are spread evenly.
						n := uint64(1200 * replicas / zones / 2)
						reports[id] = Report{Since: 5, Written: []ingester.TenantUsage{{
							Tenant:           "a",
							Series:           2 * n,
							SeriesBefore:     n,
							SamplesPerSecond: float64(n),
							LastWrite:        int64(z),
						}}}
					}
				}
			}
			name := fmt.Sprintf("%d zones without %q", zones, unreachable)
			all, since := Aggregate(r, reports, limits)
			require.Len(t, all, 1, name)
			require.Equal(t, zones > 1 || unreachable == "", CountsAllSeries(r, reports), name)
			require.False(t, CountsAllSeries(r, map[string]Report{"querier": {}}), name)
			require.EqualValues(t, 5, since, name)
			require.EqualValues(t, 3, all[0].Queries, name)
			require.InDelta(t, 1.5, all[0].QueryCPUSeconds, 0, name)
			if zones == 1 && unreachable != "" {
				require.EqualValues(t, 1200, all[0].Series, "only the series of the reachable ingester are counted")
				continue
			}
			require.EqualValues(t, 2400, all[0].Series, name)
			require.EqualValues(t, 1200, all[0].SeriesBefore, name)
			require.InDelta(t, 1200, all[0].SamplesPerSecond, 1e-6, name)
			require.InDelta(t, 1, all[0].Growth, 0, name)
		}
	}
}

// TestIngesterRestartIsNotGrowth checks that the earlier series count comes from the zones that did
// not restart.
func TestIngesterRestartIsNotGrowth(t *testing.T) {
	hour := time.Hour.Milliseconds()
	use := func(before uint64) []ingester.TenantUsage {
		return []ingester.TenantUsage{{Tenant: "a", Series: 1000, SeriesBefore: before}}
	}
	all, since := Aggregate(ringOf(3, 1), map[string]Report{
		"0-0": {Since: hour, Written: use(1000)},
		"1-0": {Since: 2 * hour, Written: use(0)},
		"2-0": {Since: hour + 1, Written: use(1000)},
	}, tenant.StaticLimits(tenant.DefaultValues()))
	require.Equal(t, hour+1, since)
	require.Zero(t, all[0].Growth)
	require.EqualValues(t, 1000, all[0].SeriesBefore)
}

func TestAggregateMergesRejectionsAndSizes(t *testing.T) {
	rejected := func(perMinute int, last int64) []distributor.TenantRejections {
		return []distributor.TenantRejections{
			{Tenant: "a", LimitedPerMinute: 1, Reasons: []distributor.RejectionSummary{
				{Reason: "too_old", PerMinute: perMinute, Last: last, Example: fmt.Sprint(last)},
			}},
		}
	}
	size := func(version uint64, blocks int) []compactor.TenantSize {
		return []compactor.TenantSize{{Tenant: "a", Version: version, Blocks: blocks, Bytes: int64(blocks)}}
	}
	all, _ := Aggregate(ringOf(1, 1), map[string]Report{
		"x": {Rejected: rejected(2, 9), Stored: size(7, 70)}, "y": {Rejected: rejected(3, 8), Stored: size(6, 60)},
	}, tenant.StaticLimits(tenant.DefaultValues()), "a", "b")
	require.Len(t, all, 2)
	require.Equal(t, []distributor.RejectionSummary{{Reason: "too_old", PerMinute: 5, Last: 9, Example: "9"}},
		all[0].Rejections)
	require.Equal(t, 5, all[0].DiscardedPerMinute)
	require.Equal(t, 2, all[0].LimitedPerMinute)
	require.Equal(t, 70, all[0].Blocks)
}

func TestOrders(t *testing.T) {
	all := []*Tenant{
		{Tenant: "b", Series: 5},
		{Tenant: "c", Series: 900, ActiveSeries: 9, MaxSeries: 90},
		{Tenant: "Ab", Series: 5, ActiveSeries: 5, MaxSeries: 5},
		{Tenant: "d", Growth: 1},
	}
	names := func(all []*Tenant) (out string) {
		for _, t := range all {
			out += t.Tenant + " "
		}
		return out
	}
	for order, want := range map[string]string{
		"series":      "c Ab b d ",
		"series_used": "Ab c b d ",
		"growth":      "d Ab b c ",
		"tenant":      "Ab b c d ",
		"-series":     "d b Ab c ",
	} {
		Sort(all, order)
		require.Equal(t, want, names(all), order)
	}
	Sort(all, "tenant") // The map above is iterated in random order.
	require.Equal(t, "Ab b ", names(Find(all, "B")))
	require.Equal(t, Totals{Tenants: 4, ActiveSeries: 14, Series: 910}, Sum(all))
}

// BenchmarkTenants aggregates, filters and sorts 10,000 tenants in three zones.
func BenchmarkTenants(b *testing.B) {
	reports, limits := map[string]Report{}, tenant.StaticLimits(tenant.DefaultValues())
	for z := range 3 {
		var written []ingester.TenantUsage
		for i := range 10_000 {
			written = append(written, ingester.TenantUsage{Tenant: fmt.Sprint("team-", i), Series: uint64(i)})
		}
		reports[fmt.Sprintf("%d-0", z)] = Report{Written: written}
	}
	r := ringOf(3, 1)
	for b.Loop() {
		all, _ := Aggregate(r, reports, limits)
		Sort(Find(all, "team"), "growth")
	}
}

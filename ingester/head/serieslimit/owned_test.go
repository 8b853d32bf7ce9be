package serieslimit

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/ringtest"
)

// testZone is a zone of four ingesters with real heads.
type testZone struct {
	t      *testing.T
	ring   *ring.Ring
	limits tenant.Limits
	heads  []*testHead
}

func (z *testZone) Ring() *ring.Ring { return z.ring }

func newTestZone(t *testing.T) *testZone {
	z := &testZone{t: t}
	z.setLeaving("")
	for i := range 4 {
		h := start(t, &z.limits)
		h.cluster = locallimits.ForIngester(&z.limits, z, strconv.Itoa(i))
		z.heads = append(z.heads, h)
	}
	return z
}

func (z *testZone) setLeaving(id string) {
	var entries []ring.Entry
	for i := range 4 {
		m := ring.Member{
			ID: strconv.Itoa(i), Zone: "a", Ordinal: i, State: ring.Active, Roles: []ring.Role{ring.RoleIngester},
		}
		if m.ID == id {
			m.State = ring.Leaving
		}
		entries = append(entries, ring.MemberEntry(m))
	}
	z.ring = ringtest.New(ring.Config{ReplicationFactor: 1}, entries, time.Now())
}

func (z *testZone) configure(v tenant.Values, shardSize int) {
	v.IngestionTenantShardSize = shardSize
	z.limits.Values = v
}

// write routes n series like a distributor with the given shard size. It returns the rejected number.
func (z *testZone) write(n, shardSize int) (rejected int) {
	p := z.ring.Placement("t", shardSize)
	for i := range n {
		series := labels.FromStrings("__name__", "m", "i", strconv.Itoa(i))
		h := z.heads[p.Replicas(p.Partition(labels.StableHash(series))).Members[0]]
		if err := h.write(series, 0, false); err != nil {
			require.ErrorAs(z.t, err, new(*Error))
			rejected++
		}
	}
	return rejected
}

func TestChangedShardSizeRejectsNoSeriesBelowLimit(t *testing.T) {
	for _, v := range []tenant.Values{{MaxGlobalSeriesPerUser: 4000}, {MaxSeriesPerMetric: 4000}} {
		for _, sizes := range [][2]int{{1, 2}, {1, 0}, {3, 1}, {0, 2}} {
			for _, ingestersFirst := range []bool{false, true} {
				t.Run(fmt.Sprint(v.MaxSeriesPerMetric, sizes, ingestersFirst), func(t *testing.T) {
					z, from, to := newTestZone(t), sizes[0], sizes[1]
					z.configure(v, from)
					require.Zero(t, z.write(3000, from))
					if ingestersFirst {
						z.configure(v, to)
						require.Zero(t, z.write(3500, from))
					} else {
						require.Zero(t, z.write(3500, to))
						z.configure(v, to)
					}
					require.Zero(t, z.write(4000, to))
					require.GreaterOrEqual(t, z.write(6000, to), 1300, "the limit still applies")
				})
			}
		}
	}
}

func TestHigherLimitThatEnlargesAutomaticShardRejectsNoSeries(t *testing.T) {
	z := newTestZone(t)
	z.configure(tenant.Values{MaxGlobalSeriesPerUser: 500_000, MaxSeriesPerMetric: 4000}, tenant.AutoShardSize)
	require.Zero(t, z.write(3000, 1))
	z.configure(tenant.Values{MaxGlobalSeriesPerUser: 500_001, MaxSeriesPerMetric: 4000}, tenant.AutoShardSize)
	require.Zero(t, z.write(4000, 2))
}

func TestUnevenSpreadOfFewSeriesCausesNoRejection(t *testing.T) {
	z := newTestZone(t)
	for limit := 1; limit < 60; limit++ {
		z.configure(tenant.Values{MaxSeriesPerMetric: limit}, 0)
		require.Zero(t, z.write(limit, 0), limit)
	}
}

func TestRestartOfShardMemberRejectsNoSeries(t *testing.T) {
	for i := range 4 {
		z := newTestZone(t)
		z.configure(tenant.Values{MaxGlobalSeriesPerUser: 4000}, 2)
		z.setLeaving(strconv.Itoa(i))
		require.Zero(t, z.write(4000, 2))
	}
}

func TestSeriesThatLeaveTheHeadAreNoLongerOwned(t *testing.T) {
	z := newTestZone(t)
	z.configure(tenant.Values{MaxGlobalSeriesPerUser: 4000}, 2)
	require.Positive(t, z.write(5000, 2))
	for _, h := range z.heads {
		require.NoError(t, h.head.Truncate(h.now.UnixMilli()+1))
		h.now = h.now.Add(time.Second)
	}
	require.Zero(t, z.write(4000, 1))
}

package ring

import (
	"math"
	"os"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAutoShardSizeFollowsSeriesLimit(t *testing.T) {
	members := cluster(4, "a", "b", "c")
	r := ringOf(3, members...)
	for limit, want := range map[int]int{0: 0, 1: 3, 500_000: 3, 500_001: 6, 100_000_000: 600} {
		require.Equal(t, want, r.AutoShardSize(limit), limit)
	}
}

func TestShardIncludesSubstitutesAndZonesWithoutWritableIngesters(t *testing.T) {
	members := cluster(4, "a", "b", "c")
	require.Nil(t, ringOf(3, members...).Shard("t", 12))
	require.Nil(t, ringOf(3, members...).Shard("t", math.MaxInt))
	shard := ringOf(3, members...).Shard("t", 3)
	require.Len(t, shard, 3)
	for i, m := range members {
		if m.Zone == "a" || m.Zone == "b" && shard[m.ID] {
			members[i].State = Leaving
		}
	}
	require.Len(t, ringOf(3, members...).Shard("t", 3), 4+2+1)
}

// ingesterLoad holds the tenants and series of each ingester, by index in Ring.Ingesters.
type ingesterLoad struct{ tenants, series []float64 }

// place returns the load if each tenant has as many series as its limit.
func place(r *Ring, limits []int) ingesterLoad {
	load := ingesterLoad{make([]float64, len(r.Ingesters())), make([]float64, len(r.Ingesters()))}
	for i, limit := range limits {
		size, partitions := r.AutoShardSize(limit), Partitions
		if size == r.RF() {
			partitions = 1 // All partitions have the same replicas.
		}
		p, owned := r.Placement("tenant-"+strconv.Itoa(i), size), map[int32]int{}
		for partition := range partitions {
			for _, slot := range p.Replicas(uint16(partition)).Members {
				owned[slot]++
			}
		}
		for slot, n := range owned {
			load.tenants[slot]++
			load.series[slot] += float64(limit) * float64(n) / float64(partitions)
		}
	}
	return load
}

func average(values []float64) (sum float64) {
	for _, v := range values {
		sum += v
	}
	return sum / float64(len(values))
}

func TestScalePlacement(t *testing.T) {
	scale := 10
	if os.Getenv("SCALE_FULL") == "1" {
		scale = 100
	}
	mixed := slices.Concat(slices.Repeat([]int{1000}, 900*scale), slices.Repeat([]int{10_000}, 99*scale),
		slices.Repeat([]int{1_000_000}, scale))

	t.Log("| tenants | series | ingesters | tenants per ingester: mean | max | series per ingester: mean | max |")
	for _, c := range []struct {
		limits       []int
		perZone      int
		maxImbalance float64
	}{
		{slices.Repeat([]int{1000}, 1000*scale), scale, 1.15},
		{mixed, scale, 2},
		{[]int{100_000_000}, 100, 1.1},
		{[]int{1_000_000_000}, 334, 1.3},
	} {
		load := place(ringOf(3, cluster(c.perZone, "a", "b", "c")...), c.limits)
		tenants, series := average(load.tenants), average(load.series)
		t.Logf("| %d | %.0f million | %d | %.0f | %.0f | %.2f million | %.2f million |",
			len(c.limits), series*float64(c.perZone)/1e6, 3*c.perZone,
			tenants, slices.Max(load.tenants), series/1e6, slices.Max(load.series)/1e6)
		require.Less(t, slices.Max(load.tenants), 1150.0)
		require.Less(t, slices.Max(load.series), c.maxImbalance*series)
	}

	members := cluster(scale, "a", "b", "c")
	for i := range scale / 2 {
		members[i].State = Leaving
	}
	most := slices.Max(place(ringOf(3, members...), mixed).tenants)
	t.Logf("while half of a zone restarts, an ingester has up to %.0f tenants", most)
	require.Less(t, most, 2300.0)
}

package memory

import (
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	noOverrides = Overrides{
		APIQueries: Auto, ResultCache: Auto, IndexDirectories: Auto, IndexPages: Auto, ChunkBuffers: Auto,
		Compaction: Auto,
	}
	singleNode = Process{
		Distributor: true, Ingester: true, Querier: true, Ruler: true, ReadsBlocks: true, CompactionJobs: 2,
	}
)

func limitOf(bytes int64) Limit { return Limit{Bytes: bytes, Source: "cgroup", Available: bytes} }

func TestDefaultBudgetsFitForAllRolesAndLimits(t *testing.T) {
	for bits := range 1 << 8 {
		bit := func(n int) int { return bits >> n & 1 }
		process := Process{
			Distributor: bit(0) == 1, Ingester: bit(1) == 1, Querier: bit(2) == 1, Ruler: bit(3) == 1,
			ReadsBlocks: bit(4) == 1, CompactionJobs: 2 * bit(5), Clustered: bit(6) == 1,
			UploadPartBytes: int64(bit(7)) * 16 << 20,
		}
		for _, limit := range []int64{512 << 20, 700e6, 1 << 30, 2 << 30, 4 << 30, 16 << 30, 128 << 30, 4 << 40} {
			name := fmt.Sprintf("%+v with %d MiB", process, limit>>20)
			p := NewPlan(limitOf(limit), process, noOverrides)
			require.NoError(t, p.Check(), name)

			q := QueryBudgetsFor(p.APIQueryBytes())
			total := q.API + q.Rules + q.Pieces + q.RulePieces
			for c := range consumerCount {
				require.Equal(t, p.demands[c].active, p.Bytes(c) > 0, "%s: %s", name, p.demands[c].name)
				if c != Queries {
					total += p.Bytes(c)
				}
			}
			require.LessOrEqual(t, total, limit*9/10, name)
			require.LessOrEqual(t, p.GoLimit, limit*9/10, name)
			if process.Ingester && limit >= 1<<30 {
				require.GreaterOrEqual(t, p.Bytes(Heads), limit/5, name)
			}
		}
	}
}

func TestOtherBudgetsMakeRoomForOverride(t *testing.T) {
	o := noOverrides
	o.APIQueries, o.ResultCache = 0.25, 0
	p := NewPlan(limitOf(4<<30), singleNode, o)
	require.NoError(t, p.Check())
	require.EqualValues(t, 1<<30, p.APIQueryBytes())
	require.Zero(t, p.Bytes(ResultCache))
	require.Less(t, p.Bytes(Heads), NewPlan(limitOf(4<<30), singleNode, noOverrides).Bytes(Heads))
}

func TestCheckNamesSettingThatOvercommits(t *testing.T) {
	defaults := NewPlan(limitOf(2<<30), singleNode, noOverrides)
	for want, change := range map[string]func(*Overrides){
		"lower server.max_inflight_bytes":              func(o *Overrides) { o.Requests = math.MaxInt64 },
		"lower distributor.series_cache_bytes":         func(o *Overrides) { o.SeriesCache = 3 << 29 },
		"lower querier.memory_fraction":                func(o *Overrides) { o.APIQueries = 0.5 },
		"querier.memory_fraction is 0":                 func(o *Overrides) { o.APIQueries = 0 },
		"lower querier.result_cache_share":             func(o *Overrides) { o.ResultCache = 0.6 },
		"lower chunkstore.memory.directories_fraction": func(o *Overrides) { o.IndexDirectories = 0.6 },
		"lower chunkstore.memory.pages_fraction":       func(o *Overrides) { o.IndexPages = 0.6 },
		"lower chunkstore.memory.chunks_fraction":      func(o *Overrides) { o.ChunkBuffers = 0.6 },
		"lower compactor.memory_fraction":              func(o *Overrides) { o.Compaction = 0.6 },
	} {
		o := noOverrides
		change(&o)
		p := NewPlan(limitOf(2<<30), singleNode, o)
		require.ErrorContains(t, p.Check(), want)
		require.GreaterOrEqual(t, p.Bytes(Heads), defaults.Bytes(Heads)/2)
		require.NoError(t, NewPlan(limitOf(2<<30), Process{Ingester: true}, o).Check(), "a setting of another role")
	}
}

func TestCheckReportsUnusableLimit(t *testing.T) {
	p := NewPlan(limitOf(128<<20), singleNode, noOverrides)
	require.ErrorContains(t, p.Check(), "exceeds 90% of the limit of 128 MiB (cgroup); add memory")
	require.Positive(t, p.APIQueryBytes(), "0 would disable the limit of queries")

	p = NewPlan(Limit{Bytes: 8 << 30, Available: 1e9}, singleNode, noOverrides)
	require.ErrorContains(t, p.Check(), "memory.limit_bytes is 8.00 GiB, but only")
	require.EqualValues(t, 9e8, p.GoLimit)
}

func TestGoLimitOfStoreGatewayFollowsItsCaches(t *testing.T) {
	p := NewPlan(limitOf(1e9), Process{ReadsBlocks: true, Clustered: true}, noOverrides)
	require.EqualValues(t, 480e6-32<<20, p.GoLimit)
}

func TestFractionParsing(t *testing.T) {
	var f Fraction
	for _, text := range []string{"auto", "0", "0.25", "1"} {
		require.NoError(t, f.Set(text))
		require.Equal(t, text, f.String())
	}
	for _, text := range []string{"", "-1", "1.5", "NaN"} {
		require.Error(t, f.Set(text), text)
	}
}

func TestSmallDistributorHasRoomForOrdinaryWrite(t *testing.T) {
	// One client may use half of the budget. A larger request gets 413, and its sender drops it.
	p := NewPlan(limitOf(512<<20), singleNode, noOverrides)
	require.GreaterOrEqual(t, p.Bytes(Requests)/2, int64(40<<20))
}

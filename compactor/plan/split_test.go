package plan

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/testseed"
)

func TestSplitSchedule(t *testing.T) {
	const start, hour = 2900 * weekLength, dayLength / 24
	var (
		m   *manifest.Manifest
		l   Limits
		now int64
	)
	add := func(from, to int64, level int, series uint64, writer, shard string) {
		m.Blocks = append(m.Blocks, manifest.Block{
			ULID: ulid.ULID{15: byte(1 + len(m.Blocks))}, MinTime: start + from*hour, MaxTime: start + to*hour,
			Level: level, Series: series, Samples: series, Writer: writer, Shard: shard, AddedAt: now,
		})
	}
	ship := func(series uint64) {
		for i := range 3 {
			add(0, 2, 1, series, fmt.Sprint(manifest.IngesterWriter, i), "")
		}
	}
	shards := func(from, to int64, level int, series uint64, count int) {
		for i := range count {
			add(from, to, level, series, manifest.CompactorWriter, manifest.HashShard{Index: i, Count: count}.String())
		}
	}
	late := func() { now += 2 * dayLength; shards(0, 24, 3, 150, 2); ship(1) }
	week := func() {
		shards(0, 24, 3, 1, 1)
		shards(24, 48, 3, 1, 2)
		now, l.RollupInterval = now+2*weekLength, time.Hour
	}

	// A job is described as kind:inputs:shard>count.
	for name, c := range map[string]struct {
		change func()
		want   string
	}{
		"at the limit":     {func() { ship(100) }, "range:3:"},
		"above the limit":  {func() { ship(101) }, "split:3:>2"},
		"power of two":     {func() { ship(401) }, "split:3:>8"},
		"highest count":    {func() { ship(1e6) }, "split:3:>1024"},
		"disabled":         {func() { ship(401); l.ShardSeries = 0 }, "range:3:"},
		"open range":       {func() { ship(101); l.ShippedUpTo = ShippedUnknown }, ""},
		"repeated flush":   {func() { ship(100); ship(100) }, "range:6:"},
		"churn":            {func() { shards(-48, -24, 3, 300, 1); ship(1) }, "split:3:>4"},
		"shrinking tenant": {func() { shards(-48, -24, 3, 10, 4); ship(1) }, "range:3:"},
		"single block":     {func() { add(-48, -24, 1, 500, "", "") }, ""},
		"lowered limit":    {func() { shards(-48, -24, 2, 500, 2) }, ""},
		"foreign shards": {
			func() { add(0, 2, 1, 500, "", "1_of_2"); add(0, 2, 1, 500, "", "1_of_2") }, "range:2:1_of_2",
		},
		"merge awaits a split": {func() { shards(0, 2, 2, 1, 2); shards(0, 2, 2, 1, 2); ship(1) }, "split:3:>2"},
		"merge within shards": {
			func() { shards(0, 2, 2, 1, 2); shards(0, 2, 2, 1, 2) }, "range:2:hash_1_of_2 range:2:hash_2_of_2",
		},
		"growing tenant": {
			func() { shards(0, 2, 2, 1, 2); ship(300) }, "split:1:hash_1_of_2>4 split:1:hash_2_of_2>4 split:3:>4",
		},
		"arriving late blocks": {late, ""},
		"settled late blocks":  {func() { late(); now += lateQuiet }, "split:3:>2"},
		"rollups":              {week, "rollup:2:hash_1_of_2 rollup:2:hash_2_of_2"},
		"rollup with external labels": {
			func() { week(); m.Blocks[2].Labels = map[string]string{"a": "b"} },
			"rollup:3:hash_1_of_2 rollup:2:hash_2_of_2",
		},
	} {
		now = start + 3*hour
		m, l = &manifest.Manifest{}, Limits{ShardSeries: 100, Replicas: 3, ShippedUpTo: now}
		c.change()
		var jobs []string
		for _, j := range Make(m, time.UnixMilli(now), l).Jobs {
			text := fmt.Sprintf("%s:%d:%s>%d", j.Kind, len(j.Blocks), j.Shard, j.SplitInto)
			jobs = append(jobs, strings.TrimSuffix(text, ">0"))
		}
		require.Equal(t, c.want, strings.Join(jobs, " "), name)
	}
}

// TestSplittingTerminates is like TestPlanningTerminates, but with few series per shard.
func TestSplittingTerminates(t *testing.T) {
	for seed := range testseed.Each(t, 100) {
		s := &simulation{t: t, m: &manifest.Manifest{}, now: t0.UnixMilli(), rng: rand.New(rand.NewPCG(seed, 7))}
		for range 1 + s.rng.IntN(60) {
			s.ship(s.randomBlock())
		}
		s.delete(0, s.now)
		before := s.m.Blocks

		for _, limits := range []Limits{s.randomLimits(), {}, {}} {
			limits.ShardSeries, limits.Ordinals = 2000, map[string]int{"a": 0}
			for round := 0; ; round++ {
				p := Make(s.m, time.UnixMilli(s.now), limits)
				if s.check(p); len(p.Jobs) == 0 {
					break
				}
				require.Less(t, round, 200)
				for _, i := range s.rng.Perm(len(p.Jobs))[:1+len(p.Jobs)/2] {
					s.apply(&p.Jobs[i], p.Jobs[i].InputSamples)
				}
			}
			s.now += 40 * dayLength
		}

		after, days := manifest.Coverage{}, map[dayKey][]*manifest.Block{}
		for _, b := range s.m.Blocks {
			after.Add(&b)
			if day := dayOf(&b).day; b.NoCompact == "" && day.contains(b.MinTime, b.MaxTime) && day.maxt < s.now {
				days[familyOf(&b)] = append(days[familyOf(&b)], &b)
			}
		}
		for _, b := range before {
			require.True(t, after.HoldsAll(&b))
		}
		for _, blocks := range days {
			require.Len(t, blocks, shardOf(blocks[0]).Count)
		}
	}
}

func TestNoSplitIsAnnouncedIfSplittingIsDisabled(t *testing.T) {
	m := &manifest.Manifest{}
	for i, shard := range []string{"", "hash_1_of_2", "hash_2_of_2"} {
		m.Blocks = append(m.Blocks, manifest.Block{ULID: ulid.ULID{byte(i)}, MaxTime: dayLength, Shard: shard})
	}
	require.Equal(t, DispositionDone, Make(m, t0, Limits{}).Dispositions(m, Limits{})[0].State)
}

package split

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/testseed"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	minute = 60_000
	hour   = 60 * minute
	day    = 24 * hour
)

// testLayouts has a rollup for the days 0 to 6, two shards on day 8, and ingesters from 5:00 on day 10.
// The second tenant has no blocks.
func testLayouts() []tiered.Layout {
	return []tiered.Layout{{
		Pin:     tiered.Pin{Cut: 10*day + 5*hour},
		Rollups: []manifest.Rollup{{MinTime: 0, MaxTime: 7 * day}},
		Blocks: []manifest.Block{
			{MinTime: -100 * day, MaxTime: 8 * day},
			{MinTime: 8 * day, MaxTime: 9 * day, Shard: "hash_1_of_2"},
			{MinTime: 9 * day, MaxTime: 11 * day, Shard: "1_of_3"},
		},
	}, {Pin: tiered.Pin{Cut: 10*day + 5*hour}}}
}

func TestDivide(t *testing.T) {
	for name, c := range map[string]struct {
		first, last, window int64
		required            int
		want                string // the hour of the last step and the shards of each range
	}{
		"follows the storage":     {hour, 11 * day, 5 * minute, 1, "168/1 192/1 216/2 240/1 245/1 264/4 "},
		"series limit":            {7 * day, 9 * day, hour, 8, "192/8 216/8 "},
		"long window":             {7 * day, 11 * day, 12 * hour, 1, "216/1 264/1 "},
		"window of the whole day": {7 * day, 11 * day, day, 1, "264/2 "},
		"short ends":              {8*day - hour, 9*day + hour, hour, 1, "217/2 "},
		"ingesters":               {10*day + 6*hour, 13 * day, hour, 1, "312/4 "},
		"days without blocks":     {-110 * day, -98 * day, hour, 1, "-2400/1 -2376/1 -2352/1 "},
		"instant":                 {11 * day, 11 * day, hour, 1, "264/4 "},
	} {
		w, got := &rollup.Windows{First: c.first, Last: c.last, Step: hour, Length: c.window}, ""
		for _, p := range divide(w, testLayouts(), c.required, 4) {
			if p.Shard == p.Shards-1 {
				got += fmt.Sprint(int(w.First/hour)+p.Steps.End-1, "/", p.Shards, " ")
			}
		}
		require.Equal(t, c.want, got, name)
	}
}

func TestStepRangesCoverEachStepOnce(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	duration := func() int64 { return int64(math.Exp2(r.Float64() * 32)) }
	for range 10_000 {
		steps := 1 + r.IntN(2000)
		w := &rollup.Windows{First: r.Int64N(40*day) - 20*day, Step: duration(), Length: duration()}
		w.Last = w.First + int64(steps-1)*w.Step
		ranges, next := stepRanges(w, testLayouts()), 0
		require.LessOrEqual(t, len(ranges), 2*maxRanges)
		for _, s := range ranges {
			require.True(t, s.First == next && s.Len() > 0, "%+v: %v", w, ranges)
			next = s.End
		}
		require.Equal(t, steps, next)
	}
}

func TestAssignIsBalancedAndStable(t *testing.T) {
	assign := func(firstDay int64, queriers int) (first []string) {
		w := &rollup.Windows{First: firstDay*day + hour, Last: (firstDay + 60) * day, Step: hour, Length: minute}
		p := plan{pieces: divide(w, testLayouts(), 1, 1)}
		for i := range queriers {
			p.queriers = append(p.queriers, ring.Member{ID: fmt.Sprint("querier-", i)})
		}
		load := map[string]int{}
		for _, members := range p.assign("tenant", w) {
			require.NotEqual(t, members[0].ID, members[1].ID)
			first = append(first, members[0].ID)
			load[members[0].ID]++
			require.LessOrEqual(t, load[members[0].ID], 60/queriers)
		}
		return first
	}
	same := func(a, b []string) (n int) {
		for i := range a {
			if a[i] == b[i] {
				n++
			}
		}
		return n
	}
	require.Greater(t, same(assign(-80, 4)[1:], assign(-79, 4)), 50, "the range moves by a day")
	require.Greater(t, same(assign(-80, 4), assign(-80, 5)), 36, "a querier is added")
}

package tiered

import (
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/chunkstore/tombstone"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/querytest"
)

// dayBlock returns a block for the days from first to end, exclusive.
func dayBlock(id uint64, first, end int64) manifest.Block {
	return manifest.Block{
		ULID: querytest.BlockID(id), MinTime: first * rollup.Day, MaxTime: end * rollup.Day,
		Writer: manifest.CompactorWriter,
	}
}

// describePlan lists the days, and then the parts with the days that they skip.
func describePlan(p *rollupPlan) string {
	var words []string
	for _, d := range p.days {
		words = append(words, fmt.Sprintf("%d-%d:%s", d.First/rollup.Day, d.Last/rollup.Day, d.RawReason))
	}
	for _, part := range p.parts {
		kind := map[bool]string{false: "block", true: "rollup"}[part.Block.Rollup]
		word := fmt.Sprint(kind, part.Block.MinTime/rollup.Day)
		for _, s := range part.Skip {
			word += fmt.Sprintf("!%d-%d", s.Mint/rollup.Day, s.Maxt/rollup.Day)
		}
		if part.Deletions != nil {
			word += "+deletions"
		}
		words = append(words, word)
	}
	return strings.Join(words, " ")
}

// splitRollup divides the only rollup in two. The first block belongs to the first shard. The second shard was
// built without the given number of blocks.
func splitRollup(f *tiers, omitted int) {
	first, second := f.manifest.Rollups[0], f.manifest.Rollups[0]
	f.blocks[0].Shard, first.Shard, second.Shard = "hash_3_of_4", "hash_1_of_2", "hash_2_of_2"
	second.Blocks = second.Blocks[omitted:]
	f.manifest.Rollups = []manifest.Rollup{first, second}
}

func TestRollupPlan(t *testing.T) {
	const day, hour = rollup.Day, rollup.Day / 24
	deleted := func(mint, maxt int64) *tombstone.Set {
		s, err := tombstone.New([]manifest.Deletion{{ID: 1, Selectors: []string{"x"}, MinTime: mint, MaxTime: maxt}})
		require.NoError(t, err)
		return s
	}
	for name, c := range map[string]struct {
		change     func(*tiers, *rollup.Windows)
		want, list string
	}{
		"aligned": {
			func(*tiers, *rollup.Windows) {},
			"0-6: 7-8:no rollup rollup0 block5!0-6", "rollup0 block5!0-6",
		},
		"unaligned steps": {
			func(_ *tiers, w *rollup.Windows) { w.Step++ },
			"0-6:step 7-8:no rollup", "rollup0 block5!0-6",
		},
		"instant": {
			func(_ *tiers, w *rollup.Windows) { w.First, w.Last, w.Length = 4*day+1, 4*day+1, 3*day },
			"1-1:range 2-3: 4-4:step rollup0!1-1!4-4 block1 block4", "",
		},
		"late block": {
			func(f *tiers, _ *rollup.Windows) { f.blocks = append(f.blocks, dayBlock(99, 2, 3)) },
			"0-1: 2-2:late data 3-6: 7-8:no rollup rollup0!2-2 block2 block5!3-6 block2", "",
		},
		"shards": {
			func(f *tiers, _ *rollup.Windows) { splitRollup(f, 1) },
			"0-6: 7-8:no rollup rollup0 rollup0 block5!0-6", "rollup0 rollup0 block5!0-6",
		},
		"block that one shard lacks": {
			func(f *tiers, _ *rollup.Windows) { splitRollup(f, 2) },
			"0-0: 1-1:late data 2-6: 7-8:no rollup rollup0!1-1 rollup0!1-1 block1 block5!2-6", "",
		},
		"missing shard": {
			func(f *tiers, _ *rollup.Windows) { f.manifest.Rollups[0].Shard = "hash_1_of_2" }, "0-8:no rollup", "",
		},
		"cut": {
			func(f *tiers, _ *rollup.Windows) { f.view.Cut, f.storeMaxt = 7*day-1, 7*day-2 },
			"0-5: 6-6:no rollup rollup0!6-6 block5!0-5", "",
		},
		"retention": {
			func(f *tiers, _ *rollup.Windows) { f.retentionStart = day + 1 },
			"1-1:retention 2-6: 7-8:no rollup rollup0!1-1 block1 block5!2-6", "",
		},
		"deletion": {
			func(f *tiers, _ *rollup.Windows) { f.deletions = deleted(day, 3*day) },
			"0-2: 3-3:deletion 4-6: 7-8:no rollup rollup0!3-3+deletions block3+deletions block5!4-6",
			"rollup0 block5!0-6",
		},
		"deletion that spares a block": {
			func(f *tiers, _ *rollup.Windows) { f.deletions, f.blocks[1].DeletedThrough = deleted(0, 3*day-1), 1 },
			"0-0: 1-1:deletion 2-6: 7-8:no rollup rollup0!1-1+deletions block1 block5!2-6", "rollup0 block5!0-6",
		},
	} {
		// Five day blocks are followed by a block that extends into the second week.
		m := &manifest.Manifest{}
		var ids []ulid.ULID
		for i, end := range []int64{1, 2, 3, 4, 5, 9} {
			m.Blocks = append(m.Blocks, dayBlock(uint64(i+1), int64(i), end))
			ids = append(ids, m.Blocks[i].ULID)
		}
		m.Rollups = []manifest.Rollup{{MaxTime: rollup.Week, Interval: hour, Blocks: ids}}
		from := &tiers{plan: makePlan(m, 9*day, 0, 10*day), retentionStart: math.MinInt64}
		from.manifest = m
		w := &rollup.Windows{Last: 10 * day, Step: hour, Length: hour, Need: rollup.NeedResets}
		c.change(from, w)

		mint, maxt := w.Times()
		for _, avoid := range []string{"", RawValues} {
			windows := newRollupPlan(from, mint, maxt)
			windows.avoid = func(ulid.ULID) string { return avoid }
			list := new(*windows)
			windows.planWindows(w)
			list.planList()
			if avoid == "" {
				require.Equal(t, c.want, describePlan(windows), name)
				require.Equal(t, c.list, describePlan(list), name)
			} else {
				require.Empty(t, append(windows.parts, list.parts...), name)
			}
		}
	}
}

func TestOnlyTheCauseOfAFailureIsAvoided(t *testing.T) {
	id, block := querytest.BlockID(1), querytest.BlockID(2)
	for _, c := range []struct {
		err  error
		want map[string]string
	}{
		{rollup.ErrNeedsSamples, map[string]string{"selector": RawValues}},
		{rollup.ErrCorrupt, map[string]string{"selector": RawUnreadable}},
		{fmt.Errorf("%s: %w", id, reader.ErrGone), map[string]string{id.String(): RawUnreadable}},
		{errkind.New(errkind.Corrupt, "%s", id), map[string]string{id.String(): RawUnreadable}},
		{errkind.New(errkind.Unavailable, "%s", id), map[string]string{allRollups: RawUnreadable}},
		{fmt.Errorf("%s: %w", block, reader.ErrGone), nil},
		{errkind.New(errkind.Corrupt, "%s", block), nil},
		{errors.New("too many series"), nil},
	} {
		u := RollupUse{used: []ulid.ULID{id}, last: "selector"}
		next, reason := u.Avoid(c.err)
		require.Equal(t, c.want != nil, reason != "", c.err)
		require.Equal(t, c.want, next.avoided, c.err)
	}

	u := RollupUse{used: []ulid.ULID{id}}
	for range maxAvoided + 1 {
		u.last += "x"
		next, reason := u.Avoid(rollup.ErrNeedsSamples)
		require.Equal(t, RawValues, reason)
		require.Len(t, u.avoided, len(next.avoided)-1)
		u.avoided = next.avoided
	}
	require.Contains(t, u.avoided, allRollups)
	_, reason := u.Avoid(rollup.ErrNeedsSamples)
	require.Empty(t, reason)
}

func TestWeekWithAMissingRollupShardIsSplitByDay(t *testing.T) {
	l := Layout{Rollups: []manifest.Rollup{{MaxTime: rollup.Week, Shard: "hash_1_of_2"}}}
	require.Equal(t, rollup.Day, l.PeriodEnd(0))
	l.Rollups = append(l.Rollups, manifest.Rollup{MaxTime: rollup.Week, Shard: "hash_2_of_2"})
	require.Equal(t, rollup.Week, l.PeriodEnd(0))
}

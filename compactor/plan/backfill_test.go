package plan

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/oklog/ulid/v2"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

// backfill simulates a backfill of the day ten days ago, one two-hour range per gap, with the given
// number of replicas. If hasBase is set, the day already has a compacted block. It returns the
// write amplification and the largest number of overlapping blocks.
func backfill(t *testing.T, gap time.Duration, replicas int, hasBase, dontWait bool) (written float64, overlap int) {
	t.Helper()
	s := &stream{
		simulation: &simulation{
			t:   t,
			m:   &manifest.Manifest{Tenant: "t"},
			now: t0.UnixMilli() + 10*dayLength,
			rng: rand.New(rand.NewPCG(7, 6)),
		},
		limits:  Limits{OutOfOrderTimeWindow: 3 * time.Hour, Replicas: replicas, DontWait: dontWait},
		content: map[ulid.ULID]part{}, jobs: map[Kind]int{},
	}
	day := t0.UnixMilli()
	if hasBase {
		s.stored += 12 * perSlot
		s.ship(manifest.Block{
			MinTime: day,
			MaxTime: day + dayLength,
			Level:   3,
			Samples: 12 * perSlot,
			Writer:  "compactor/x",
			AddedAt: day + dayLength,
		})
		s.content[s.m.Blocks[0].ULID] = part{"before", 12 * perSlot}
	}
	for slot := range int64(12) {
		in := span{day + slot*rangeLength, day + (slot+1)*rangeLength}
		s.schedule(replicas, s.now+slot*gap.Milliseconds(), "", in, perSlot)
	}
	for minute := 0; minute < 10*24*60; {
		step := 1
		if minute >= 40*60 {
			step = 60
		}
		minute += step
		s.now += int64(step) * time.Minute.Milliseconds()
		s.step()
		var blocks []*manifest.Block
		for i := range s.m.Blocks {
			blocks = append(blocks, &s.m.Blocks[i])
		}
		slices.SortFunc(blocks, compareBlocks)
		overlap = max(overlap, maxOverlap(blocks))
	}
	require.Len(t, s.m.Blocks, 1)
	return 1 + float64(s.compacted)/float64(s.stored), overlap
}

// TestBackfillIsWrittenOnce checks that a day that is backfilled range by range, at real-time speed
// or faster, is compacted once. The number of overlapping blocks must stay as low as in normal
// operation.
func TestBackfillIsWrittenOnce(t *testing.T) {
	for _, gap := range []time.Duration{
		time.Minute, 10 * time.Minute, 45 * time.Minute, 110 * time.Minute, 3 * time.Hour,
	} {
		for _, replicas := range []int{1, 3} {
			for _, hasBase := range []bool{false, true} {
				before, _ := backfill(t, gap, replicas, hasBase, true)
				after, overlap := backfill(t, gap, replicas, hasBase, false)
				t.Logf("one range per %v, %d replicas, existing block: %-5v write amplification %.2f, %.2f without "+
					"waiting, at most %d overlapping blocks", gap, replicas, hasBase, after, before, overlap)
				require.LessOrEqual(t, overlap, lateOverlaps)
				require.LessOrEqual(t, after, before)
				if gap < time.Hour {
					require.LessOrEqual(t, after, 2.2)
				}
			}
		}
	}
}

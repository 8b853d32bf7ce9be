package ingester

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

// canceledWhen is a context whose Err method reports a cancellation while its condition holds.
type canceledWhen struct {
	context.Context //nolint:containedctx // The type is itself a context.

	condition func() bool
}

func (c canceledWhen) Err() error {
	if c.condition() {
		return context.Canceled
	}
	return nil
}

// interruptCompaction compacts the head, and stops like a shutdown once an in-order block exists up to upTo.
func (f *fixture) interruptCompaction(upTo int64) {
	inst := f.openInstance()
	ctx := canceledWhen{f.t.Context(), func() bool { return inst.db.Head().MinTime() > upTo }}
	if _, err := inst.compactor.compact(ctx, upTo); !errors.Is(err, context.Canceled) {
		require.NoError(f.t, err)
	}
}

func TestInterruptedCompactionKeepsOutOfOrderSamplesOfReturnedSeries(t *testing.T) {
	f, start := newFixture(t), ms(testStart)
	first := f.push(new(batch).floats(named("x"), 1, start)).Refs[0]
	_, err := f.openInstance().compactor.compact(t.Context(), start)
	require.NoError(t, err)
	require.NotEqual(t, first, f.push(new(batch).floats(named("x"), 1, start+20)).Refs[0])
	f.push(new(batch).floats(named("x"), 1, start+10))
	want := f.read()

	for range 3 { // Each start adds a WAL segment, and a checkpoint needs several.
		f.restart()
	}
	f.interruptCompaction(start + 20)
	require.NotEmpty(t, f.glob("wal/checkpoint.*"))
	f.restart()
	require.Equal(t, want, f.read())
}

// beginOOOCompaction performs the steps of an out-of-order compaction that precede its first block.
func (f *fixture) beginOOOCompaction() {
	_, err := tsdb.NewOOOCompactionHead(f.t.Context(), f.openInstance().db.Head())
	require.NoError(f.t, err)
}

func TestWriteDuringUnfinishedOutOfOrderCompactionKeepsEarlierSamples(t *testing.T) {
	for name, stop := range map[string]func(*fixture){
		"crash":    (*fixture).crash,
		"shutdown": func(f *fixture) { f.stop() },
	} {
		t.Run(name, func(t *testing.T) {
			f, start := newFixture(t), ms(testStart)
			f.push(new(batch).floats(named("x"), 1, start+30))
			f.push(new(batch).floats(named("x"), 1, start+10))
			f.beginOOOCompaction()
			f.push(new(batch).floats(named("x"), 1, start+20))
			want := f.read()

			for range 2 {
				stop(f)
				f.start()
				require.Equal(t, want, f.read())
				f.requireNoLoss() // The repair of the WBL must not count as a loss.
			}
		})
	}
}

// TestRandomInterruptionsKeepSamples mixes restarts, crashes and interrupted head compactions with out-of-order
// samples of series that leave the head and return.
func TestRandomInterruptionsKeepSamples(t *testing.T) {
	for seed := range testseed.Each(t, 2, 3, 4) {
		f, random := newFixture(t), rand.New(rand.NewPCG(seed, 1))
		for step := range int64(40) {
			f.clock.advance(time.Minute)
			now := ms(f.clock.now())
			// The step makes each timestamp unique. A batch of 40 samples completes an out-of-order chunk.
			late, ts := random.Int64N(3)*minuteMs, make([]int64, []int{1, 40, 300}[random.IntN(3)])
			for i := range ts {
				ts[i] = now - late - int64(len(ts)-i)*100 + step
			}
			require.Empty(t, f.push(new(batch).floats(named(fmt.Sprint("x", random.IntN(3))), 1, ts...)).Rejected)
			want := f.read()

			upTo := min(f.openInstance().appender.maxTime.Load(), now-random.Int64N(2)*minuteMs)
			switch random.IntN(6) {
			case 0:
				f.crash()
				f.start()
			case 1:
				f.restart()
			case 2:
				_, err := f.openInstance().compactor.compact(t.Context(), upTo)
				require.NoError(t, err)
			case 3:
				f.interruptCompaction(upTo)
				f.restart()
			case 4:
				f.beginOOOCompaction()
			}
			got := f.read()
			for series, samples := range want {
				require.Equal(t, samples, got[series], "series %s after step %d", series, step)
			}
		}
		f.stop()
	}
}

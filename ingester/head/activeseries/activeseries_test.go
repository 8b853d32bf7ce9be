package activeseries

import (
	"math"
	"math/rand/v2"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/ring/locallimits"
)

func newHead(t testing.TB) *tsdb.Head {
	opts := tsdb.DefaultHeadOptions()
	opts.ChunkDirRoot, opts.StripeSize = t.TempDir(), 64
	head, err := tsdb.NewHead(nil, nil, nil, nil, opts, nil)
	require.NoError(t, err)
	require.NoError(t, head.Init(0))
	t.Cleanup(func() { require.NoError(t, head.Close()) })
	return head
}

func newTracker(t testing.TB, head *tsdb.Head) *Tracker {
	tracker, err := New(t.Context(), head)
	require.NoError(t, err)
	return tracker
}

func series(i int) labels.Labels {
	return labels.FromStrings("__name__", "m"+strconv.Itoa(i%2), "i", strconv.Itoa(i))
}

// write appends one sample to series i, and passes it to the tracker.
func write(t testing.TB, tracker *Tracker, i int, at time.Time, stale bool) storage.SeriesRef {
	app, v := tracker.head.head.Appender(t.Context()), 0.0
	if stale {
		v = math.Float64frombits(value.StaleNaN)
	}
	ref, err := app.Append(0, series(i), at.UnixMilli(), v)
	require.NoError(t, err)
	require.NoError(t, app.Commit())
	tracker.Observe(ref, at.UnixMilli(), stale)
	return ref
}

// TestCountsMatchModel writes random series, with stale markers, restarts and changes of the placement.
func TestCountsMatchModel(t *testing.T) {
	head := newHead(t)
	random, now := rand.New(rand.NewPCG(1, 2)), time.Unix(1_900_000_000, 0)
	tracker, written, ended := newTracker(t, head), map[int]time.Time{}, map[int]bool{}
	refs := map[int]storage.SeriesRef{}
	for round := range 60 {
		now = now.Add(3 * time.Minute)
		tracker.SetTime(now)
		for n, i := range random.Perm(1000)[:50] {
			written[i], ended[i] = now, n%3 == 0
			refs[i] = write(t, tracker, i, now, ended[i])
		}
		if round%17 == 16 {
			tracker = newTracker(t, head)
		}

		size := round/5%3 + 1
		owner := locallimits.Owner{ID: locallimits.PlacementID{ShardSize: size}}
		owner.Owns = func(hash uint64) bool { return hash%uint64(size) == 0 }
		want, all := Counts{ByValue: []ingesterapi.Count{{Name: "m0"}, {Name: "m1"}}}, 0
		for i, at := range written {
			active, owned := now.Sub(at) < Window && !ended[i], owner.Owns(labels.StableHash(series(i)))
			if active {
				all++
			}
			if owned {
				want.InMemory++
			}
			if owned && active {
				want.Active++
				want.ByValue[i%2].Value++
			}
		}
		got, err := tracker.Count(t.Context(), &sync.Mutex{}, Request{owner, now, "__name__"})
		require.NoError(t, err)
		require.ElementsMatch(t, want.ByValue, got.ByValue, round)
		got.ByValue = want.ByValue
		require.Equal(t, want, got, round)
		require.Equal(t, Totals{len(written), all, int(want.Active)}, tracker.Totals, round)
		require.EqualValues(t, want.ByValue[1].Value, tracker.OfMetric("m1").Owned, round)
	}

	for _, ref := range refs {
		tracker.Remove(ref)
	}
	require.Zero(t, tracker.Totals)
	require.Empty(t, tracker.pages)
	require.Empty(t, tracker.metrics)
}

func TestBacklogExpiresSeriesByTimestamp(t *testing.T) {
	tracker, now := newTracker(t, newHead(t)), time.Unix(1_900_000_000, 0)
	tracker.SetTime(now)
	at := func(minutes int) time.Time { return now.Add(time.Duration(minutes-120) * time.Minute) }
	silent, stale := write(t, tracker, 0, at(0), false), write(t, tracker, 1, at(1), true)
	effect := func(ref storage.SeriesRef, minutes int) Effect {
		effect, _ := tracker.EffectOf(ref, at(minutes).UnixMilli())
		return effect
	}

	tracker.Expire(at(19).UnixMilli())
	require.Equal(t, 1, tracker.Active)
	require.Equal(t, Unchanged, effect(silent, 30))
	tracker.Expire(at(20).UnixMilli())
	require.Zero(t, tracker.Active)

	require.Equal(t, Continues, effect(silent, 19))
	require.Equal(t, Restarts, effect(silent, 20))
	require.Equal(t, Unchanged, effect(stale, 0), "the sample is before the stale marker")
	require.Equal(t, Restarts, effect(stale, 2))
}

// BenchmarkObserve writes 1 million series through 10 shards of a client.
func BenchmarkObserve(b *testing.B) {
	const total, shards = 1_000_000, 10
	tracker := newTracker(b, newHead(b))
	for ref := range storage.SeriesRef(total) {
		tracker.add(ref, tracker.metricNamed("m"))
	}
	for i := 0; b.Loop(); i++ {
		tracker.Observe(storage.SeriesRef(i*shards%total+i*shards/total%shards), int64(i), false)
	}
}

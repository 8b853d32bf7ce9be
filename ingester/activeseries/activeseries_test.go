package activeseries

import (
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/test/cputime"
)

// TestCountsMatchModel writes random series, with rejections, restarts and changes of the placement.
func TestCountsMatchModel(t *testing.T) {
	opts := tsdb.DefaultHeadOptions()
	opts.ChunkDirRoot = t.TempDir()
	head, err := tsdb.NewHead(nil, nil, nil, nil, opts, nil)
	require.NoError(t, err)
	require.NoError(t, head.Init(0))
	defer head.Close()

	random, now := rand.New(rand.NewPCG(1, 2)), time.Unix(1_900_000_000, 0)
	tracker, written, refs := &Tracker{}, map[int]time.Time{}, map[int]uint64{}
	series := func(i int) labels.Labels {
		return labels.FromStrings("i", strconv.Itoa(i), "team", strconv.Itoa(i%2))
	}
	for round := range 60 {
		now = now.Add(3 * time.Minute)
		var b ingesterapi.Batch
		var r ingesterapi.PushResult
		app := head.Appender(t.Context())
		for n, i := range random.Perm(1000)[:50] {
			b.Add(0, series(i), []ingesterapi.Float{{T: now.UnixMilli()}}, nil, nil)
			if round%2 == 0 && n%3 == 0 {
				r.Rejected = append(r.Rejected, ingesterapi.Rejection{Series: n, Floats: 1})
			} else {
				ref, err := app.Append(0, series(i), now.UnixMilli(), 0)
				require.NoError(t, err)
				refs[i], written[i] = uint64(ref), now
			}
			r.Refs = append(r.Refs, refs[i])
		}
		require.NoError(t, app.Commit())
		tracker.Observe(&b, &r, now)
		if round%17 == 16 {
			tracker = &Tracker{}
		}

		size := round/5%3 + 1
		owner := locallimits.Owner{ID: locallimits.PlacementID{ShardSize: size}}
		owner.Owns = func(hash uint64) bool { return hash%uint64(size) == 0 }
		want := Counts{ByValue: []ingesterapi.Count{{Name: "0"}, {Name: "1"}}}
		for i, at := range written {
			if owner.Owns(labels.StableHash(series(i))) {
				want.InMemory++
				if now.Sub(at) <= Window {
					want.Active++
					want.ByValue[i%2].Value++
				}
			}
		}
		got, err := tracker.Count(t.Context(), head, Request{owner, now, "team"})
		require.NoError(t, err)
		require.ElementsMatch(t, want.ByValue, got.ByValue, round)
		got.ByValue = want.ByValue
		require.Equal(t, want, got, round)
	}

	app := head.Appender(t.Context())
	_, err = app.Append(0, series(-1), now.Add(time.Hour).UnixMilli(), 0)
	require.NoError(t, err)
	require.NoError(t, app.Commit())
	require.NoError(t, head.Truncate(now.UnixMilli()+1))
	_, err = tracker.Count(t.Context(), head, Request{})
	require.NoError(t, err)
	require.Len(t, tracker.pages, 1)
}

// BenchmarkObserve writes 1 million series through 10 shards of a client.
func BenchmarkObserve(b *testing.B) {
	const perRequest = 2000
	results := make([]ingesterapi.PushResult, 500)
	for ref := range len(results) * perRequest {
		r := &results[ref/(10*perRequest)*10+ref%10]
		r.Refs = append(r.Refs, uint64(ref+1))
	}
	var tracker Tracker
	begin := cputime.Used()
	for i := 0; b.Loop(); i++ {
		tracker.Observe(&ingesterapi.Batch{}, &results[i%len(results)], time.Now())
	}
	b.ReportMetric(float64(cputime.Used()-begin)/float64(b.N*perRequest), "cpu-ns/sample")
}

package ingester

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/testseed"
)

const minuteMs = 60_000

// seriesLabels returns the labels of series i, for i below 64. The labels sort in a different order
// than i.
func seriesLabels(i int) labels.Labels {
	b := labels.NewScratchBuilder(4)
	b.Add("__name__", fmt.Sprintf("m%d", i%3))
	if i%2 == 0 {
		b.Add("even", "yes")
	}
	b.Add("i", fmt.Sprint(i*37%64))
	return b.Labels()
}

// addSample adds a sample for series i at t. Its type and value are derived from i and t.
func (b *batch) addSample(i int, t int64) {
	s := ingesterapi.Series{Labels: seriesLabels(i)}
	if (int64(i)+t/(90*minuteMs))%5 == 0 {
		b.Histograms = append(b.Histograms,
			ingesterapi.Histogram{T: t, H: testHistogram(i+int(t/minuteMs%1000), int(t/(40*minuteMs)%2))})
	} else {
		b.Floats = append(b.Floats, ingesterapi.Float{T: t, V: float64(int64(i) * t)})
	}
	b.end(s)
}

// seriesSamples is a series with its samples.
type seriesSamples struct {
	labels  string
	samples []sample
}

// selectSamples returns the matching series in the querier's order, with their samples from mint to
// maxt, inclusive.
func selectSamples(
	t testing.TB, q storage.ChunkQuerier, mint, maxt int64, hints *storage.SelectHints, matchers ...*labels.Matcher,
) (out []seriesSamples) {
	t.Helper()
	set := samplemerge.SampleSet(q.Select(t.Context(), true, hints, matchers...), mint, maxt, nil)
	var it chunkenc.Iterator
	for set.Next() {
		s := seriesSamples{labels: set.At().Labels().String()}
		it = set.At().Iterator(it)
		for kind := it.Next(); kind != chunkenc.ValNone; kind = it.Next() {
			s.samples = append(s.samples, sampleOf(it, kind))
		}
		require.NoError(t, it.Err())
		if len(s.samples) > 0 { // A chunk may overlap the time range without having a sample in it.
			out = append(out, s)
		}
	}
	require.NoError(t, set.Err())
	return out
}

// TestSelectMatchesPrometheus compares the ingester's querier with Prometheus' querier, for
// in-order and out-of-order samples in blocks and in the head.
func TestSelectMatchesPrometheus(t *testing.T) {
	for seed := range testseed.Each(t, 3) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		f := newFixture(t)
		begin, now := ms(testStart)-8*60*minuteMs, ms(testStart)
		for at := begin; at < now; at += 10 * minuteMs {
			b := &batch{}
			for i := range 64 {
				if (i+int(at/(100*minuteMs)))%4 == 0 {
					continue // Simulate series churn.
				}
				for step := range int64(10) {
					b.addSample(i, at+step*minuteMs)
				}
				if late := at - rnd.Int64N(170)*minuteMs + 1; rnd.IntN(8) == 0 && late > begin {
					b.addSample(i, late)
				}
			}
			f.push(b)
			if rnd.IntN(6) > 0 {
				continue
			}
			if rnd.IntN(2) == 0 {
				_, err := f.openInstance().compactor.compact(t.Context(), at-rnd.Int64N(120)*minuteMs)
				require.NoError(t, err)
			}
			f.compareWithTSDB(t, rnd, begin, at)
		}
		f.stop()
	}
}

func (f *fixture) compareWithTSDB(t *testing.T, rnd *rand.Rand, begin, end int64) {
	t.Helper()
	for range 5 {
		mint := begin + rnd.Int64N(end-begin+1)
		maxt := mint + rnd.Int64N(end-mint+10*minuteMs)
		hints := &storage.SelectHints{Start: mint, End: maxt, Step: rnd.Int64N(2) * minuteMs, DisableTrimming: true}
		switch rnd.IntN(6) {
		case 0:
			hints.ShardCount, hints.ShardIndex = 3, rnd.Uint64N(3)
		case 1:
			hints.Limit = 1 + rnd.IntN(20)
		}
		matchers := []*labels.Matcher{
			labels.MustNewMatcher(labels.MatchRegexp, "__name__", []string{".+", "m1|m2", "m0"}[rnd.IntN(3)]),
			labels.MustNewMatcher(labels.MatchType(rnd.IntN(2)), "even", []string{"yes", ""}[rnd.IntN(2)]),
		}
		ours, _, err := f.ChunkQuerier(t.Context(), "a", noManifest, mint, maxt)
		require.NoError(t, err)
		theirs, err := f.openInstance().db.ChunkQuerier(mint, maxt)
		require.NoError(t, err)
		closeBoth := sync.OnceFunc(func() { require.NoError(t, errors.Join(ours.Close(), theirs.Close())) })
		t.Cleanup(closeBoth) // After a failure, an open querier would block the shutdown.
		got, want := selectSamples(t, ours, mint, maxt, hints, matchers...), selectSamples(t, theirs, mint, maxt,
			hints, matchers...)
		if n := hints.Limit; n > 0 { // Prometheus does not apply the limit if it reads only one block.
			got, want = got[:min(n, len(got))], want[:min(n, len(got), len(want))]
		}
		require.Len(t, got, len(want))
		for i := range want {
			require.Equal(t, want[i].labels, got[i].labels)
			require.Len(t, got[i].samples, len(want[i].samples), want[i].labels)
			for j := range want[i].samples {
				require.True(t, want[i].samples[j].t == got[i].samples[j].t && equalSamples(want[i].samples[j],
					got[i].samples[j]), "%s: %v, not %v", want[i].labels, got[i].samples[j], want[i].samples[j])
			}
		}
		for _, name := range []string{"i", "even"} {
			a, _, err := ours.LabelValues(t.Context(), name, nil, matchers...)
			require.NoError(t, err)
			b, _, err := theirs.LabelValues(t.Context(), name, nil, matchers...)
			require.NoError(t, err)
			// Prometheus omits the labels of the head if the range has only its out-of-order samples.
			if head := f.openInstance().db.Head(); mint <= head.MaxOOOTime() && head.MinOOOTime() <= maxt {
				index := tsdb.NewHeadAndOOOIndexReader(head, mint, mint, maxt, 0)
				late, err := index.LabelValues(t.Context(), name, nil, matchers...)
				require.NoError(t, err)
				b = slices.Compact(slices.Sorted(slices.Values(slices.Concat(b, late))))
			}
			require.True(t, slices.Equal(b, a), "%s: got %v, want %v", name, a, b)
		}
		closeBoth()
	}
}

// TestSelectDuringHeadCompaction checks that a query returns all previously acknowledged samples
// while new samples arrive and the head is compacted. One goroutine selects the chunks, and another
// decodes them.
func TestSelectDuringHeadCompaction(t *testing.T) {
	f := newFixture(t)
	const series = 20
	begin := ms(testStart) - 9*60*minuteMs
	var pushed atomic.Int64 // timestamp of the last acknowledged push
	push := func(at int64) {
		b := &batch{}
		for i := range series {
			b.floats(seriesLabels(i), float64(at), at)
			if late := at - 100*minuteMs + 1; late > begin && i%3 == 0 {
				b.floats(seriesLabels(i), float64(late), late)
			}
		}
		f.push(b)
		pushed.Store(at)
	}
	push(begin)
	var writer sync.WaitGroup
	done := make(chan struct{})
	writer.Go(func() {
		defer close(done)
		for at := begin + minuteMs; at <= ms(testStart); at += minuteMs {
			push(at)
			if at%(70*minuteMs) == 0 {
				if _, err := f.openInstance().compactor.compact(context.Background(), at-30*minuteMs); err != nil {
					t.Error(err)
				}
			}
		}
	})
	type part struct {
		series int
		run    samplemerge.Run
	}
	for finished := false; !finished; {
		select {
		case <-done:
			finished = true
		default:
		}
		upTo := pushed.Load()
		q, _, err := f.ChunkQuerier(t.Context(), "a", noManifest, begin, upTo)
		require.NoError(t, err)
		parts, found := make(chan part, 100), make([]int64, series)
		var decoder sync.WaitGroup
		decoder.Go(func() {
			var it chunkenc.Iterator
			for p := range parts {
				for it = p.run.Iterator(it); it.Next() != chunkenc.ValNone; {
					if at, v := it.At(); at <= upTo && at%minuteMs == 0 && v == float64(at) {
						found[p.series]++
					}
				}
			}
		})
		var lister samplemerge.Lister
		n, set := 0, q.Select(t.Context(), true, nil, labels.MustNewMatcher(labels.MatchRegexp, "__name__", ".+"))
		for ; set.Next(); n++ {
			runs, err := lister.Append(nil, set.At())
			require.NoError(t, err)
			for _, r := range runs {
				parts <- part{n, r}
			}
		}
		close(parts)
		decoder.Wait()
		require.NoError(t, set.Err())
		require.NoError(t, q.Close())
		require.Equal(t, series, n)
		for i := range found {
			require.Equal(t, (upTo-begin)/minuteMs+1, found[i], "series %d", i)
		}
	}
	writer.Wait()
}

// TestDeletedBlockStaysReadableForOpenQueriers also checks that the block's files are unmapped
// after the querier is closed.
func TestDeletedBlockStaysReadableForOpenQueriers(t *testing.T) {
	f := newFixture(t)
	t0 := ms(testStart)
	f.push(new(batch).floats(named("x"), 1, t0-2, t0-1))
	_, err := f.Flush(t.Context(), "a", true)
	require.NoError(t, err)
	f.push(new(batch).floats(named("x"), 1, t0))
	inst := f.openInstance()
	q, _, err := f.ChunkQuerier(t.Context(), "a", noManifest, 0, t0)
	require.NoError(t, err)
	require.Equal(t, 1, inst.queriers.MappedBlocks())
	f.clock.advance(2 * time.Hour)
	f.shipAll(t.Context())
	f.clock.advance(20 * time.Hour)
	var compaction sync.WaitGroup
	compaction.Go(func() { // The compaction finishes when the querier is closed.
		if _, err := inst.compactor.compact(context.Background(), t0); err != nil {
			t.Error(err)
		}
	})
	runtime.GC()
	require.Equal(t, []seriesSamples{{named("x").String(), floatsOf(1, t0-2, t0-1, t0)}},
		selectSamples(t, q, 0, t0, nil, labels.MustNewMatcher(labels.MatchEqual, "__name__", "x")))
	require.NoError(t, q.Close())
	compaction.Wait()
	require.Len(t, inst.db.Blocks(), 1)
	require.Eventually(t, func() bool {
		runtime.GC()
		return inst.queriers.MappedBlocks() == 0
	}, 10*time.Second, time.Millisecond)
	require.Equal(t, floatsOf(1, t0), f.read()[named("x").String()])
}

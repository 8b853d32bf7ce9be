package main

import (
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

var exampleResults = []result{
	{row{"command", "sample", true}, map[string]float64{duramen: 7}},
	{row{"fast", "sample", true}, map[string]float64{duramen: 1, prometheus: 8, victoria: 16}},
	{row{"slow", "request", false}, map[string]float64{duramen: 400, prometheus: 800, victoria: 200}},
	{row{"replicated", "request", true}, map[string]float64{duramen: 30, singleNode: 10}},
}

func TestTableListsWorstRatioFirst(t *testing.T) {
	require.Equal(t, `| interface | CPU-µs per | Duramen | Prometheus | VM | single node | ratio | best peer |
|---|---|--:|--:|--:|--:|--:|---|
| replicated | request | 30.00 |  |  | 10.00 | 3.00 | single node |
| slow | request | 400 | 800 | 200 |  | 2.00 | VM |
| fast | sample | 1.00 | 8.00 | 16.00 |  | 0.12 | Prometheus |
| command | sample | 7.00 |  |  |  |  |  |
`, formatTable(exampleResults))
}

func TestMeanExcludesClusterRowsAndRowsWithoutPeer(t *testing.T) {
	require.Equal(t, `- Geometric mean of 2 rows: 0.50
- Worst small row: 2.00 (slow)
- Worst large row: 0.12 (fast)
- Worst cluster row: 3.00 (replicated)
`, formatSummary(exampleResults))
	require.Empty(t, formatSummary(exampleResults[:1]))
}

func TestSeedDeterminesInputs(t *testing.T) {
	bodies := func(seed uint64) (all [][]byte) {
		in := newInputs(seed)
		for _, c := range writeCases {
			r, err := c.encode(c.sequence(in, c.loads[0], 1e12).next(10))
			require.NoError(t, err)
			all = append(all, r.body)
		}
		for _, data := range [][]series{in.floatSeries(), in.histogramSeries()} {
			r, err := nextSamples(data[:10], 1e12, 3)
			require.NoError(t, err)
			all = append(all, r.body)
		}
		return all
	}

	first, other := bodies(1), bodies(2)
	require.Equal(t, first, bodies(1))
	for i := range first {
		require.NotEqual(t, first[i], other[i], "input %d", i)
	}
}

func TestSeedVariesSeriesCount(t *testing.T) {
	counts := map[int]bool{}
	for seed := range uint64(5) {
		n := len(newInputs(seed).floatSeries())
		require.InEpsilon(t, 17_300, n, 0.06)
		counts[n] = true
	}
	require.Greater(t, len(counts), 1)
}

func TestChurnShiftsEachScrape(t *testing.T) {
	q := batchSequence{items: 200, churn: 50}
	for _, want := range []batch{{first: 0, end: 100}, {first: 100, end: 200}, {first: 50, end: 150, scrape: 1}} {
		require.Equal(t, want, q.next(100))
	}
}

func TestImplausibleLengthsAreRejected(t *testing.T) {
	require.True(t, readCase{}.plausible(map[string]int{duramen: 1000, prometheus: 950, victoria: 1400}))
	require.False(t, readCase{}.plausible(map[string]int{duramen: 1000, prometheus: 800}))
	require.False(t, readCase{}.plausible(map[string]int{duramen: 1000, singleNode: 950}))
	require.False(t, readCase{ownFormat: true}.plausible(map[string]int{duramen: 1000, victoria: 60}))
}

func TestExcludedRowsStartNothing(t *testing.T) {
	b := &bench{only: regexp.MustCompile("^no such row$"), inputs: newInputs(1), dir: t.TempDir()}
	require.NoError(t, b.runRows(t.Context()))
	require.Empty(t, b.results)
	require.Empty(t, b.binary)
}

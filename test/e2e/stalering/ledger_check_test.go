package stalering

import (
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// TestLedger checks that the ledger accepts correct results, with or without unacknowledged
// samples, and that it detects missing, extra and modified samples.
func TestLedger(t *testing.T) {
	l := newLedger("first")
	l.record(1, 10, true)
	l.record(1, 20, false)
	l.record(1, 30, true)
	l.record(1, 40, true)
	q := l.newQuery(1, 35, 20)
	require.Equal(t, []int64{30}, q.must)
	q = l.newQuery(1, 35, 30)
	require.Equal(t, []int64{10, 30}, q.must)

	result := func(times ...int64) []client.Series {
		var all []client.Series
		for i := range seriesPerWriter {
			s := client.Series{Metric: map[string]string{"cluster": "first", "series": strconv.Itoa(i)}}
			for _, at := range times {
				s.Values = append(s.Values, client.Point{T: at, V: sampleValue(1, i, at)})
			}
			all = append(all, s)
		}
		return all
	}
	for _, right := range [][]client.Series{result(10, 30), result(10, 20, 30)} {
		wrong, lacking := l.compare(q, right)
		require.Empty(t, wrong+lacking)
	}
	for name, short := range map[string][]client.Series{
		"empty result": nil, "missing sample": result(10), "missing series": result(10, 30)[1:],
	} {
		wrong, lacking := l.compare(q, short)
		require.Empty(t, wrong, name)
		require.NotEmpty(t, lacking, name)
	}
	foreign, other := result(10, 30), result(10, 30)
	foreign[3].Metric["cluster"] = "second"
	other[3].Values[1].V++
	for name, more := range map[string][]client.Series{
		"never sent":       result(10, 25, 30),
		"duplicate sample": result(10, 30, 30),
		"duplicate series": append(result(10, 30), result(10)...),
		"other cluster":    foreign,
		"wrong value":      other,
	} {
		wrong, _ := l.compare(q, more)
		require.NotEmpty(t, wrong, name)
	}
}

package rpc

import (
	"math"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

func TestLocalReaderReadsFromIngester(t *testing.T) {
	i := newIngester(t, false)
	l := NewLocalReader(i)
	t0 := testStart.UnixMilli()
	held, err := l.Plan(t.Context(), "a", everything, 0, t0)
	require.NoError(t, err)
	require.Equal(t, ingesterapi.Coverage{Floor: t0, Stored: []ingesterapi.CommitCounts{}}, held,
		"the floor must be the time of the disk's first use")

	b := new(batch).floats(labels.FromStrings("__name__", "x", "i", "1"), 1, t0, t0+1, t0+2)
	b.floats(labels.FromStrings("__name__", "x", "i", "2"), 1, t0+1)
	push(t, i, b)

	s, err := l.Select(t.Context(), "a", everything, t0+1, t0+1, nil, anyName())
	require.NoError(t, err)
	defer s.Close()
	want := ingesterapi.Coverage{Floor: t0, Life: s.Held.Life} // Only Plan returns commit counts.
	require.NotZero(t, want.Life)
	require.Equal(t, want, s.Held)
	require.Equal(t, map[string][]int64{
		`{__name__="x", i="1"}`: {t0, t0 + 1, t0 + 2}, // Chunks are not trimmed.
		`{__name__="x", i="2"}`: {t0 + 1},
	}, timesOf(t, s.Series))
	s.Close()

	values, held, err := l.LabelValues(t.Context(), "a", everything, math.MinInt64, math.MaxInt64, "i",
		&storage.LabelHints{Limit: 1}, anyName())
	require.NoError(t, err)
	require.Equal(t, []string{"1"}, values)
	require.Equal(t, want, held)
	names, _, err := l.LabelNames(t.Context(), "a", everything, t0, t0, nil)
	require.NoError(t, err)
	require.Equal(t, []string{"__name__", "i"}, names)

	stats, err := l.UserStats(t.Context(), "a")
	require.NoError(t, err)
	require.Equal(t, uint64(2), stats.Series)
	head, err := l.HeadStats(t.Context(), "a", 10)
	require.NoError(t, err)
	require.Equal(t, uint64(2), head.Series)
}

package ingester

import (
	"fmt"
	"slices"
	"testing"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// TestCardinality checks that a selector that matches all series gives the same result as no
// selector, which takes a different code path.
func TestCardinality(t *testing.T) {
	f := newFixture(t)
	b := &batch{}
	for i := range 30 {
		b.floats(labels.FromStrings("__name__", fmt.Sprint("m", i%3), "i", fmt.Sprint(i),
			"half", []string{"", "x"}[i%2]), 1, testStart.UnixMilli())
	}
	f.push(b)
	cardinality := func(names []string, limit int, matchers ...*labels.Matcher) (ingesterapi.Cardinality, error) {
		found, err := f.Cardinality(t.Context(), "a", names, limit, matchers...)
		for _, l := range found.Labels {
			slices.SortFunc(l.Values, func(a, b ingesterapi.Count) int { return int(b.Value) - int(a.Value) })
			slices.Sort(l.Hashes)
		}
		return found, err
	}
	matchAll := labels.MustNewMatcher(labels.MatchNotEqual, "__name__", "")
	for _, matchers := range [][]*labels.Matcher{nil, {matchAll}} {
		found, err := cardinality([]string{"half", "none"}, 0, matchers...)
		require.NoError(t, err)
		require.EqualValues(t, 30, found.Series)
		require.Equal(t, []ingesterapi.Count{{Name: "x", Value: 15}}, found.Labels[0].Values)

		found, err = cardinality(nil, 34, matchers...)
		require.NoError(t, err)
		require.Len(t, found.Labels, 3)
		require.Len(t, found.Labels[0].Hashes, 3, "names")
		require.Equal(t, ingesterapi.LabelCardinality{
			Name: "half", ValueCount: 1, Hashes: []uint64{xxhash.Sum64String("x")},
		}, found.Labels[1])
		require.Len(t, found.Labels[2].Hashes, 30)

		truncated, err := cardinality([]string{"i"}, 5, matchers...)
		require.NoError(t, err)
		label := truncated.Labels[0]
		require.Equal(t, found.Labels[2].Hashes[:5], label.Hashes, "the smallest hashes")
		require.Len(t, label.Values, 5)
		require.EqualValues(t, 30, label.ValueCount)
		require.EqualValues(t, 30, label.Series)
	}
	found, err := cardinality([]string{"i"}, 0, labels.MustNewMatcher(labels.MatchEqual, "__name__", "m1"))
	require.NoError(t, err)
	require.EqualValues(t, 30, found.Series, "the total must cover the whole tenant, as in Mimir")
	require.Len(t, found.Labels[0].Values, 10)
	found, err = f.Cardinality(t.Context(), "unknown", nil, 0)
	require.NoError(t, err)
	require.Zero(t, found.Series)
}

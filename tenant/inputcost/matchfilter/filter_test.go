package matchfilter

import (
	"slices"
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
)

func TestLateMetricNameIsIndexedOnlyBeforeBarrier(t *testing.T) {
	many := slices.Repeat([]*labels.Matcher{labels.MustNewMatcher(labels.MatchNotEqual, "job", "a")}, 2*maxIndexed)
	name := labels.MustNewMatcher(labels.MatchEqual, "__name__", "up")

	indexed, _ := Split(append(many, name))
	require.Equal(t, []*labels.Matcher{name}, indexed[maxIndexed:])

	indexed, filter := Split(append(many, Barrier(), name))
	require.Len(t, indexed, maxIndexed)
	require.Contains(t, filter, name)
}

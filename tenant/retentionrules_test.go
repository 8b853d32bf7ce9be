package tenant

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
)

func TestRetainedSelectorsOfLongerKeepsAreBounded(t *testing.T) {
	var list strings.Builder
	for n := range maxRetentionRules {
		fmt.Fprintf(&list, "- {match: m%d, keep: 1y}\n", n)
		rules, err := RetentionList(list.String()).Parse(time.Hour)
		require.NoError(t, err)
		retained := rules.Stages()[0].Retained
		require.LessOrEqual(t, len(retained), maxRetainedSelectors)
		for i := range n + 1 {
			require.True(t, slices.ContainsFunc(retained, func(s []*labels.Matcher) bool {
				return labels.Selector(s).Matches(labels.FromStrings("__name__", fmt.Sprint("m", i)))
			}))
		}
	}
}

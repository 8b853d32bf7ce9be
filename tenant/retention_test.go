package tenant

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
)

func TestInvalidRetentionRulesAreRejected(t *testing.T) {
	for list, want := range map[string]string{
		`[{match: up}]`:                                       `rule 1: keep is ""`,
		`[{match: up, keep: 14}]`:                             `keep is "14"`,
		`[{match: up, keep: -1h}]`:                            `keep is "-1h"`,
		`[{keep: 1d}]`:                                        "selector ``",
		`[{match: up, period: 1d}]`:                           `unknown key "period"`,
		`[{match: {env="dev"}, keep: 1d}]`:                    "single quotes",
		`[{match: '{env=~".*"}', keep: 1d}]`:                  "matches every series",
		`[{match: up, keep: 1d}, {match: '{"up"}', keep: 0}]`: "rule 2 has no effect",
		strings.Repeat("- {match: up, keep: 1d}\n", 101):      "the limit is 100",

		`[null]`:                                     "rule 1 is empty",
		`[{match: up, keep: 1us}]`:                   "at least 1h",
		`[{match: up, keep: 6m}]`:                    "m means minutes",
		`[{match: up, keep: 120m}]`:                  "m means minutes",
		`[{match: '{__tenant_id__="a"}', keep: 1d}]`: "overrides file",
	} {
		v := DefaultValues()
		v.RetentionBySelector = RetentionList(list)
		require.ErrorContains(t, v.Validate(), want)
	}
}

func TestShadowedRetentionRulesAreRejected(t *testing.T) {
	for selectors, shadowed := range map[[2]string]bool{
		{`{a="1"}`, `up{a="1"}`}:                true,
		{`{a=~"x.*"}`, `{a=~"x1|x2"}`}:          true,
		{`{a=~"x.*", b=~".*"}`, `up{a=~"x.*"}`}: true,
		{`{a!=""}`, `{a=~"x.*"}`}:               true,
		{`{__name__=~".+", a!="1"}`, `{a="2"}`}: true,
		{`up{a="1"}`, `{a="1"}`}:                false,
		{`{a="1"}`, `{b="1"}`}:                  false,
		{`{a=~"x.*"}`, `{a=~"x1|y"}`}:           false,
		{`{a=~"x.*"}`, `up{a!~"x1|x2"}`}:        false,
		{`{a!=""}`, `up{a!="1"}`}:               false,
		{`up{a=""}`, `up`}:                      false,
	} {
		v := DefaultValues()
		v.RetentionBySelector = RetentionList(
			fmt.Sprintf("[{match: '%s', keep: 1d}, {match: '%s', keep: 1y}]", selectors[0], selectors[1]))
		if shadowed {
			require.ErrorContains(t, v.Validate(), "rule 2 has no effect", selectors)
		} else {
			require.NoError(t, v.Validate(), selectors)
		}
	}
}

func TestRetentionPeriodIsTheLongestKeep(t *testing.T) {
	for settings, want := range map[string]time.Duration{
		`retention_period: 2h, retention_by_selector: []`:                             2 * time.Hour,
		`retention_period: 2h, retention_by_selector: [{match: '{a="b"}', keep: 1h}]`: 2 * time.Hour,
		`retention_period: 2h, retention_by_selector: [{match: up, keep: 3h}]`:        3 * time.Hour,
		`retention_period: 2h, retention_by_selector: [{match: up, keep: 0s}]`:        0,
		`retention_by_selector: [{match: up, keep: 3h}]`:                              0,
	} {
		l := StaticLimits(DefaultValues())
		require.NoError(t, l.apply([]byte("overrides: {a: {"+settings+"}}")))
		require.Equal(t, want, l.For("a").RetentionPeriod, settings)
		require.Nil(t, l.For("b").RetentionRules)
	}
}

func TestRetentionStagesFollowTheFirstMatch(t *testing.T) {
	selectors := []struct {
		text    string
		matches func(n int) bool
	}{
		{`{a="1"}`, func(n int) bool { return n&1 != 0 }},
		{`{b="2"}`, func(n int) bool { return n&2 != 0 }},
		{`{a!="1", c=~"4|5"}`, func(n int) bool { return n&5 == 4 }},
		{`{b="2", c!~"4"}`, func(n int) bool { return n&6 == 2 }},
	}
	rnd, sets := rand.New(rand.NewPCG(1, 1)), map[uint64][8]bool{}
	for range 500 {
		order, keeps, list := rnd.Perm(4)[:1+rnd.IntN(4)], []int64{rnd.Int64N(4)}, ""
		for _, i := range order {
			keeps = append(keeps, rnd.Int64N(4))
			list += fmt.Sprintf("- {match: '%s', keep: %dms}\n", selectors[i].text, keeps[len(keeps)-1])
		}
		rules, err := RetentionList(list).Parse(time.Duration(keeps[0]) * time.Millisecond)
		require.NoError(t, err)

		for age := int64(0); age <= 4 && (rules.Longest() == 0 || age <= rules.Longest().Milliseconds()); age++ {
			var want [8]bool
			for n := range want {
				keep := keeps[1+slices.IndexFunc(order, func(i int) bool { return selectors[i].matches(n) })]
				want[n] = keep != 0 && age > keep
			}
			stage := rules.StageAt(100-age, 100)
			if stage == nil {
				require.Zero(t, want, list)
				continue
			}
			for n := range want {
				lset := labels.FromStrings("a", fmt.Sprint(n&1), "b", fmt.Sprint(n&2), "c", fmt.Sprint(n&4))
				require.Equal(t, want[n], stage.Expires(lset), list)
				require.Equal(t, !want[n], slices.ContainsFunc(stage.Retained, func(s []*labels.Matcher) bool {
					return labels.Selector(s).Matches(lset)
				}), list)
			}
			if earlier, seen := sets[stage.ID]; seen {
				require.Equal(t, want, earlier, "equal IDs must mean equal series")
			}
			sets[stage.ID] = want
		}
	}
}

func TestRetainedSelectorsAreBounded(t *testing.T) {
	var list strings.Builder
	for i := range maxRetentionRules {
		fmt.Fprintf(&list, "- {match: 'm%d{env=\"dev\"}', keep: 1d}\n", i)
	}
	rules, err := RetentionList(list.String()).Parse(0)
	require.NoError(t, err)
	require.Len(t, rules.Stages()[0].Retained, maxRetainedSelectors)
}

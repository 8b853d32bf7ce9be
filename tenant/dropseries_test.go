package tenant

import (
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
)

func TestDropSeriesRejectsDangerousSelectors(t *testing.T) {
	l, write := newTestLimits(t, `overrides: {a: {drop_series: [m, '{__name__=~".+", __name__!~"a|b"}']}}`)
	require.NoError(t, l.Reload())
	require.Nil(t, l.For("b").DropSeries)

	for selector, want := range map[string]string{
		`{}`:                        "matches every series",
		`{__name__=~".+"}`:          "matches every series",
		`{__name__=~"[a-z_:0-9]+"}`: "matches every series",
		`{__name__!="", job=~".*"}`: "matches every series",
		`{env!="prod"}`:             "does not match the empty string",
		`rate(m[1m])`:               "parse error",
		`m{job=~"("}`:               "missing closing",
	} {
		write("overrides: {a: {drop_series: ['" + selector + "']}}")
		require.ErrorContains(t, l.Reload(), want, selector)
		require.Len(t, l.For("a").DropSeries.Selectors(), 2)
	}

	write("overrides: {a: {drop_series: []}}")
	require.NoError(t, l.Reload())
	require.Nil(t, l.For("a").DropSeries)
}

func TestDefaultDropSeriesSparesSystemTenant(t *testing.T) {
	l := StaticLimits(Values{DropSeries: "[up]", MaxSeriesPerMetric: 5})
	require.True(t, l.For("a").DropSeries.DropsMetric("up"))
	require.Nil(t, l.For(System).DropSeries)
	require.Zero(t, l.For(System).MaxSeriesPerMetric)
}

func TestDropListMatches(t *testing.T) {
	list, err := NewDropList("whole", `part{job="a"}`, `{__name__=~"go_.*"}`, `{env="dev"}`)
	require.NoError(t, err)

	for name, want := range map[string]bool{"whole": true, "go_threads": true, "part": false, "other": false} {
		require.Equal(t, want, list.DropsMetric(name), name)
		require.Equal(t, want, list.DropsSeries([]labels.Label{{Name: "__name__", Value: name}}), name)
	}
	require.True(t, list.DropsSeries([]labels.Label{{Name: "job", Value: "a"}, {Name: "__name__", Value: "part"}}))
	require.True(t, list.DropsSeries([]labels.Label{{Name: "__name__", Value: "other"}, {Name: "env", Value: "dev"}}))

	for query, want := range map[string]string{
		`whole{job="b"}`:            "whole",
		`part`:                      "part",
		`part{job="b"}`:             "",
		`part{job!="a"}`:            "",
		`go_threads`:                "go_threads",
		`other`:                     "",
		`other{env="dev"}`:          "other",
		`{__name__=~"other|whole"}`: "whole",
		`{__name__=~"other|more"}`:  "",
		`{__name__=~".+"}`:          "",
	} {
		matchers, err := parser.NewParser(parser.Options{}).ParseMetricSelector(query)
		require.NoError(t, err)
		require.Equal(t, want, list.AffectedMetric(matchers), query)
	}
}

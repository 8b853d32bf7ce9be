package verdict

import (
	"math"
	"testing"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/compare/promapi"
)

func TestToleranceSeparatesSpecialValues(t *testing.T) {
	points := []promapi.Point{{H: &promapi.Histogram{}}, {H: &promapi.Histogram{Sum: 1}}}
	for _, v := range []float64{0, 1e-300, 1, 1 + 1e-8, math.MaxFloat64, math.Inf(1), math.Inf(-1), math.NaN()} {
		points = append(points, promapi.Point{V: v})
	}
	for i, a := range points {
		for j, b := range points {
			require.Equal(t, i == j, tolerance{relative: 1e-9}.points(a, b), "%s and %s", a, b)
		}
	}
}

func TestSelectionsCoverAllReadSamples(t *testing.T) {
	const m = 60_000
	c := Checker{Parser: parser.NewParser(parser.Options{
		EnableExperimentalFunctions: true, ExperimentalDurationExpr: true, EnableExtendedRangeSelectors: true,
	})}
	for expr, want := range map[string][]selection{
		`a{b="c"} / rate(d[1m] offset -2m)`:             {{`a{b="c"}`, 95 * m, 200 * m}, {"d", 101 * m, 202 * m}},
		`max_over_time(rate(a[1m])[10m:1m] offset 20m)`: {{"a", 69 * m, 180 * m}},
		`max_over_time((a @ start())[10m:] offset 20m)`: {{"a", 95 * m, 100 * m}},
		`rate(a[step() * 3] @ end())`:                   {{"a", 197 * m, 200 * m}},
		`rate(a[1m] smoothed)`:                          {{"a", 94 * m, 205 * m}},
		`info(a, {b=~".*"})`:                            {{"target_info", 95 * m, 200 * m}, {"a", 95 * m, 200 * m}},
		`(a + 1) * (b @ 600 - 1)`:                       {{"a", 95 * m, 200 * m}, {"b", 5 * m, 10 * m}},
	} {
		q := promapi.Query{Expr: expr, Start: 100 * m, End: 200 * m, Step: m}
		require.Equal(t, want, selections(c.parse(q), q.Start, q.End), expr)
	}
}

func TestParseKeepsPrecedence(t *testing.T) {
	c := Checker{Parser: parser.NewParser(parser.Options{})}
	for _, expr := range []string{"(1 + 2) * a", "a / (b - c)", "max_over_time((a + b)[5m:])", "-(1 + 2) ^ a"} {
		require.Equal(t, expr, c.parse(promapi.Instant(expr, 0)).String())
	}
}

func TestDiffNamesExclusiveLabels(t *testing.T) {
	series := func(l promapi.Labels) []promapi.Series {
		return []promapi.Series{{Name: l.String(), Labels: l, Points: make([]promapi.Point, 1)}}
	}
	d := diffSeries(series(promapi.Labels{"a": "1", "replica": "0"}), series(promapi.Labels{"a": "1"}), tolerance{})
	require.Equal(t, "1 series is missing, 1 series is only in Duramen. Labels only in the old system: replica."+
		" If this is intended, use -ignore-label=replica.", d.String())
}

func TestIgnoredLabelKeepsCollidingSeriesApart(t *testing.T) {
	replicas := func(names ...string) (all []promapi.Series) {
		for _, name := range names {
			l := promapi.Labels{"replica": name}
			all = append(all, promapi.Series{Name: l.String(), Labels: l, Points: make([]promapi.Point, 1)})
		}
		return withoutLabels(all, "replica")
	}
	require.Nil(t, diffSeries(replicas(""), replicas("a"), tolerance{}))
	require.NotNil(t, diffSeries(replicas(""), replicas("a", "b"), tolerance{}))
	require.NotNil(t, diffSeries(replicas("a", "b"), replicas("a", "c"), tolerance{}))
}

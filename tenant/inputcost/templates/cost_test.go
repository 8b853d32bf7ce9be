package templates

import (
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"
)

func expandFor(t *testing.T, alert promql.Sample, text string) string {
	t.Helper()
	alerts, err := evaluate(t, true, groupWithAnnotation(text), promql.Vector{alert}, 0)
	require.NoError(t, err)
	return alerts[0].Annotations.Get("text")
}

func TestUnlistedMethodIsRejectedInEveryPosition(t *testing.T) {
	for _, text := range []string{
		`{{ $value.TestExpression }}`,
		`{{ len $value.TestExpression }}`,
		`{{ .Value.Copy.Sum }}`,
		`{{ $.Value.Copy }}`,
		`{{ ($value).Copy }}`,
		`{{ ($value.Copy).Sum }}`,
		`{{ 2 | $value.Mul }}`,
		`{{ with $value }}{{ .Copy }}{{ end }}`,
		`{{ if 0 }}{{ else if $value.Copy }}{{ end }}`,
		`{{ range $value.Copy.PositiveBuckets }}{{ end }}`,
		`{{ range args $value }}{{ .Copy }}{{ end }}`,
		`{{ $labels = $value }}{{ $labels.Copy }}`,
		`{{ (args $value).arg0.Copy }}`,
		`{{ (index (query "some") 2).Value.Copy }}`,
		`{{ block "b" $value.Copy }}{{ end }}`,
		`{{ block "b" $value }}{{ .Copy }}{{ end }}`,
		`{{ ((toTime 1).UnmarshalText nil).Error }}`,
	} {
		t.Run(text, func(t *testing.T) {
			require.Contains(t, expandFor(t, someAlerts[2], text), "is not allowed in templates")
		})
	}
}

func TestLabelMayHaveTheNameOfAnUnlistedMethod(t *testing.T) {
	alert := promql.Sample{H: someAlerts[2].H, Metric: labels.FromStrings("Copy", "a")}
	require.Equal(t, "aaaaA", expandFor(t, alert, `{{ $labels.Copy }}{{ .Labels.Copy }}{{ $labels.Compact }}`+
		`{{ with $labels }}{{ .Copy }}{{ end }}{{ (args $labels).arg0.Copy }}{{ toUpper $labels.Copy }}`))
}

// Each loop recovers the panic of the continue action, and panics again.
var deepContinue = strings.Repeat("{{range 0}}{{else}}", 38) + strings.Repeat("{{if 1}}", 100) + "{{continue}}" +
	strings.Repeat("{{end}}", 138)

func TestHiddenWorkIsCharged(t *testing.T) {
	const buckets = 5000
	alert := promql.Sample{H: &histogram.FloatHistogram{
		Schema: 8, PositiveSpans: []histogram.Span{{Length: buckets}},
		PositiveBuckets: slices.Repeat([]float64{0}, buckets),
	}}
	require.Equal(t, strings.Repeat("{count:0, sum:0}", 2), expandFor(t, alert, `{{ $value }}{{ $value.String }}`))

	for name, text := range map[string]string{
		"String in a loop":   `{{ range 200 }}{{ $x := $value.String }}{{ end }}`,
		"String repeated":    strings.Repeat(`{{ $x := $value.String }}`, 200),
		"printed histogram":  `{{ range 4000 }}{{ $value }}{{ end }}`,
		"nested histograms":  `{{ args` + strings.Repeat(" .", 100) + ` }}`,
		"method chain":       `{{ $t := toTime 0 }}{{ range 200 }}{{ $x := $t` + strings.Repeat(".UTC", 9999) + `}}{{end}}`,
		"continue":           `{{ range 500 }}` + deepContinue + `{{ end }}`,
		"variable lookups":   `{{ range 2000 }}` + strings.Repeat(`{{$x:=$}}`, 490) + `{{ end }}`,
		"too many variables": strings.Repeat(`{{$x:=$}}`, 600),
	} {
		t.Run(name, func(t *testing.T) {
			require.True(t, limitErrors.MatchString(expandFor(t, alert, text)))
		})
	}
}

func TestNestedLoopsAreLimited(t *testing.T) {
	loops := func(n int, body string) string {
		return strings.Repeat("{{range 1}}", n) + body + strings.Repeat("{{end}}", n)
	}
	require.Equal(t, strings.Repeat("x", 50), expandFor(t, someAlerts[0], strings.Repeat(loops(10, "x"), 50)))
	require.Equal(t, "x", expandFor(t, someAlerts[0], "{{range 50}}{{range 1}}{{break}}{{end}}{{continue}}{{end}}x"))

	for name, text := range map[string]string{
		"bodies":        loops(50, "x"),
		"else branches": strings.Repeat("{{range 0}}{{else}}", 50) + strings.Repeat("{{end}}", 50),
		"recursion":     `{{block "t" 1}}` + loops(5, `{{template "t"}}`) + `{{end}}`,
		"deep recursion": `{{block "t" 1}}` + strings.Repeat("{{if 1}}", 400) + `{{template "t"}}` +
			strings.Repeat("{{end}}", 401),
	} {
		t.Run(name, func(t *testing.T) {
			require.Contains(t, expandFor(t, someAlerts[0], text), "template nesting exceeds")
		})
	}
}

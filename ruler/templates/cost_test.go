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
		"variable lookups":   `{{ range 2000 }}` + strings.Repeat(`{{$x:=$}}`, 490) + `{{ end }}`,
		"too many variables": strings.Repeat(`{{$x:=$}}`, 600),
	} {
		t.Run(name, func(t *testing.T) {
			require.True(t, limitErrors.MatchString(expandFor(t, alert, text)))
		})
	}
}

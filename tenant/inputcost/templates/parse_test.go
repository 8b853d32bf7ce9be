package templates

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// If a tenant's text became a format of package fmt, a few bytes could expand to megabytes without metering.
func TestNoTextBecomesAFormat(t *testing.T) {
	const verb, maxBytes = "%99999[1]v", 1000
	for _, text := range []string{
		`{{x}}`, `{{.X}}`, `{{VERB}}`, `{{"VERB}}`, `{{"VERB" 1}}`, `{{index "VERB" 99}}`, `{{template "aVERB"}}`,
		`{{block "aVERB" .}}{{.X}}{{end}}`, `{{define "VERB"}}a{{end}}{{define "VERB"}}b{{end}}`,
		`{{humanizeDuration "VERB"}}`, `{{reReplaceAll "(VERB" "" ""}}`, `<a VERB="{{if 1}}"{{end}}`,
	} {
		t.Run(text, func(t *testing.T) {
			text := strings.ReplaceAll(text, "VERB", verb)
			group := groupWithAnnotation(text)
			group.Rules[0].Alert = verb
			alerts, err := evaluate(t, true, group, someAlerts[:1], 0)
			require.NoError(t, err)

			var l Library
			results := []any{Validate(verb, text), alerts[0].Annotations, l.Add(verb, text)}
			for _, html := range []bool{false, true} {
				_, err := testRenderer(t.Context(), &l).Render(`{{template "`+verb+`" .}}`, html, notificationData())
				results = append(results, err)
			}
			for i, result := range results {
				require.Less(t, len(fmt.Sprint(result)), maxBytes, "result %d", i)
			}
		})
	}
}

func TestNameMayContainPercentSign(t *testing.T) {
	group := groupWithAnnotation("{{ 1 }}")
	group.Rules[0].Alert = "Disk90%Full"
	alerts, err := evaluate(t, true, group, someAlerts[:1], 0)
	require.NoError(t, err)
	require.Equal(t, "1", alerts[0].Annotations.Get("text"))
	require.ErrorContains(t, Validate("Disk90%Full", "{{x}}"), `Disk90%Full:1: function "x" not defined`)
}

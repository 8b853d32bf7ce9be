package tenant

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRelabelingMustNotLoseEverySeries(t *testing.T) {
	for rules, valid := range map[RelabelConfigs]bool{
		`{action: keep, regex: up}`:                                                  false,
		`{action: drop}`:                                                             false,
		`{action: drop, source_labels: [debug]}`:                                     false,
		`{action: drop, source_labels: [a, b], regex: ".*"}`:                         false,
		`{action: drop, source_labels: [__name__], regex: .+}`:                       false,
		`{action: drop, source_labels: [a, b], regex: .+}`:                           false,
		`{action: labeldrop}`:                                                        false,
		`{action: labelkeep, regex: job|instance}`:                                   false,
		`{action: drop, source_labels: [debug], regex: .+}`:                          true,
		`{action: drop, source_labels: [team], regex: ""}`:                           true,
		`{action: keep, source_labels: [__name__], regex: up}`:                       true,
		`{action: labeldrop, regex: __.*}, {target_label: __name__, replacement: m}`: true,
	} {
		v := DefaultValues()
		v.MetricRelabelConfigs = "[" + rules + "]"
		require.Equal(t, valid, v.Validate() == nil, rules)
		require.Empty(t, defaultsOf(System, v).MetricRelabelConfigs)
	}
}

func TestRelabelingFieldWithoutValue(t *testing.T) {
	const rule = `
overrides:
  a:
    %s:
    - action: drop
      source_labels: [team]
      %s:
`
	// The default regex would drop every alert.
	l, _ := newTestLimits(t, fmt.Sprintf(rule, "alert_relabel_configs", "regex"))
	require.NoError(t, l.Reload())
	require.Empty(t, l.For("a").AlertRelabelConfigs[0].Regex.String())

	for _, field := range []string{"regex", "separator", "replacement"} {
		_, err := ParseOverrides(fmt.Appendf(nil, rule, "metric_relabel_configs", field), DefaultValues())
		require.ErrorContains(t, err, field+" of rule 1 has no value")
	}
}

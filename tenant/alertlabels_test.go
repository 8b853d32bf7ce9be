package tenant

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAlertLabelsOfOneTenant(t *testing.T) {
	l, write := newTestLimits(t, `
overrides:
  a:
    external_labels: &labels
      region: "north, east"
      shard: 01
    alert_relabel_configs:
      - source_labels: [severity]
        regex: debug|info
        action: drop
  b: {external_labels: *labels}
  c: {external_labels: "env=prod"}
`)
	require.NoError(t, l.Reload())
	require.Equal(t, `{region="north, east", shard="01"}`, l.For("a").ExternalLabels.String())
	require.Equal(t, l.For("a").ExternalLabels, l.For("b").ExternalLabels)
	require.Equal(t, `{env="prod"}`, l.For("c").ExternalLabels.String())
	require.True(t, l.For("other").ExternalLabels.IsEmpty())
	require.Equal(t, "debug|info", l.For("a").AlertRelabelConfigs[0].Regex.String())
	require.Empty(t, l.For("b").AlertRelabelConfigs)

	for setting, want := range map[string]string{
		"external_labels: north":                     "use name=value pairs",
		"external_labels: {'': x}":                   "invalid label",
		"external_labels: &a {x: *a}":                "contains itself",
		"alert_relabel_configs: [{actoin: drop}]":    "actoin",
		"alert_relabel_configs: [{action: replace}]": "target_label",
		"alert_relabel_configs: [null]":              "rule 1 is empty",
	} {
		write("overrides: {a: {" + setting + "}}")
		require.ErrorContains(t, l.Reload(), want)
	}
}

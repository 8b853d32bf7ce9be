package prometheus

import (
	"bytes"
	"testing"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
)

func TestSelfMonitoringAlertsOmitOnlyDuramenDown(t *testing.T) {
	groups, err := SelfMonitoringAlerts()
	require.NoError(t, err)
	own := 0
	for _, group := range groups {
		for _, rule := range group.Rules {
			own++
			expr, err := parser.NewParser(parser.Options{}).ParseExpr(rule.Expr)
			require.NoError(t, err, rule.Alert)
			for _, selector := range parser.ExtractSelectors(expr) {
				for _, matcher := range selector {
					require.NotEqual(t, "up", matcher.Value,
						"%s cannot fire in self-monitoring, where up is always 1 or absent", rule.Alert)
				}
			}
		}
	}
	require.Equal(t, bytes.Count(alerts, []byte("- alert:"))-1, own)
}

package delta

import (
	"testing"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
)

func TestGuardRejectsOnlySampledDeltas(t *testing.T) {
	deltas := labels.FromStrings(labels.MetricName, "d", Label, Value)
	for text, want := range map[string]struct{ query, recording bool }{
		"rate(sum(d)[5m:1m])":                         {true, true},
		"increase((8 * abs(-d))[5m:])":                {true, true},
		"rate(max_over_time(d[1m:])[5m:])":            {true, true},
		"rate(last_over_time(d[1m])[5m:])":            {true, true},
		`rate((c or d{__tenant_id__="a"})[5m:])`:      {true, true},
		"sum(d)":                                      {false, true},
		"sum without (i) (d)":                         {false, true},
		"d":                                           {false, true},
		"max_over_time(sum(d)[5m:])":                  {false, true},
		"sum(rate(d[5m]))":                            {},
		"sum_over_time(d[1m])":                        {},
		"max_over_time(rate(d[5m])[1h:])":             {},
		"count(d) + absent(d) + timestamp(d)":         {},
		"rate((c and d)[5m:]) + rate(d[5m])":          {},
		`rate(sum(d{__temporality__!="delta"})[5m:])`: {},
	} {
		expr, err := parser.NewParser(parser.Options{}).ParseExpr(text)
		require.NoError(t, err)
		require.Equal(t, want.query, ForQuery(expr).Check(deltas) != nil, "query %s", text)
		require.Equal(t, want.recording, ForRecordingRule(expr).Check(deltas) != nil, "recording rule %s", text)
	}
}

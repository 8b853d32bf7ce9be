package web

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
)

// TestCardinalityPageFindsGrowingLabel follows an operator from a tenant's total to the label that
// makes it grow.
func TestCardinalityPageFindsGrowingLabel(t *testing.T) {
	const tenant = "growing"
	var r prompb.WriteRequest
	add := func(name, label, value string, ages ...time.Duration) {
		ts := prompb.TimeSeries{Labels: []prompb.Label{{Name: "__name__", Value: name}, {Name: label, Value: value}}}
		for _, age := range ages {
			ts.Samples = append(ts.Samples, prompb.Sample{Timestamp: time.Now().Add(-age).UnixMilli(), Value: 1})
		}
		r.Timeseries = append(r.Timeseries, ts)
	}
	for i := range 30 {
		ages := []time.Duration{time.Hour, 0}
		add("logins_total", "user.id", fmt.Sprintf(`u"%d(`, i), ages[min(1, i/10):]...) // 10 series, then 30
		add("restarts_total", "pod", fmt.Sprint(i%20), ages[min(1, i%20/15)])           // 15 series, then 5 others
	}
	push(t, tenant, &r)
	row := func(name string) string {
		return fmt.Sprintf(`all("tbody tr", %q)[0]?.innerText.replace(/\s+/g, " ")`, name)
	}

	p := open(t, server.URL, "/cardinality?tenant="+tenant, desktop)
	p.awaitText("35 receive samples now. 25 did 1 hour ago.")
	require.Regexp(t, `^logins_total 30 60 ?% \+20 200 ?% 0 ?%`, eval[string](p, row("logins_total")))
	require.Regexp(t, `^restarts_total 20 40 ?% −10 67 ?% 75 ?%`, eval[string](p, row("restarts_total")))
	require.Regexp(t, `^user.id 30 \+20 `, eval[string](p, row("user.id")))
	p.screenshot("cardinality-growth")

	p.click("tbody tr", "pod")
	p.awaitText("Values of pod")
	p.click("tbody tr", "logins_total")
	p.awaitText("30 receive samples now. 10 did 1 hour ago.")
	p.click("tbody tr", `u"0(`)
	p.awaitText("1 active series in 1 metric")
	require.Equal(t, `{__name__="logins_total", "user.id"="u\"0("}`, eval[string](p, `all("input.find")[0].value`))
}

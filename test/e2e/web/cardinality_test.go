package web

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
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
	p.awaitText("1 series in memory in 1 metric")
	require.Equal(t, `{__name__="logins_total", "user.id"="u\"0("}`, eval[string](p, `all("input.find")[0].value`))
}

// TestCardinalityPageDropsUnusedMetrics checks that browsing does not count as a use, and that both
// generated configurations work.
func TestCardinalityPageDropsUnusedMetrics(t *testing.T) {
	const tenant, odd = "thrifty", `it's "odd".(x)`
	var r prompb.WriteRequest
	for _, name := range []string{"idle", odd, "spare", "wanted"} {
		r.Timeseries = append(r.Timeseries, series(name, time.Now(), 10*time.Minute, constant(1)))
	}
	push(t, tenant, &r)

	p := open(t, server.URL, "/?tenant="+tenant, desktop)
	p.awaitText("spare")
	p.settle()
	open(t, server.URL, "/cardinality?tenant="+tenant, desktop).awaitText("receive samples now")
	open(t, server.URL, "/graph?g0.tab=1&g0.expr=wanted&tenant="+tenant, desktop).settle()

	p = open(t, server.URL, "/cardinality?view=unused&tenant="+tenant, desktop)
	p.awaitText("in 3 metrics, were not queried")
	require.ElementsMatch(t, []string{"idle", odd, "spare"},
		eval[[]string](p, `all("tbody label").map(e => e.innerText.trim())`))
	p.click("tbody label", "idle")
	p.click("tbody label", "odd")
	p.awaitText("Drop 2 metrics")
	const config = `all(".drop code")[0].textContent`
	relabeling := eval[string](p, config)
	p.click("button, label", "In Duramen")
	p.awaitText("drop_series:")
	p.screenshot("unused-drop")

	dir := t.TempDir()
	write := func(name, content string) string {
		path := filepath.Join(dir, name)
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		return path
	}
	run := func(program string, args ...string) {
		out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput()
		require.NoError(t, err, "%s", out)
	}
	promtool, err := process.Tool("promtool")
	require.NoError(t, err)
	run(promtool, "check", "config", write("prometheus.yml",
		"remote_write:\n- url: http://localhost/\n  "+strings.ReplaceAll(relabeling, "\n", "\n  ")))
	overrides := "-limits.overrides-file=" + write("overrides.yaml", eval[string](p, config))
	run(duramenBinary, "-config.check", overrides)

	dropping := processtest.Duramen(t, duramenBinary, dir, overrides)
	c := client.Duramen(dropping.URL, tenant)
	defer c.CloseIdle()
	body, err := r.Marshal()
	require.NoError(t, err)
	require.NoError(t, send(t.Context(), c, body))
	p = open(t, dropping.URL, "/cardinality?view=unused&tenant="+tenant, desktop)
	p.awaitText("in 2 metrics, were not queried")
	require.ElementsMatch(t, []string{"spare", "wanted"},
		eval[[]string](p, `all("tbody label").map(e => e.innerText.trim())`))
}

package web

import (
	"context"
	"encoding/json"
	"strings"
	"testing"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"
)

// TestPureFunctions runs the UI's parsing, formatting and query rewriting functions in the browser.
// In the expressions, m is the main bundle, q is the editor bundle, and a is the Alerts bundle.
func TestPureFunctions(t *testing.T) {
	p := open(t, server.URL, "/tenants?tenant=team-a&sort=series", desktop)
	require.NoError(t, chromedp.Do(p.ctx, chromedp.Func(func(ctx context.Context, target *chromedp.Target) error {
		_, err := cdp.Call(ctx, target, emulation.SetTimezoneOverride, emulation.SetTimezoneOverrideParams{TimezoneID: "Europe/Lisbon"})
		return err
	})))
	for name, table := range map[string][][2]string{
		"durations": {
			{`m.seconds("1h30m")`, `5400`},
			{`m.seconds("90")`, `90`},
			{`m.seconds("0.5")`, `0.5`},
			{`m.seconds("250ms")`, `0.25`},
			{`m.seconds("1w2d")`, `777600`},
			{`m.seconds("")`, `null`},
			{`m.seconds("1.5h")`, `null`},
			{`m.seconds("1h 3m")`, `null`},
			{`m.duration(5400)`, `"1h30m"`},
			{`m.duration(0)`, `"0s"`},
			{`m.duration(0.25)`, `"250ms"`},
			{`m.duration(1209600)`, `"2w"`},
			{`m.duration(777600)`, `"9d"`},
			{`m.duration(1.5)`, `"1s500ms"`},
			{`m.duration(59.9996)`, `"1m"`},
			{`m.about(0.012)`, `"12 ms"`},
			{`m.about(9.96)`, `"10 s"`},
			{`m.about(89)`, `"89 s"`},
			{`m.about(3000)`, `"50 min"`},
			{`m.about(200000)`, `"2 d"`},
			{`[0.001, 45, 59.9, 90].map(m.inWords)`, `["1 ms", "45 seconds", "1 minute", "1 minute 30 seconds"]`},
			{`[5400, 7185, 86399, 129600].map(m.inWords)`, `["1 hour 30 minutes", "2 hours", "1 day", "1 day 12 hours"]`},
			{`m.ago(0)`, `"never"`},
			{`m.ago(Date.now() - 7200_000)`, `"2 h ago"`},
		},
		"steps": {
			{`m.stepFor(3600, 1280)`, `10`},
			{`m.stepFor(60, 1280)`, `1`},
			{`m.stepFor(7 * 86400, 1280)`, `1800`},
			{`m.stepFor(3600, 0)`, `120`},
			{`10 * 365 * 86400 / m.stepFor(10 * 365 * 86400, 100000) <= 11000`, `true`},
		},
		"times": {
			{`m.moment("2026-03-01 14:05")`, `1772373900`},
			{`m.moment("2026-07-01 14:05")`, `1782911100`}, // daylight saving time
			{`m.moment("2026-07-01T14:05:30Z")`, `1782914730`},
			{`m.moment("2026-03")`, `1772323200`},
			{`m.moment(" 1772373900 ")`, `1772373900`},
			{`m.moment("1772373900500")`, `1772373900.5`},
			{`m.moment("2026-02-31")`, `null`},
			{`m.moment("2026-13-01")`, `null`},
			{`m.moment("2026-03-01 25:00")`, `null`},
			{`m.moment("24:00")`, `null`},
			{`m.moment("yesterday")`, `null`},
			{`m.moment("-")`, `null`},
			{`Math.round(m.now() - m.moment("-3h"))`, `10800`},
			{`m.moment("14:05") <= m.now() && m.now() - m.moment("14:05") < 86400 + 3600`, `true`},
			{`m.at(1782911100, { hour: "2-digit", minute: "2-digit" })`, `"14:05"`},
			{`(m.setUTC(true), [m.at(1782911100, { hour: "2-digit", minute: "2-digit" }), m.moment("2026-07-01 13:05"), m.zone()])`, `["13:05",1782911100,"UTC"]`},
		},
		"numbers": {
			{`m.short(0)`, `"0"`},
			{`m.short(1234)`, `"1.23K"`},
			{`m.short(999999)`, `"1M"`},
			{`m.short(0.0001)`, `"1.00e-4"`},
			{`m.short(null)`, `"–"`},
			{`m.short(NaN)`, `"NaN"`},
			{`m.short(-Infinity)`, `"-Inf"`},
			{`["+Inf", "-Inf", "NaN", "1e+03"].map(v => m.short(m.parseValue(v)))`, `["+Inf", "-Inf", "NaN", "1K"]`},
			{`m.exact(1234567)`, `"1,234,567"`},
			{`m.bytes(999)`, `"999 B"`},
			{`m.bytes(1500)`, `"1.5 kB"`},
			{`m.bytes(99960)`, `"100 kB"`},
			{`m.bytes(999999)`, `"1.0 MB"`},
			{`m.bytes(73e9)`, `"73 GB"`},
			{`m.bytes(0)`, `"0 B"`},
			{`m.bytes(undefined)`, `"–"`},
			{`m.percent(0)`, `"0 %"`},
			{`m.percent(0.004)`, `"0.4 %"`},
			{`m.percent(0.0996)`, `"10 %"`},
			{`m.percent(0.333)`, `"33 %"`},
			{`m.percent(1.2)`, `"120 %"`},
			{`m.count(1, "block")`, `"1 block"`},
			{`m.count(0, "block")`, `"0 blocks"`},
			{`m.count(2000, "series", "series")`, `"2K series"`},
		},
		"names": {
			{`m.visible("a\u202eb\n")`, `"a\\u{202e}b\\u{a}"`},
			{`m.visible("größe 寸法")`, `"größe 寸法"`},
			{`m.middle("http_requests_total", 11)`, `"http_…total"`},
			{`m.middle("up", 11)`, `"up"`},
			{`m.selector("up")`, `"up"`},
			{`m.selector("up", ['a="b"'])`, `"up{a=\"b\"}"`},
			{`m.selector("my metric")`, `"{\"my metric\"}"`},
			{`m.matcher("a b", 'x"y\\z\u0080')`, `"\"a b\"=\"x\\\"y\\\\z\\u0080\""`},
			{`m.matcher("code", "5..", "=~")`, `"code=~\"5..\""`},
			{`m.seriesName({ __name__: "x", b: "1", a: "2" })`, `"x{a=\"2\", b=\"1\"}"`},
			{`m.seriesName({ __name__: "x", b: "1", a: "2" }, new Set(["__name__", "a"]))`, `"{b=\"1\"}"`},
		},
		"metrics": {
			{
				`m.metricsOf(["a_bucket", "a_count", "a_sum", "b", "b_count", "b_sum", "c_count", "c_sum", "d_total", "d_created"]).map(x => x.name + " " + x.kind)`,
				`["a classic", "b summary", "c mean", "d_total counter"]`,
			},
			{`m.metricsOf(["h", "h_bucket", "h_count", "h_sum", "x_count", "x", "go_info", "n"], { n: [{ type: "histogram" }], x: [{ type: "counter" }] })
				.map(x => x.name + " " + x.kind)`, `["h native", "x_count counter", "x counter", "go_info info", "n native"]`},
			{`m.metricsOf(["x_bytes_total"], {}, () => 3)`, `[{"name":"x_bytes_total","kind":"counter","help":"","unit":"bytes","series":3}]`},
			{`m.expression({ name: "a", kind: "classic" }, { job: "b" })`, `"sum by (le) (rate(a_bucket{job=\"b\"}[5m]))"`},
			{`m.expression({ name: "a b_total", kind: "counter" }, {}, 3600)`, `"sum(rate({\"a b_total\"}[1h]))"`},
			{`m.expression({ name: "up", kind: "gauge", series: 1 })`, `"up"`},
			{`m.split({ name: "a", kind: "classic" }, "my label")`, `"histogram_quantile(0.99, sum by (\"my label\", le) (rate(a_bucket[5m])))"`},
			{`m.measured(0.0021, "seconds")`, `"2.1 ms"`},
			{`m.measured(2100, "bytes", true)`, `"2.1 kB/s"`},
			{`m.measured(0.5, m.unitOf("x_ratio"))`, `"50 %"`},
			{`m.unitOf("process_start_time_seconds")`, `"time"`},
			{`m.unitOf("up")`, `""`},
			{`[0.25, 0.99].flatMap(q => m.quantiles([{ histograms: [[60, { buckets: [
				[0, "-Inf", "2", "1"], [0, "2", "+Inf", "1"]] }]] }], q, [60]))`, `[1, 2]`},
			{`m.quantiles([["1", "1"], ["2", "3"], ["+Inf", "4"]].map(([le, v]) => ({ metric: { le }, values: [[60, v]] })), 0.5, [60, 120])`, `[1.4142135623730951, null]`},
		},
		"adding matchers": {
			{`q.narrow("sum by (a) (rate(x[5m]))", "a", "1", "=")`, `"sum by (a) (rate(x{a=\"1\"}[5m]))"`},
			{`q.narrow('x{b="2",}', "a b", 'q"', "!=")`, `"x{b=\"2\", \"a b\"!=\"q\\\"\"}"`},
			{`q.narrow('x{a="1"}', "a", "1", "=")`, `null`},
			{`q.narrow("x{}", "a", "1", "=")`, `"x{a=\"1\"}"`},
			{`q.narrow("x and y", "a", "1", "=")`, `"x{a=\"1\"} and y"`},
			{`q.narrow("x / y", "a", "1", "=")`, `"x{a=\"1\"} / y{a=\"1\"}"`},
			{`q.narrow("x * on (b) group_left (c) y", "a", "1", "=")`, `"x{a=\"1\"} * on (b) group_left (c) y"`},
			{`q.narrow("x * on (b) group_left (c) y", "b", "1", "=")`, `"x{b=\"1\"} * on (b) group_left (c) y{b=\"1\"}"`},
			{`q.narrow("x * on (b) group_left (c) y", "c", "1", "=")`, `"x * on (b) group_left (c) y{c=\"1\"}"`},
			// A matcher cannot filter on a label that the query creates.
			{`q.narrow('label_replace(x, "a", "$1", "b", "(.*)")', "a", "1", "=")`, `null`},
			{`q.narrow('{b="2"}', "__name__", "x", "=")`, `"{b=\"2\", __name__=\"x\"}"`},
			{`q.narrow("x", "__name__", "x", "=")`, `null`},
		},
		"grouping by a label": {
			{`q.split("x", "a")`, `"sum by (a) (x)"`},
			{`q.split("sum(x)", "a")`, `"sum by (a) (x)"`},
			{`q.split("sum without (b) (x) / sum(y)", "a")`, `"sum by (a) (x) / sum by (a) (y)"`},
			{`q.split("histogram_quantile(0.9, sum by (le) (x))", "a")`, `"histogram_quantile(0.9, sum by (le, a) (x))"`},
			{`q.keepLe("histogram_quantile(0.9, sum by (a) (x))")`, `"histogram_quantile(0.9, sum by (le, a) (x))"`},
		},
		"query analysis": {
			{`q.selectors('rate(x{a="1"}[5m]) + y').map(s => [s.metric, s.text, s.window, s.plain])`, `[["x","x{a=\"1\"}","5m",false],["y","y","",true]]`},
			{`q.selectors('{"my metric", a!~"b.*"}').map(s => [s.metric, s.matchers[0].operator, s.matchers[0].value])`, `[["my metric","!~","b.*"]]`},
			{`q.sides("(x + y) > 3")`, `{"left":"(x + y)","operator":">","right":"3"}`},
			{`q.sides("sum(x + y)")`, `null`},
			{`q.perSecond("sum(x) + count(x)", "x", "5m")`, `"sum(rate(x[5m])) + count(x)"`},
			{`q.rename("sum(x) / x_y", "x", "z")`, `"sum(z) / x_y"`},
			{`q.measure("sum(rate(x_bytes_total[5m]))", m.unitOf)`, `{"unit":"bytes","perSecond":true}`},
			{`q.measure("histogram_quantile(0.9, rate(x_seconds_bucket[5m]))", m.unitOf)`, `{"unit":"seconds","perSecond":false}`},
			{`q.measure("rate(x_seconds_sum[5m]) / rate(x_seconds_count[5m])", m.unitOf)`, `{"unit":"seconds","perSecond":false}`},
			{`q.measure("x_bytes / y_bytes", m.unitOf)`, `{"unit":"","perSecond":false}`},
			{`q.measure("x_bytes / 1024", m.unitOf)`, `{"unit":"","perSecond":false}`},
		},
		"alert thresholds": {
			{`a.threshold("sum by (a) (rate(x[5m])) == 0")`, `{"expr":"sum by (a) (rate(x[5m]))","bound":0}`},
			{`a.threshold('(x{a="> 1", b="\\\""} >= 2 * 60 # > 3\n)')`, `{"expr":"x{a=\"> 1\", b=\"\\\"\"}","bound":120}`},
			{`a.threshold("-0.5 < x")`, `{"expr":"x","bound":-0.5}`},
			{`a.threshold("time() - x > 5m").bound`, `300`},
			{`["x > 3 and y > 1", "x > bool 3", "x > y", "3 < x < 5", "(x > 3) or (y > 3)", "absent(x)", "x > 3 unless on (a) y"].filter(x => a.threshold(x).expr !== x)`, `[]`},
		},
		"URLs": {
			{`m.page()`, `"tenants"`},
			{`m.param("sort")`, `"series"`},
			{`m.param("none")`, `""`},
			{`m.link("graph")`, `"graph?tenant=team-a"`},
			{`m.link("")`, `"./?tenant=team-a"`},
			{`m.link("graph", { tenant: "" })`, `"graph"`},
			{`m.link("graph", { "g0.expr": "a&b=c#d" })`, `"graph?tenant=team-a\u0026g0.expr=a%26b%3Dc%23d"`},
			{`(m.setParams({ sort: "", x: "1" }), location.search)`, `"?tenant=team-a\u0026x=1"`},
			{`m.tenantHeaders()`, `{"X-Scope-OrgID":"team-a"}`},
			{`m.tenantHeaders("")`, `{}`},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var expressions []string
			for _, row := range table {
				expressions = append(expressions, row[0])
			}
			got := eval[[]json.RawMessage](p, `await Promise.all([import("/assets/main.js"), import("/assets/editor.js"), import("/assets/alerts.js")]).then(([m, q, a]) => [`+
				strings.Join(expressions, ",\n")+`])`)
			for i, row := range table {
				require.JSONEq(t, row[1], string(got[i]), row[0])
			}
		})
	}
}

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
// In the expressions, m is the main bundle, q is the editor bundle, and a has the exports of the
// alerting bundles.
func TestPureFunctions(t *testing.T) {
	p := open(t, server.URL, "/tenants?tenant=team-a&sort=series", desktop)
	require.NoError(t, chromedp.Do(p.ctx, chromedp.Func(func(ctx context.Context, target *chromedp.Target) error {
		_, err := cdp.Call(ctx, target, emulation.SetTimezoneOverride,
			emulation.SetTimezoneOverrideParams{TimezoneID: "Europe/Lisbon"})
		return err
	})))
	for name, table := range map[string][][2]string{
		"durations": {
			{`m.parseDuration("1h30m")`, `5400`},
			{`m.parseDuration("90")`, `90`},
			{`m.parseDuration("0.5")`, `0.5`},
			{`m.parseDuration("250ms")`, `0.25`},
			{`m.parseDuration("1w2d")`, `777600`},
			{`m.parseDuration("")`, `null`},
			{`m.parseDuration("1.5h")`, `null`},
			{`m.parseDuration("1h 3m")`, `null`},
			{`m.formatDuration(5400)`, `"1h30m"`},
			{`m.formatDuration(0)`, `"0s"`},
			{`m.formatDuration(0.25)`, `"250ms"`},
			{`m.formatDuration(1209600)`, `"2w"`},
			{`m.formatDuration(777600)`, `"9d"`},
			{`m.formatDuration(1.5)`, `"1s500ms"`},
			{`m.formatDuration(59.9996)`, `"1m"`},
			{`m.formatRoughDuration(0.012)`, `"12 ms"`},
			{`m.formatRoughDuration(9.96)`, `"10 s"`},
			{`m.formatRoughDuration(89)`, `"89 s"`},
			{`m.formatRoughDuration(3000)`, `"50 min"`},
			{`m.formatRoughDuration(200000)`, `"2 d"`},
			{
				`[0.001, 45, 59.9, 90].map(m.formatDurationInWords)`,
				`["1 ms", "45 seconds", "1 minute", "1 minute 30 seconds"]`,
			},
			{
				`[5400, 7185, 86399, 129600].map(m.formatDurationInWords)`,
				`["1 hour 30 minutes", "2 hours", "1 day", "1 day 12 hours"]`,
			},
			{`m.formatAgo(0)`, `"never"`},
			{`m.formatAgo(Date.now() - 7200_000)`, `"2 h ago"`},
		},
		"new alerts": {
			{`a.splitComparison("5 >= x")`, `{"expr": "x", "operator": "<=", "bound": 5}`},
			{`["absent(x)", "x == 0 and y", "sum(x > 0)", "x > bool y"].map(a.isCondition)`, `[true,true,false,false]`},
			{`a.joinThreshold("x / y", ">", 0.5)`, `"x / y > 0.5"`},
			{`a.joinThreshold("x or y", "<", -1)`, `"(x or y) < -1"`},
			{`a.joinThreshold("x # note", ">", 1)`, `"x # note\n > 1"`},
		},
		"silence matchers": {
			{`a.formatMatchers(a.parseMatchers('{a=b, "c.d" !~ "e,}",}'))`, `"a=\"b\", \"c.d\"!~\"e,}\""`},
			{`a.parseMatchers('a=~"\\d\\b"')[0].value`, `"\\d\\b"`},
			{`['a', 'a="b" c="d"', 'a="b', 'a=~', 'a==b'].map(a.parseMatchers)`, `[null, null, null, null, null]`},
			{`['a!="b"', 'a=1, a=2', 'a=""'].map(a.parseLabels)`, `[null, null, {"a": ""}]`},
			{
				`a.parseLabels(a.formatMatchers([{name: "a", value: '"\\n\n\b\u202e'}]))`,
				`{"a": "\"\\n\n\b\u202e"}`,
			},
		},
		"steps": {
			{`m.stepFor(3600, 1280)`, `10`},
			{`m.stepFor(60, 1280)`, `1`},
			{`m.stepFor(7 * 86400, 1280)`, `1800`},
			{`m.stepFor(3600, 0)`, `120`},
			{`10 * 365 * 86400 / m.stepFor(10 * 365 * 86400, 100000) <= 11000`, `true`},
		},
		"times": {
			{`m.parseTime("2026-03-01 14:05")`, `1772373900`},
			{`m.parseTime("2026-07-01 14:05")`, `1782911100`}, // daylight saving time
			{`m.parseTime("2026-07-01T14:05:30Z")`, `1782914730`},
			{`m.parseTime("2026-03")`, `1772323200`},
			{`m.parseTime(" 1772373900 ")`, `1772373900`},
			{`m.parseTime("1772373900500")`, `1772373900.5`},
			{`m.parseTime("2026-02-31")`, `null`},
			{`m.parseTime("2026-13-01")`, `null`},
			{`m.parseTime("2026-03-01 25:00")`, `null`},
			{`m.parseTime("24:00")`, `null`},
			{`m.parseTime("yesterday")`, `null`},
			{`m.parseTime("-")`, `null`},
			{`Math.round(m.now() - m.parseTime("-3h"))`, `10800`},
			{`m.parseTime("14:05") <= m.now() && m.now() - m.parseTime("14:05") < 86400 + 3600`, `true`},
			{`m.formatTime(1782911100, { hour: "2-digit", minute: "2-digit" })`, `"14:05"`},
			{
				`(m.setUTC(true), [m.formatTime(1782911100, { hour: "2-digit", minute: "2-digit" }), ` +
					`m.parseTime("2026-07-01 13:05"), m.timeZone()])`, `["13:05",1782911100,"UTC"]`,
			},
		},
		"numbers": {
			{`m.formatCompact(0)`, `"0"`},
			{`m.formatCompact(1234)`, `"1.23K"`},
			{`m.formatCompact(999999)`, `"1M"`},
			{`m.formatCompact(0.0001)`, `"1.00e-4"`},
			{`m.formatCompact(null)`, `"–"`},
			{`m.formatCompact(NaN)`, `"NaN"`},
			{`m.formatCompact(-Infinity)`, `"-Inf"`},
			{
				`["+Inf", "-Inf", "NaN", "1e+03"].map(v => m.formatCompact(m.parseValue(v)))`,
				`["+Inf", "-Inf", "NaN", "1K"]`,
			},
			{`m.formatExact(1234567)`, `"1,234,567"`},
			{`m.formatBytes(999)`, `"999 B"`},
			{`m.formatBytes(1500)`, `"1.5 kB"`},
			{`m.formatBytes(99960)`, `"100 kB"`},
			{`m.formatBytes(999999)`, `"1.0 MB"`},
			{`m.formatBytes(73e9)`, `"73 GB"`},
			{`m.formatBytes(0)`, `"0 B"`},
			{`m.formatBytes(undefined)`, `"–"`},
			{`m.formatPercent(0)`, `"0 %"`},
			{`m.formatPercent(0.004)`, `"0.4 %"`},
			{`m.formatPercent(0.0996)`, `"10 %"`},
			{`m.formatPercent(0.333)`, `"33 %"`},
			{`m.formatPercent(1.2)`, `"120 %"`},
			{`m.formatCount(1, "block")`, `"1 block"`},
			{`m.formatCount(0, "block")`, `"0 blocks"`},
			{`m.formatCount(2000, "series", "series")`, `"2K series"`},
		},
		"names": {
			{`m.escapeInvisible("a\u202eb\n")`, `"a\\u{202e}b\\u{a}"`},
			{`m.escapeInvisible("größe 寸法")`, `"größe 寸法"`},
			{`m.truncateMiddle("http_requests_total", 11)`, `"http_…total"`},
			{`m.truncateMiddle("up", 11)`, `"up"`},
			{`m.formatSelector("up")`, `"up"`},
			{`m.formatSelector("up", ['a="b"'])`, `"up{a=\"b\"}"`},
			{`m.formatSelector("my metric")`, `"{\"my metric\"}"`},
			{`m.formatMatcher("a b", 'x"y\\z\u0080')`, `"\"a b\"=\"x\\\"y\\\\z\\u0080\""`},
			{`m.formatMatcher("code", "5..", "=~")`, `"code=~\"5..\""`},
			{`m.formatSeries({ __name__: "x", b: "1", a: "2" })`, `"x{a=\"2\", b=\"1\"}"`},
			{`m.formatSeries({ __name__: "x", b: "1", a: "2" }, new Set(["__name__", "a"]))`, `"{b=\"1\"}"`},
		},
		"metrics": {
			{
				`m.metricsOf(["a_bucket", "a_count", "a_sum", "b", "b_count", "b_sum", "c_count", "c_sum", ` +
					`"d_total", "d_created"]).map(x => x.name + " " + x.kind)`,
				`["a classic", "b summary", "c mean", "d_total counter"]`,
			},
			{
				`m.metricsOf(["h", "h_bucket", "h_count", "h_sum", "x_count", "x", "go_info", "n"], { n: [{ type: "histogram" }], x: [{ type: "counter" }] })
				.map(x => x.name + " " + x.kind)`, `["h native", "x_count counter", "x counter", "go_info info", ` +
					`"n native"]`,
			},
			{
				`m.metricsOf(["x_bytes_total"], {}, () => 3)`,
				`[{"name":"x_bytes_total","kind":"counter","help":"","unit":"bytes","series":3}]`,
			},
			{
				`m.defaultQuery({ name: "a", kind: "classic" }, { job: "b" })`,
				`"sum by (le) (rate(a_bucket{job=\"b\"}[5m]))"`,
			},
			{`m.defaultQuery({ name: "a b_total", kind: "counter" }, {}, 3600)`, `"sum(rate({\"a b_total\"}[1h]))"`},
			{`m.defaultQuery({ name: "up", kind: "gauge", series: 1 })`, `"up"`},
			{
				`m.breakdownQuery({ name: "a", kind: "classic" }, "my label")`,
				`"histogram_quantile(0.99, sum by (\"my label\", le) (rate(a_bucket[5m])))"`,
			},
			{`m.formatValue(0.0021, "seconds")`, `"2.1 ms"`},
			{`m.formatValue(2100, "bytes", true)`, `"2.1 kB/s"`},
			{`m.formatValue(0.5, m.unitOf("x_ratio"))`, `"50 %"`},
			{`m.unitOf("process_start_time_seconds")`, `"time"`},
			{`m.unitOf("up")`, `""`},
			{`[0.25, 0.99].flatMap(q => m.quantiles([{ histograms: [[60, { buckets: [
				[0, "-Inf", "2", "1"], [0, "2", "+Inf", "1"]] }]] }], q, [60]))`, `[1, 2]`},
			{
				`m.quantiles([["1", "1"], ["2", "3"], ["+Inf", "4"]].map(([le, v]) => ({ metric: { le }, values: ` +
					`[[60, v]] })), 0.5, [60, 120])`, `[1.4142135623730951, null]`,
			},
		},
		"adding matchers": {
			{`q.addMatcher("sum by (a) (rate(x[5m]))", "a", "1", "=")`, `"sum by (a) (rate(x{a=\"1\"}[5m]))"`},
			{`q.addMatcher('x{b="2",}', "a b", 'q"', "!=")`, `"x{b=\"2\", \"a b\"!=\"q\\\"\"}"`},
			{`q.addMatcher('x{a="1"}', "a", "1", "=")`, `null`},
			{`q.addMatcher("x{}", "a", "1", "=")`, `"x{a=\"1\"}"`},
			{`q.addMatcher("x and y", "a", "1", "=")`, `"x{a=\"1\"} and y"`},
			{`q.addMatcher("x / y", "a", "1", "=")`, `"x{a=\"1\"} / y{a=\"1\"}"`},
			{`q.addMatcher("x * on (b) group_left (c) y", "a", "1", "=")`, `"x{a=\"1\"} * on (b) group_left (c) y"`},
			{
				`q.addMatcher("x * on (b) group_left (c) y", "b", "1", "=")`,
				`"x{b=\"1\"} * on (b) group_left (c) y{b=\"1\"}"`,
			},
			{`q.addMatcher("x * on (b) group_left (c) y", "c", "1", "=")`, `"x * on (b) group_left (c) y{c=\"1\"}"`},
			// A matcher cannot filter on a label that the query creates.
			{`q.addMatcher('label_replace(x, "a", "$1", "b", "(.*)")', "a", "1", "=")`, `null`},
			{`q.addMatcher('{b="2"}', "__name__", "x", "=")`, `"{b=\"2\", __name__=\"x\"}"`},
			{`q.addMatcher("x", "__name__", "x", "=")`, `null`},
		},
		"grouping by a label": {
			{`q.groupBy("x", "a")`, `"sum by (a) (x)"`},
			{`q.groupBy("sum(x)", "a")`, `"sum by (a) (x)"`},
			{`q.groupBy("sum without (b) (x) / sum(y)", "a")`, `"sum by (a) (x) / sum by (a) (y)"`},
			{
				`q.groupBy("histogram_quantile(0.9, sum by (le) (x))", "a")`,
				`"histogram_quantile(0.9, sum by (le, a) (x))"`,
			},
			{`q.keepLe("histogram_quantile(0.9, sum by (a) (x))")`, `"histogram_quantile(0.9, sum by (le, a) (x))"`},
		},
		"query analysis": {
			{
				`q.selectors('rate(x{a="1"}[5m]) + y').map(s => [s.metric, s.text, s.window, s.plain])`,
				`[["x","x{a=\"1\"}","5m",false],["y","y","",true]]`,
			},
			{
				`q.selectors('{"my metric", a!~"b.*"}').map(s => [s.metric, s.matchers[0].operator, ` +
					`s.matchers[0].value])`, `[["my metric","!~","b.*"]]`,
			},
			{`q.binaryOperands("(x + y) > 3")`, `{"left":"(x + y)","operator":">","right":"3"}`},
			{`q.binaryOperands("sum(x + y)")`, `null`},
			{`q.wrapInRate("sum(x) + count(x)", "x", "5m")`, `"sum(rate(x[5m])) + count(x)"`},
			{`q.renameMetric("sum(x) / x_y", "x", "z")`, `"sum(z) / x_y"`},
			{`q.inferUnit("sum(rate(x_bytes_total[5m]))", m.unitOf)`, `{"unit":"bytes","perSecond":true}`},
			{
				`q.inferUnit("histogram_quantile(0.9, rate(x_seconds_bucket[5m]))", m.unitOf)`,
				`{"unit":"seconds","perSecond":false}`,
			},
			{
				`q.inferUnit("rate(x_seconds_sum[5m]) / rate(x_seconds_count[5m])", m.unitOf)`,
				`{"unit":"seconds","perSecond":false}`,
			},
			{`q.inferUnit("x_bytes / y_bytes", m.unitOf)`, `{"unit":"","perSecond":false}`},
			{`q.inferUnit("x_bytes / 1024", m.unitOf)`, `{"unit":"","perSecond":false}`},
		},
		"alert thresholds": {
			{`a.splitThreshold("sum by (a) (rate(x[5m])) == 0")`, `{"expr":"sum by (a) (rate(x[5m]))","bound":0}`},
			{
				`a.splitThreshold('(x{a="> 1", b="\\\""} >= 2 * 60 # > 3\n)')`,
				`{"expr":"x{a=\"> 1\", b=\"\\\"\"}","bound":120}`,
			},
			{`a.splitThreshold("-0.5 < x")`, `{"expr":"x","bound":-0.5}`},
			{`a.splitThreshold("time() - x > 5m").bound`, `300`},
			{
				`["x > 3 and y > 1", "x > bool 3", "x > y", "3 < x < 5", "(x > 3) or (y > 3)", "absent(x)", "x > 3 ` +
					`unless on (a) y"].filter(x => a.splitThreshold(x).expr !== x)`, `[]`,
			},
		},
		"URLs": {
			{`m.currentPage()`, `"tenants"`},
			{`m.getParam("sort")`, `"series"`},
			{`m.getParam("none")`, `""`},
			{`m.pageURL("graph")`, `"graph?tenant=team-a"`},
			{`m.pageURL("")`, `"./?tenant=team-a"`},
			{`m.pageURL("graph", { tenant: "" })`, `"graph"`},
			{`m.pageURL("graph", { "g0.expr": "a&b=c#d" })`, `"graph?tenant=team-a\u0026g0.expr=a%26b%3Dc%23d"`},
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
			got := eval[[]json.RawMessage](p, `await Promise.all([import("/assets/main.js"), `+
				`import("/assets/editor.js"), Promise.all(["alerts", "newalert", "notifications"]`+
				`.map(name => import("/assets/" + name + ".js"))).then(list => Object.assign({}, ...list))])`+
				`.then(([m, q, a]) => [`+
				strings.Join(expressions, ",\n")+`])`)
			for i, row := range table {
				require.JSONEq(t, row[1], string(got[i]), row[0])
			}
		})
	}
}

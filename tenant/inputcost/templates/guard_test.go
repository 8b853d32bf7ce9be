package templates

import (
	"context"
	"fmt"
	"net/url"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/promslog"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/tsdb/tsdbutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

var externalURL = &url.URL{Scheme: "https", Host: "metrics.example", Path: "/graphs"}

var externalLabels = labels.FromStrings("region", "north")

const offset = time.Minute

// stubQuery returns a query function that returns alerts for the rule's expression "firing". Other
// queries get a fixed result or error, depending on their prefix.
func stubQuery(alerts promql.Vector) rules.QueryFunc {
	return func(_ context.Context, query string, at time.Time) (promql.Vector, error) {
		switch {
		case query == "firing":
			return alerts, nil
		case strings.HasPrefix(query, "none"):
			return nil, nil
		case strings.HasPrefix(query, "wrong"):
			return nil, errkind.New(errkind.Invalid, "parse %q", query)
		case strings.HasPrefix(query, "unavailable"):
			return nil, errkind.New(errkind.Unavailable, "no quorum")
		}
		return promql.Vector{
			{F: float64(at.Unix()), Metric: labels.FromStrings("__name__", "up", "instance", "b:9009", "query", query)},
			{F: 0.25, Metric: labels.FromStrings("__name__", "up", "instance", "a:9009")},
			{H: tsdbutil.GenerateTestFloatHistogram(3), Metric: labels.FromStrings("instance", "c")},
		}, nil
	}
}

var someAlerts = promql.Vector{
	{F: 1234.5, Metric: labels.FromStrings("__name__", "x", "instance", "a:9009", "job", "<api> & \"db\"")},
	{F: 0, Metric: labels.FromStrings("instance", "b.example:80", "job", "")},
	{H: tsdbutil.GenerateTestFloatHistogram(1), Metric: labels.FromStrings("instance", "c")},
}

// evaluate evaluates the group's first rule with Prometheus' AlertingRule, with or without a Guard,
// and returns the alerts.
func evaluate(
	tb testing.TB, guarded bool, group rulefmt.RuleGroup, alerts promql.Vector, maxAlerts int,
) ([]*rules.Alert, error) {
	tb.Helper()
	if !guarded {
		return evaluateLoaded(tb, group, stubQuery(alerts))
	}
	return evaluateGuarded(tb, group, stubQuery(alerts), maxAlerts)
}

func evaluateGuarded(
	tb testing.TB, group rulefmt.RuleGroup, query rules.QueryFunc, maxAlerts int,
) ([]*rules.Alert, error) {
	tb.Helper()
	options := Options{
		ExternalURL: externalURL, ExternalLabels: externalLabels,
		QueryOffset: func() time.Duration { return offset },
		MaxAlerts:   func() int { return maxAlerts },
	}
	guard, rewritten := New(group, options)
	memory := &testMemory{}
	alerts, err := evaluateLoaded(tb, rewritten, guard.Query(0, query, memory))
	for _, a := range alerts {
		require.Equal(tb, a.Annotations.Hash(), memory.admitted[a.Labels.Hash()], "each alert must be admitted")
	}
	return alerts, err
}

func evaluateLoaded(tb testing.TB, group rulefmt.RuleGroup, query rules.QueryFunc) ([]*rules.Alert, error) {
	tb.Helper()
	rule := load(tb, group)
	_, err := rule.Eval(tb.Context(), offset, time.Unix(1_800_000_000, 0), query, externalURL, 0)
	return rule.ActiveAlerts(), err
}

func load(tb testing.TB, group rulefmt.RuleGroup) *rules.AlertingRule {
	tb.Helper()
	expr, err := parser.NewParser(parser.Options{}).ParseExpr(group.Rules[0].Expr)
	require.NoError(tb, err)
	return rules.NewAlertingRule(group.Rules[0].Alert, expr, 0, 0, labels.FromMap(group.Rules[0].Labels),
		labels.FromMap(group.Rules[0].Annotations), externalLabels, externalURL.String(), true, promslog.NewNopLogger())
}

func groupOf(text string) rulefmt.RuleGroup {
	return rulefmt.RuleGroup{Name: "g", Rules: []rulefmt.Rule{{
		Alert: "Test", Expr: "firing", Labels: map[string]string{"text": text, "severity": "page"},
		Annotations: map[string]string{"text": text, "summary": "{{ $labels.instance }} is down"},
	}}}
}

// texts are templates that cover documented and common usage as well as edge cases. Prometheus can
// expand each of them in bounded time.
var texts = []string{
	"",
	"plain {text}",
	"{{ range $externalLabels }}{{ . }}{{ end }}",
	"{{ $labels.instance }} is down since {{ $value | humanizeDuration }}",
	"{{ .Labels.instance }} {{ .Value }} {{ .ExternalURL }} {{ $externalLabels }} {{ $externalURL }} {{ . }}",
	"{{ $labels }} {{ $labels.missing }} {{ $value }}",
	`{{ printf "%.2f" $value }} {{ $value | printf "%5.1e" }} {{ printf "%-20s|%s" $labels.job }}`,
	`{{ with query "some" }}{{ . | first | value | humanizeTimestamp }}{{ end }}`,
	`{{ range query "some" }}{{ .Labels.instance }}={{ .Value }}, {{ end }}`,
	`{{ range query "none" }}{{ . }}{{ else }}nothing{{ end }}`,
	`{{ range $i, $s := query "some" | sortByLabel "instance" }}{{ if $i }}, {{ end }}{{ $s.Labels.instance ` +
		`}}{{ end }}`,
	`{{ range $k, $v := $labels }}{{ if eq $k "job" }}{{ continue }}{{ end }}{{ $k }}={{ $v }} {{ end }}`,
	`{{ printf "up{instance='%s'}" $labels.instance | query | first | label "instance" }}`,
	`{{ query "none" | first | value }}`,
	`{{ query "wrong" | first | value }}`,
	`{{ range 5 }}{{ . }}{{ if eq . 3 }}{{ break }}{{ end }}{{ end }}`,
	`{{ range 5.5 }}{{ . }}{{ end }}`,
	`{{ range $x := "text" }}a{{ range 3 }}b{{ end }}{{ end }}`,
	`{{ define "row" }}[{{ .arg0 }}:{{ .arg1 }}:{{ .arg2 }}]{{ end }}{{ template "row" (args $labels.job 5) }}`,
	`{{ define "x" }}{{ .Foo }}{{ end }}{{ template "x" 5 }}`,
	`{{ template "missing" }}`,
	`{{ block "b" . }}{{ .Value }}{{ end }}`,
	`{{ reReplaceAll "(.*):.*" "$1-$1" $labels.instance }} {{ match "^a" $labels.instance }}`,
	`{{ reReplaceAll "(" "" "x" }}`,
	`{{ match "(" "x" }}`,
	`{{ $labels.job | title | toUpper | toLower | js | html | urlquery }}`,
	`{{ stripPort $labels.instance }} {{ stripDomain $labels.instance }} {{ safeHtml "<b>" }} {{ graphLink "up" }} ` +
		`{{ tableLink "up" }}`,
	`{{ humanize $value }} {{ humanize1024 "5000" }} {{ humanizePercentage 0.5 }} {{ parseDuration "1h" }} {{ now }} ` +
		`{{ pathPrefix }}`,
	`{{ humanize "x" }}`,
	`{{ (toTime 1.5e9).Format "2006-01-02" }} {{ (toTime 1.5e9).Year }} {{ (toDuration 90).String }} {{ toTime "x" }}`,
	`{{ $t := toTime 1e9 }}{{ "15:04" | $t.Format | printf "%q" }} {{ ($t.Add (toDuration 60 | printf "%d" | ` +
		`len)).Foo }}`,
	`{{ $value.String }} {{ $value.ZeroBucket.Upper }} {{ print . }}`,
	`{{ ((toTime 1e9).Add (toDuration 60)).UTC.Weekday.String }} {{ ((toTime 9).Sub (toTime 1)).Seconds }}`,
	`{{ $value.Sum }} {{ $value.Count }}`,
	`{{ range $value.PositiveBuckets }}{{ . }},{{ end }}`,
	`{{ $x := "a" }}{{ range 3 }}{{ $x = print $x $x }}{{ end }}{{ $x }}`,
	`{{ $x := (args 1 2).foo }}{{ $x }}{{ with $x }}a{{ else with $labels.job }}{{ . }}{{ end }}`,
	`{{ and 1 0 }} {{ or "" "b" }} {{ not 1 }} {{ len $labels }} {{ index $labels "job" }} {{ slice "abcdef" 1 3 }} ` +
		`{{ lt 1 2 }}`,
	`{{ call $value }}`,
	`{{ $labels.job "x" }}`,
	`{{ (query "some" | first).Labels.query | len }} {{ strvalue (query "some" | first) }}`,
	`{{ index (query "some") 7 }}`,
	"{{ unknown }}",
	"{{ if }}",
	"{{ $missing }}",
	"{{/* comment */ -}}   x {{- ` raw {{ }} ` }}",
	"multi\nline {{ range 1 }}\n{{ .Foo }}{{ end }}",
	`{{ if gt (len (query "some")) 2 }}many{{ else if true }}few{{ end }}{{ nil }}`,
	`{{ printf "%*d|%[1]*d|%6.2f%%" 5 6 $value }}`,
	`https://grafana.example/d/1000000/x?var={{ printf "%s-100000-%s-%s-%s-%s" "a" "b" "c" "d" $labels.job | ` +
		`urlquery }}`,
}

var (
	pointer     = regexp.MustCompile(`0x[0-9a-f]{6,}`)
	limitErrors = regexp.MustCompile(
		`: (template ((execution time|memory|query) limit exceeded|(output|nesting) exceeds|calls ` +
			`exceed)|intermediate value exceeds|` +
			`(arguments|result|regular expression) of function \w+|method \w+ is)|template has \d+ (bytes|uses)`)
)

// requireSameTexts checks that a template that stays within the limits expands to the same text as
// in Prometheus.
func requireSameTexts(tb testing.TB, text string) {
	tb.Helper()
	got, err := evaluate(tb, true, groupOf(text), someAlerts, 0)
	require.NoError(tb, err, "%s", text)
	for _, alert := range got {
		if limitErrors.MatchString(alert.Annotations.Get("text")) {
			return // Prometheus might never finish expanding this template.
		}
	}
	want, err := evaluate(tb, false, groupOf(text), someAlerts, 0)
	require.NoError(tb, err)
	require.Equal(tb, describe(want), describe(got), "%s", text)
}

func describe(alerts []*rules.Alert) map[string]string {
	all := map[string]string{}
	for _, alert := range alerts {
		all[alert.Labels.Get("instance")] = pointer.ReplaceAllString(alert.Labels.String()+alert.Annotations.String(),
			"pointer")
	}
	return all
}

func TestExpansionMatchesPrometheus(t *testing.T) {
	for _, text := range texts {
		t.Run("", func(t *testing.T) {
			requireSameTexts(t, text)
			got, err := evaluate(t, true, groupOf(text), someAlerts, 0)
			require.NoError(t, err)
			require.NotRegexp(t, limitErrors, got[0].Annotations.Get("text"), "%s", text)
		})
	}
}

func FuzzText(f *testing.F) {
	for _, text := range texts {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if len(text) > 1000 {
			t.Skip()
		}
		requireSameTexts(t, text)
	})
}

func TestOnlyTemplatesWithActionsAreRewritten(t *testing.T) {
	group := groupWithAnnotation("https://runbooks.example/alerts/this-text-has-no-action")
	_, rewritten := New(group, Options{ExternalURL: externalURL})
	require.Equal(t, group, rewritten)

	group = groupOf(`{{ range query "some" }}{{ .Value }}{{ end }}`)
	before := fmt.Sprint(group)
	_, rewritten = New(group, Options{ExternalURL: externalURL})
	require.Equal(t, before, fmt.Sprint(group), "the definition must not be modified")
	_, again := New(group, Options{ExternalURL: externalURL})
	require.Equal(t, rewritten, again, "the rewrite must be deterministic")
	require.Contains(t, rewritten.Rules[0].Labels["text"], "{{",
		"the label must stay a template, so that restoring alert state ignores it")
	require.Equal(t, group.Rules[0].Labels["severity"], rewritten.Rules[0].Labels["severity"])
}

// hostile returns templates that would run forever or exhaust memory without limits.
func hostile() map[string]string {
	long := strings.Repeat("x", 15_000)
	return map[string]string{
		"a loop":              `{{ range 9999999999999 }}{{ end }}`,
		"loops in loops":      strings.Repeat("{{ range 1000 }}", 20) + strings.Repeat("{{ end }}", 20),
		"a long loop body":    `{{ range 9999999999999 }}` + strings.Repeat("{{if .}}{{end}}", 4000) + `{{ end }}`,
		"printing forever":    `{{ range 9999999999999 }}some text{{ end }}`,
		"doubling":            `{{ $x := "aaaa" }}` + strings.Repeat(`{{ $x = printf "%s%s" $x $x }}`, 40) + `{{ $x }}`,
		"doubling by print":   `{{ $x := "aaaa" }}` + strings.Repeat(`{{ $x = print $x $x }}`, 40) + `{{ len $x }}`,
		"doubling in a loop":  `{{ $x := "aaaa" }}{{ range 40 }}{{ $x = print $x $x }}{{ end }}{{ $x }}`,
		"doubling by escapes": `{{ "\\" ` + strings.Repeat("| js ", 60) + `| len }}`,
		"doubling by quotes":  `{{ "\\" ` + strings.Repeat(`| printf "%q" `, 60) + `| len }}`,
		"doubling by dates":   `{{ $t := toTime 1e9 }}{{ $x := "2" }}{{ range 60 }}{{ $x = $t.Format $x }}{{ end }}{{ len $x }}`,
		"bytes that grow": `{{ $t := toTime 1e9 }}{{ $b := $t.MarshalText }}{{ range 9999 }}{{ $b = $t.AppendFormat ` +
			`$b (printf "%s" $b) }}{{ end }}` +
			`{{ len $b }}`,
		"maps of maps":      `{{ $x := args 1 1 }}` + strings.Repeat(`{{ $x = args $x $x }}`, 60) + `{{ $x }}`,
		"wide":              `{{ len (printf "` + strings.Repeat("%[1]1000000d", 4000) + `" 1) }}`,
		"wide by arguments": `{{ len (printf "` + strings.Repeat("%[1]*[1]d", 4000) + `" 1000000) }}`,
		"precise":           `{{ len (printf "` + strings.Repeat("%[1].1000000f", 4000) + `" 1.5) }}`,
		"nested printf": `{{ ` + strings.Repeat(`printf "%[1]s%[1]s" (`,
			40) + `"a"` + strings.Repeat(")", 40) + ` }}`,
		"itself":               `{{ template "__alert_Test" . }}`,
		"templates, recursive": `{{ define "a" }}{{ template "a" }}{{ end }}{{ template "a" }}`,
		"templates, doubling":  `{{ define "a" }}{{ template "a" }}{{ template "a" }}{{ end }}{{ template "a" }}`,
		"a large expression":   `{{ match "(((x{1,9}){1,9}){1,9}y)*z" "` + long + `" }}`,
		"many classes":         `{{ match "` + strings.Repeat(`\\pL`, 10_000) + `" "x" }}`,
		"many replacements":    `{{ reReplaceAll "" "` + long + `" "` + long + `" | len }}`,
		"expressions in a loop": `{{ $x := "` + long +
			`" }}{{ range 9999999 }}{{ if match "(x+x+)+y" $x }}{{ end }}{{ end }}`,
		"sorting in a loop": `{{ $q := query "some" }}{{ range 99999999 }}{{ $q = sortByLabel "a" $q }}{{ end }}`,
		"comparisons in a loop": `{{ $a := print "` + long + `" 1 }}{{ $b := print "` + long +
			`" 2 }}{{ range 99999999 }}{{ if eq $a` +
			strings.Repeat(" $b", 990) + ` }}{{ end }}{{ end }}`,
		"maps in a loop": `{{ $m := args` + strings.Repeat(" 1",
			1000) + ` }}{{ range 99999999 }}{{ range $m }}{{ break }}{{ end }}{{ end }}`,
		"queries in a loop":     `{{ range 99999999 }}{{ $q := query "some" }}{{ end }}`,
		"many values":           `{{with "` + long + `"}}` + strings.Repeat(`{{$y:=print . . .}}`, 990) + `{{end}}`,
		"deep brackets":         `{{ ` + strings.Repeat("(", 9000) + `query "some"` + strings.Repeat(")", 9000) + ` }}`,
		"deep branches":         strings.Repeat("{{if 1}}", 4000) + strings.Repeat("{{end}}", 4000),
		"too long":              strings.Repeat("x", maxText+1),
		"a histogram's buckets": `{{ range 99999 }}{{ $x := (index (query "some") 2).Value.Compact 99999999999 }}{{ end }}`,
		"an error that is long": `{{ $x := "` + long + `" }}{{ $x.Foo }}{{ $x | humanize }}` + `{{ query $x }}`,
	}
}

func TestHostileTemplatesTerminate(t *testing.T) {
	for name, text := range hostile() {
		t.Run(name, func(t *testing.T) {
			var before, after runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&before)
			start := time.Now()
			alerts, err := evaluate(t, true, groupOf(text), someAlerts[:1], 0)
			elapsed := time.Since(start)
			runtime.ReadMemStats(&after)
			require.NoError(t, err)
			result := alerts[0].Annotations.Get("text")
			t.Logf("%v, %d MB allocated, %d bytes of text: %.200s",
				elapsed, (after.TotalAlloc-before.TotalAlloc)>>20, len(result), result)
			require.LessOrEqual(t, len(result), maxText)
			// The template runs twice, as a label and as an annotation. Most allocations are
			// short-lived garbage from loops.
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(2*100<<20))
		})
	}
}

func manyAlerts(n int) promql.Vector {
	alerts := make(promql.Vector, n)
	for i := range alerts {
		alerts[i] = promql.Sample{F: 1, Metric: labels.FromStrings("instance", fmt.Sprint(i))}
	}
	return alerts
}

func groupWithAnnotation(text string) rulefmt.RuleGroup {
	return rulefmt.RuleGroup{Rules: []rulefmt.Rule{{
		Alert: "Test", Expr: "firing",
		Annotations: map[string]string{"text": text},
	}}}
}

// failedAnnotations returns the number of alerts whose annotation is an error message.
func failedAnnotations(alerts []*rules.Alert) (n int) {
	for _, alert := range alerts {
		if strings.HasPrefix(alert.Annotations.Get("text"), "<error") {
			n++
		}
	}
	return n
}

func TestTemplateLimitsDoNotSuppressAlerts(t *testing.T) {
	const query = `{{ query "some" | len }}`
	for _, test := range []struct {
		name, text string
		alerts     int
		limited    bool
	}{
		{"one query for each of many alerts", query, 1100, false},
		{"many queries for one alert", strings.Repeat(query, 12), 1, false},
		{"too many queries", `{{ range 2000 }}` + query + `{{ end }}`, 2, true},
		{"too much text", strings.Repeat("x", 60_000), 2200, true},
		{"too much time", "{{ range 10000 }}{{ end }}", 300, true},
		{"storage unavailable", `{{ query "unavailable" | len }}`, 10, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			alerts, err := evaluate(t, true, groupWithAnnotation(test.text), manyAlerts(test.alerts), 0)
			require.NoError(t, err)
			require.Len(t, alerts, test.alerts)
			require.Equal(t, test.limited, failedAnnotations(alerts) > 0)
		})
	}
}

func TestLimitedLabelKeepsAlertsDistinct(t *testing.T) {
	group := groupWithAnnotation("")
	group.Rules[0].Labels = map[string]string{"instance": "{{ range 9999999 }}{{ end }}{{ $labels.instance }}"}
	alerts, err := evaluate(t, true, group, manyAlerts(3), 0)
	require.NoError(t, err)
	require.Len(t, alerts, 3)
}

func TestSlowTemplateQueriesDelayAlertsOnlyBriefly(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		start := time.Now()
		slow := func(ctx context.Context, query string, at time.Time) (promql.Vector, error) {
			time.Sleep(time.Second)
			return stubQuery(manyAlerts(500))(ctx, query, at)
		}
		alerts, err := evaluateGuarded(t, groupWithAnnotation(`{{ query "some" | len }}`), slow, 0)
		require.NoError(t, err)
		require.Len(t, alerts, 500)
		require.InDelta(t, 470, failedAnnotations(alerts), 1)
		require.Less(t, time.Since(start), ruleQueryTime+3*time.Second)
	})
}

func TestErrorsThatFailTheRule(t *testing.T) {
	_, err := evaluate(t, true, groupOf("{{ $value }}"), manyAlerts(5), 4)
	require.ErrorContains(t, err, "5 alerts, which exceeds the limit of 4 (max_alerts_per_rule)")
	require.Equal(t, errkind.Unprocessable, errkind.Of(err))

	_, err = evaluate(t, true, groupOf(`{{ query "unavailable" | len }}`), manyAlerts(5), 5)
	require.Equal(t, errkind.Unavailable, errkind.Of(err), "the label is unknown, so the evaluation must be retried")
}

func BenchmarkHarmless(b *testing.B) {
	group := groupOf("{{ $labels.instance }} is down, {{ $value | humanize }}")
	for _, guarded := range []bool{false, true} {
		b.Run(fmt.Sprintf("guarded=%t", guarded), func(b *testing.B) { benchmark(b, group, guarded) })
	}
}

func BenchmarkManyAlerts(b *testing.B) {
	group := rulefmt.RuleGroup{Name: "g", Rules: []rulefmt.Rule{{
		Alert: "Test", Expr: "firing", Labels: map[string]string{"severity": "page"},
		Annotations: map[string]string{
			"summary":     "{{ $labels.instance }} is down",
			"description": "{{ $labels.pod }} of {{ $labels.job }} has {{ $value | humanize }} errors",
		},
	}}}
	alerts := make(promql.Vector, 10_000)
	for i := range alerts {
		alerts[i].Metric = labels.FromStrings("instance", fmt.Sprint(i), "job", "api", "namespace", "shop",
			"pod", fmt.Sprint("api-", i))
	}

	guard, rewritten := New(group, Options{
		ExternalURL: externalURL,
		QueryOffset: func() time.Duration { return 0 },
		MaxAlerts:   func() int { return 0 },
	})
	rule, query := load(b, rewritten), guard.Query(0, stubQuery(alerts), &testMemory{})
	b.ReportAllocs()
	for b.Loop() {
		_, err := rule.Eval(b.Context(), 0, time.Unix(1_800_000_000, 0), query, externalURL, 0)
		require.NoError(b, err)
	}
}

func BenchmarkWatched(b *testing.B) {
	group := groupOf(
		`{{ reReplaceAll ":.*" "" $labels.instance }}{{ range $k, $v := $labels }}{{ $k }}={{ $v }}{{ end }}`)
	for _, guarded := range []bool{false, true} {
		b.Run(fmt.Sprintf("guarded=%t", guarded), func(b *testing.B) { benchmark(b, group, guarded) })
	}
}

// benchmark evaluates a rule with 100 alerts and four templates.
func benchmark(b *testing.B, group rulefmt.RuleGroup, guarded bool) {
	alerts := make(promql.Vector, 100)
	for i := range alerts {
		alerts[i] = promql.Sample{F: 1, Metric: labels.FromStrings("instance", fmt.Sprint(i), "job", "api")}
	}
	query := stubQuery(alerts)
	if guarded {
		guard, rewritten := New(group, Options{
			ExternalURL: externalURL,
			QueryOffset: func() time.Duration { return 0 },
			MaxAlerts:   func() int { return 1000 },
		})
		group, query = rewritten, guard.Query(0, query, &testMemory{})
	}
	rule := load(b, group)
	b.ReportAllocs()
	for b.Loop() {
		if _, err := rule.Eval(b.Context(), 0, time.Unix(1_800_000_000, 0), query, externalURL, 0); err != nil {
			b.Fatal(err)
		}
	}
}

func TestRulesWithEqualNameAndLabelsHaveSeparateAnnotations(t *testing.T) {
	group := groupWithAnnotation("{{ $labels.instance }}")
	group.Rules = append(group.Rules, groupWithAnnotation("{{ range 9999999 }}{{ end }}").Rules...)
	alerts, err := evaluate(t, true, group, manyAlerts(20), 0)
	require.NoError(t, err)
	require.Zero(t, failedAnnotations(alerts))
}

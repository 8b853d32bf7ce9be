package templates

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"reflect"
	"runtime"
	"strings"
	"testing"
	"time"

	amtemplate "github.com/prometheus/alertmanager/template"
	"github.com/stretchr/testify/require"
)

func notificationData() *amtemplate.Data {
	labels := amtemplate.KV{"alertname": "Down", "job": "<a&b>", "Join": "label", "Team": "db"}
	a := amtemplate.Alert{
		Status: "firing", Labels: labels, StartsAt: time.Unix(1e6, 0).UTC(),
		GeneratorURL: "http://host/graph?g0.expr=a+%2B+b",
	}
	return &amtemplate.Data{Status: "firing", Alerts: amtemplate.Alerts{a, a}, CommonLabels: labels, Receiver: "a b"}
}

func testRenderer(ctx context.Context, l *Library) *Renderer {
	return l.NewRenderer(ctx, RenderOptions{Tenant: "team-a", Reserve: func(int64) error { return nil }})
}

func TestRenderEqualsAlertmanager(t *testing.T) {
	const file = `{{define "own"}}<b>{{.Status}}</b>{{end}}{{define "__alertmanager"}}Own{{end}}
		{{define "__subject"}} {{end}}`
	upstream, err := amtemplate.FromGlobs(nil)
	require.NoError(t, err)
	require.NoError(t, upstream.Parse(strings.NewReader(file)))
	var l Library
	require.NoError(t, l.Add("file", file))

	texts := []string{
		`{{template "own" .}}`, `{{define "own"}}inline{{end}}{{template "own"}}`, `a{{/* comment */}}`,
		`{{.CommonLabels.Values.Join ":"}} {{"-" | .CommonLabels.Names.Join}} {{.CommonLabels.Join}}`,
		`{{.CommonLabels.Team}}{{.CommonLabels.Missing}}{{(dict).Missing}}`,
		`{{(.CommonLabels.Remove (stringSlice "job")).String}} {{.CommonLabels.SortedPairs.String}} {{.}}`,
		`{{range $i, $a := .Alerts}}{{$i}}{{($a.StartsAt.Add 5e9).Format "15:04:05"}}{{break}}{{else}}no{{end}}`,
		`{{range $k, $v := .CommonLabels}}{{$k}}{{continue}}{{end}}{{range 3}}{{.}}{{end}}{{range (dict).a}}{{end}}`,
		`<script>{{range .Alerts}}f({{.Labels}});{{end}}</script><a href="?a={{.Receiver | urlquery}}">{{html "<" 1}}`,
		`{{eq 1 2 1}} {{.Status | ne "a"}} {{lt 1.5 2.5}} {{eq (dict).a nil}} {{index .Alerts 0 | toJson}}`,
		`{{$l := list}}{{range .Alerts}}{{$l = append $l .Status}}{{end}}{{join "," $l}} {{join "," nil}}`,
		`{{"<i>" | safeHtml}} {{printf "%5.1f %v" 1.25 nil}} {{reReplaceAll "i" "$0$0" .Status | title}}`,
		`{{with index .Alerts 0}}{{.StartsAt.Location.String}} {{tz "UTC" .StartsAt | date "Jan"}}{{end}}`,
	}
	for name := range defaultDefinitions() {
		if strings.Contains(name, ".default.") && !strings.HasSuffix(name, "instances") {
			texts = append(texts, fmt.Sprintf("{{template %q .}}", name))
		}
	}
	for _, text := range texts {
		for html, execute := range map[bool]func(string, any) (string, error){
			false: upstream.ExecuteTextString, true: upstream.ExecuteHTMLString,
		} {
			want, err := execute(text, notificationData())
			require.NoError(t, err, text)
			got, err := testRenderer(t.Context(), &l).Render(text, html, notificationData())
			require.NoError(t, err, text)
			require.Equal(t, want, got, text)
		}
	}
}

func TestRenderStopsExpensiveTemplates(t *testing.T) {
	repeat := strings.Repeat
	const big = `{{$s := "aaaaaaaa"}}{{range 17}}{{$s = print $s $s}}{{end}}` // 1 MiB
	for name, c := range map[string]struct{ text, want string }{
		"loop":          {`{{range 10000000}}{{end}}`, "time limit"},
		"continue":      {`{{range 500}}` + deepContinue + `{{end}}`, "time limit"},
		"recursion":     {`{{define "a"}}{{template "a"}}{{end}}{{template "a"}}`, "depth limit"},
		"doubling":      {big + `{{range 6}}{{$s = print $s $s}}{{end}}`, "limit"},
		"output":        {`{{range 999}}` + repeat("a", 1e5) + `{{end}}`, "limit"},
		"shared lists":  {`{{$l := list 1}}{{range 24}}{{$l = list $l $l}}{{end}}`, "limit"},
		"deep lists":    {`{{$l := list}}{{range 100}}{{$l = list $l}}{{end}}`, "nesting"},
		"join":          {big + `{{$x := join $s (list` + repeat(" 1", 200) + `)}}`, "arguments of join"},
		"Join":          {big + `{{$x := .CommonLabels.Names.Join (print $s $s)}}`, "arguments of join"},
		"Format":        {`{{$s := "1"}}{{range 99}}{{$s = now.Format (print $s $s)}}{{end}}`, "limit"},
		"Remove":        {big + `{{$k := stringSlice $s}}{{range 999}}{{$x := $.CommonLabels.Remove $k}}{{end}}`, "time"},
		"zone name":     {`{{date "` + repeat("MST", 99) + `" (toDate "MST" (printf "GMT+%09999d" 0))}}`, "time zone"},
		"zone path":     {`{{tz "` + repeat("./", 99) + `UTC" now}}`, "time zone"},
		"comparison":    {big + `{{range 999}}{{if eq $s $s}}{{end}}{{end}}`, "time limit"},
		"sorting":       {big + `{{$m := dict $s 1}}{{range 999}}{{range $m}}{{break}}{{end}}{{end}}`, "time limit"},
		"width":         {`{{printf "` + repeat("%999999[1]d", 9) + `" 1}}`, "too large"},
		"empty strings": {`{{printf "%9999s" (stringSlice` + repeat(` ""`, 500) + `)}}`, "too large"},
		"open brackets": {`{{range 9}}{{$x := printf "` + repeat("%[a", 2000) + repeat("a", 2e5) + `"}}{{end}}`, "time"},
		"int64 width":   {`{{printf "` + repeat("%[1]*[1]d", 9) + `" (index .Alerts 0).StartsAt.Unix}}`, "too large"},
		"nested data":   {`{{printf "%9999s" (dict "a" .)}}`, "too large"},
		"pattern":       {`{{match "` + repeat("a{1000}", 140) + `" ""}}`, "too large"},
		"method":        {`{{now.AppendFormat nil "1"}}`, "not allowed"},
		"modification":  {`{{range .Alerts}}{{.StartsAt.UnmarshalText now.MarshalText}}{{end}}`, "can't evaluate"},
		"metering":      {`{{duramen_leave}}`, "not defined"},
		"variables":     {repeat(`{{$a := 1}}`, 1001), "uses of variables"},
		"nested loops":  {repeat(`{{range 1}}`, 41) + repeat(`{{end}}`, 41), "nesting"},
		"chain":         {`{{` + repeat(".A", 999) + `}}`, "nesting"},
		"HTML loops":    {repeat(`{{range 1}}`, 16) + repeat(`{{end}}`, 16), "limit"},
		"HTML script":   {`<script>` + repeat(`"</"`, 10_000) + `</script>`, "time limit"},
		"HTML comment":  {big + `<!--{{range 999}}{{$s}}{{end}}-->`, "time limit"},
		"HTML operands": {big + `{{html` + repeat(" $s", 200) + `}}`, "time limit"},
	} {
		t.Run(name, func(t *testing.T) {
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			_, err := testRenderer(t.Context(), &Library{}).Render(c.text, strings.HasPrefix(name, "HTML"),
				notificationData())
			runtime.ReadMemStats(&after)
			require.ErrorContains(t, err, c.want)
			require.NotContains(t, err.Error(), methodFunction)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(100<<20)) // The total includes garbage.
		})
	}
}

func TestListCannotContainItself(t *testing.T) {
	text, err := testRenderer(t.Context(), &Library{}).Render(
		`{{$l := list 1}}{{$x := append (slice $l 0 0) $l}}{{$l}}`, false, notificationData())
	require.NoError(t, err)
	require.Equal(t, "[1]", text)
}

func TestRenderStopsOnCancellationAndDeniedMemory(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err := testRenderer(ctx, &Library{}).Render(`{{1}}`, false, notificationData())
	require.ErrorIs(t, err, context.Canceled)

	denied := errors.New("denied")
	r := new(Library).NewRenderer(t.Context(), RenderOptions{Reserve: func(n int64) error {
		if n > 1<<20 {
			return denied
		}
		return nil
	}})
	_, err = r.Render(`{{range 99}}{{printf "%20000d" 1}}{{end}}`, false, notificationData())
	require.ErrorIs(t, err, denied)
}

func TestRenderProvidesTenantAndLinks(t *testing.T) {
	text, err := testRenderer(t.Context(), &Library{}).Render(`{{(index .Alerts 0).GeneratorURL |
		queryFromGeneratorURL | grafanaExploreURL "https://grafana" tenantID "now-1h" "now"}}`, false, notificationData())
	require.NoError(t, err)
	link, err := url.Parse(text)
	require.NoError(t, err)
	require.Equal(t, "/explore", link.Path)
	require.JSONEq(t, `{"a": {"datasource": "team-a", "range": {"from": "now-1h", "to": "now"}, "queries": [
		{"refId": "A", "expr": "a + b", "datasource": {"type": "prometheus", "uid": "team-a"}}]}}`,
		link.Query().Get("panes"))
}

func TestEveryNotificationFunctionAndMethodIsReviewed(t *testing.T) {
	for name := range amtemplate.DefaultFuncs {
		require.Contains(t, notificationFunctionNames(), name)
	}
	for _, v := range []any{
		&amtemplate.Data{}, &amtemplate.Alerts{}, &amtemplate.Alert{}, &amtemplate.KV{}, &amtemplate.Pairs{},
		&amtemplate.Pair{}, &amtemplate.Strings{},
	} {
		for method := range reflect.TypeOf(v).Methods() {
			require.NotContains(t, dataFields, method.Name)
			require.Contains(t, strings.Fields("Firing Resolved Names Values Remove SortedPairs String Join"),
				method.Name, "review the method in Renderer.checkMethod")
		}
	}
}

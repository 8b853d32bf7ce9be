package rulestore

import (
	"fmt"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

// numbered repeats format n times, with the numbers from 0 as its argument.
func numbered(format string, n int) string {
	var b strings.Builder
	for i := range n {
		fmt.Fprintf(&b, format, i)
	}
	return b.String()
}

func TestParsingCostIsBounded(t *testing.T) {
	// In a shape, the text between « and » is repeated.
	for name, shape := range map[string]string{
		"equal keys":       "{«a,»}",
		"equal block keys": "«?\n»",
		"collection keys":  "{«[],»}",
		"distinct keys":    "labels: {«k%d,»}",
		"pairs":            `[«"":,»]`,
		"null rules":       "rules: [«~,»]",
		"empty rules":      "name: «g»\nrules: [«{},»]",
		"unknown fields":   "rules: [«{a,b,c,d,e,f},»]",
		"aliased key":      "name: &a «g»\nrules: [«{*a : 1},»]",
		"aliased tag":      "name: &a !«t» g\nrules: [«*a,»]",
		"aliased binary":   "name: &a !!binary «YWFh»\nsource_tenants: [«*a,»]",
		"merges":           "labels: {<<: [&a {a: b}, &b {<<: [«*a,»]}, «*b,»]}",
		"tag prefix":       "%TAG ! «t»\n---\n[«!a ,»]",
		"flow nesting":     "«[»«]»",
		"comments":         "a:\n  b: c\n«#\n #\n»",
		"second document":  "name: g\n---\n{«a,»}",
		"invalid strings":  "name: «g»\nrules: [«{expr: !!binary /w==},»]",
		"plain labels":     "name: g\nrules: [«{alert: A, expr: a, labels: {a,b,c,d,e,f,g,h}},»]",
		"long alert name":  "name: g\nrules: [{alert: «AAAA», expr: a, labels: {" + numbered("k%d: '{{',", 200) + "}}]",
	} {
		t.Run(name, func(t *testing.T) {
			for n := 450; ; n *= 4 {
				parts := strings.Split(strings.ReplaceAll(shape, "»", "«"), "«")
				for i := 1; i < len(parts); i += 2 {
					if strings.Contains(parts[i], "%d") {
						parts[i] = numbered(parts[i], n)
					} else {
						parts[i] = strings.Repeat(parts[i], n)
					}
				}
				body := []byte(strings.Join(parts, ""))
				if len(body) > MaxGroupBytes {
					return
				}
				requireCheapParse(t, body)
			}
		})
	}
}

func requireCheapParse(t *testing.T, body []byte) {
	t.Helper()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	if _, err := parseGroup(body, expressions(), admitAll); err != nil {
		require.Contains(t, []errkind.Kind{errkind.Invalid, errkind.TooLarge}, errkind.Of(err))
		require.Less(t, len(err.Error()), 20_000)
	}
	runtime.ReadMemStats(&after)
	// The total includes garbage.
	require.Less(t, int(after.TotalAlloc-before.TotalAlloc), min(2<<20+1000*len(body), 100<<20), "%d bytes", len(body))
}

// These bodies allocate little in the parser. They cost CPU time, stack, or memory in the ruler.
func TestExpensiveGroupsAreRejected(t *testing.T) {
	repeat := strings.Repeat
	annotation := func(text string) string {
		return "name: g\nrules: [{alert: A, expr: a, annotations: {a: '" + text + "'}}]"
	}
	for want, body := range map[string]string{
		"256 keys":          "name: g\nlabels: {" + numbered("k%d,", 257) + "}",
		"32 levels":         "name: g\nrules: &a [*a]",
		"too many comments": repeat("- ", 5000) + "a\n" + repeat("#\n #\n", 5000),
		"UTF-8":             "\xff\xfea\x00",
		"limit of 65536":    annotation(repeat("{{if 1}}", 10_000)),
		"uses of variables": annotation(repeat("{{$a:=$}}", 1000)),
		"group labels": "name: g\nlabels: {a: " + repeat("x", 100_000) + "}\nrules:\n" +
			repeat("- {record: r, expr: a}\n", 100),
	} {
		t.Run(want, func(t *testing.T) {
			_, err := parseGroup([]byte(body), expressions(), admitAll)
			require.ErrorContains(t, err, want)
		})
	}
}

func TestLargeRealisticGroupsAreAccepted(t *testing.T) {
	for _, body := range []string{
		"name: g\nlabels: &l {team: platform, severity: page}\nrules:\n" + numbered(`# Owned by the platform team.
- alert: Errors%d
  expr: sum by (a, b) (rate(c:d:e{f="g",h="i"}[5m])) > 1
  labels: {<<: *l, tier: db}
  annotations:
    summary: '{{ $labels.a }} has {{ $value }}'
`, 5000),
		`{"name": "g", "rules": [` + numbered(`{"alert": "A%d", "expr": "up{a='b',c='d'} == 0", "for": "5m", `+
			`"labels": {"a": "b", "c": "d"}, "annotations": {"a": "{{ $value }}", "b": "{{ $value }}"}},`, 5000) + "]}",
	} {
		g, err := parseGroup([]byte(body), expressions(), admitAll)
		require.NoError(t, err)
		require.Len(t, g.Rules, 5000)
	}
}

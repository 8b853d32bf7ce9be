package dashboard

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
)

// The variables that need a server are tested in test/e2e/compare.
const staticVariables = `
	{"name": "m", "type": "custom", "query": "A : a.1, b\\,2", "includeAll": true},
	{"name": "matchers", "type": "textbox", "query": "x", "current": {"value": "a=\"b\""}},
	{"name": "c", "type": "constant", "query": "$i"},
	{"name": "i", "type": "interval", "query": "1m,5m", "current": {"value": "5m"}},
	{"name": "auto", "type": "interval", "query": "1m", "current": {"value": "$__auto_interval_auto"}},
	{"name": "j", "type": "custom", "valuesFormat": "json", "query": "[{\"text\": \"A\", \"value\": \"a\"}]"},
	{"name": "s", "type": "switch", "current": "1"},
	{"name": "sql", "type": "query", "datasource": {"type": "mysql"}, "current": {"value": 7}},
	{"name": "loop", "type": "constant", "query": "$loop"}`

var testOptions = Options{Parser: parser.NewParser(parser.Options{}), End: 3_600_000, Step: time.Minute}

func withPanel(variables, expr string) []byte {
	return fmt.Appendf(nil, `{"templating": {"list": [%s]}, "panels": [{"targets": [{"expr": %q}]}]}`, variables, expr)
}

func expand(t *testing.T, variables, expr string) string {
	d, err := Parse(withPanel(variables, expr))
	require.NoError(t, err)
	queries, err := d.Queries(t.Context(), testOptions)
	require.NoError(t, err)
	require.Len(t, queries, 1)
	if queries[0].Err != nil {
		return queries[0].Err.Error()
	}
	return queries[0].Expr
}

func TestInterpolation(t *testing.T) {
	for _, c := range [][2]string{
		{`{a=~"$m"}`, `{a=~"(a\\.1|b,2)"}`},
		{`{a="${m:raw}"}`, `{a="a.1"}`},
		{`${m:regex} [[m:pipe]] ${m:csv} ${m:text}`, `(a\.1|b,2) a.1|b,2 a.1,b,2 A + b,2`},
		{`${m:json} ${m:doublequote} ${m:join:;}`, `["a.1","b,2"] "a.1","b,2" a.1;b,2`},
		{`{$matchers, b="$matchers"}`, `{a="b", b="a=\"b\""}`},
		{`x[[[c]]] $auto $s $sql`, `x[5m] 120s 1 7`},
		{`$__interval $__interval_ms $__rate_interval ${__range_s}s ${__to:date:seconds}`, `1m 60000 4m 3600s 3600`},
		{`"$1 ${2} $g", "(?P<g>.)$" # $note`, `"$1 ${2} $g", "(?P<g>.)$" # $note`},
		{`$j ${j:text}`, `a A`},
		{`$other`, `variable $other is not defined; set it with -var`},
		{`$loop`, `variable $loop: circular definition`},
		{`${m:lucene}`, `the variable format "lucene" is not supported`},
	} {
		require.Equal(t, c[1], expand(t, staticVariables, c[0]))
	}
}

func TestExpansionIsBounded(t *testing.T) {
	variables := []string{`{"name": "v0", "type": "constant", "query": "x"}`}
	for i := range 60 {
		variables = append(variables, fmt.Sprintf(`{"name": "v%d", "type": "constant", "query": "$v%d$v%[2]d"}`, i+1, i))
	}
	require.Contains(t, expand(t, strings.Join(variables, ","), "$v60"), "exceeds 1 MiB")

	d, err := Parse([]byte(`{"rows": [{"repeat": "a", "panels": [{"repeat": "b", "targets": [{"expr": "up"}]}]}]}`))
	require.NoError(t, err)
	opts := testOptions
	opts.Values = map[string][]string{"a": make([]string, 1000), "b": make([]string, 1000)}
	_, err = d.Queries(t.Context(), opts)
	require.ErrorContains(t, err, "exceeds 20000 queries")
}

func TestSchemaV2ScopesVariables(t *testing.T) {
	const (
		element  = `{"spec": {"data": {"spec": {"queries": [{"spec": {"query": {"spec": {"expr": "$v"}}}}]}}}}`
		constant = `{"kind": "ConstantVariable", "spec": {"name": "v", "query": "%s"}}`
	)
	d, err := Parse(fmt.Appendf(nil, `{"elements": {"a": %s, "b": %[1]s}, "variables": [`+constant+`,
{"kind": "AdhocVariable", "group": "loki", "spec": {"filters": [{"key": "k", "operator": "=", "value": "x"}]}}],
"layout": {"spec": {"rows": [{"spec": {"variables": [`+constant+`],
"layout": {"spec": {"items": [{"spec": {"element": {"name": "b"}}}]}}}}]}}}`, element, "outer", "inner"))
	require.NoError(t, err)
	queries, err := d.Queries(t.Context(), testOptions)
	require.NoError(t, err)
	require.Equal(t, []Query{{Name: "untitled panel", Expr: "outer"}, {Name: "untitled panel", Expr: "inner"}}, queries)
}

func TestParseRejectsTooManyValues(t *testing.T) {
	_, err := Parse([]byte(`{"panels": [` + strings.Repeat("{},", 1_000_001) + `{}]}`))
	require.ErrorContains(t, err, "JSON values")
}

func FuzzParse(f *testing.F) {
	f.Add(withPanel(staticVariables, `x{a=~"${m:pipe}"}[$c]`))
	f.Add([]byte(`{"spec": {"elements": {"a": null}, "variables": [null], "annotations": [null], "layout": null}}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		if d, err := Parse(data); err == nil {
			d.variables = slices.DeleteFunc(d.variables, func(v variable) bool { return v.Type == "query" })
			d.Queries(t.Context(), testOptions)
		}
	})
}

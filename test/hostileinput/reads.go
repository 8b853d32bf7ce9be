package hostileinput

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

const formType = "application/x-www-form-urlencoded"

func regexps() []shape {
	return []shape{
		widen("regex-alternatives", maxHeader, "", "a§|", "a"),
		repeat("regex-folding", 1<<16, "(?i)", `[B-\x{1E942}]`, "").malformed(),
		repeat("regex-classes", 1<<16, "", `\pL`, ""),
		grow("regex-match", 4096, func(n int) string {
			return strings.Repeat("(?:.*.?){1000}", n/1000) + fmt.Sprintf("(?:.*.?){%d}[#%%]", n%1000)
		}),
		repeat("regex-wildcards", 1<<16, "", ".*a", ".*#"),
		repeat("regex-product", 1<<16, "", "(a|bc)", ""),
		widen("regex-captures", 1<<18, "", "(.§#)|", "a+"),
		nest("regex-nesting", 1<<16, "(", "a", ")*"),
	}
}

func selectors() []shape {
	shapes := []shape{
		widen("matchers", maxHeader, `{__name__=~".+",__name__!="b"`, `,v!="§"`, "}"),
		widen("regex-matchers", maxHeader, `{__name__="long"`, `,v!~".*#§.*"`, `,v=~".*99"}`),
	}
	for _, s := range regexps() {
		shapes = append(shapes, s.within("long{v=~`", "`}"))
	}
	return shapes
}

// syntax returns expressions that are expensive to parse or to print.
func syntax() []shape {
	return append(selectors(),
		nest("parentheses", maxHeader, "(", "h", ")"),
		nest("calls", maxHeader, "abs(", "e", ")"),
		repeat("operators", maxHeader, "e", "+e", ""),
		widen("grouping", maxHeader, "sum by(", "a§,", ")(m)"),
		repeat("nested-name", maxForm, strings.Repeat("(", 299), "x", strings.Repeat(")", 299)),
		repeat("string", maxForm/3, `e{a="`, "<", `"}`),
		repeat("errors", maxHeader, "abs(", "x(),", "1)").malformed(),
	)
}

// evaluations returns expressions that are expensive to evaluate over StoredData.
func evaluations() []shape {
	seconds := func(name, format string) shape {
		return grow(name, 1<<27, func(n int) string { return fmt.Sprintf(format, n) })
	}
	return []shape{
		seconds("subquery", "count_over_time(vector(1)[%ds:1s])"),
		seconds("subquery-series", "quantile_over_time(0.5, (last_over_time(m[1h] @ end()))[%ds:1m])"),
		seconds("count-values", `count_over_time(count_values("a", vector(time()))[%ds:1s])`),
		nest("nested-subqueries", 1<<10, "max_over_time(", "vector(1)", "[1h:1s])"),
		seconds("windows-avg", "sum_over_time(avg_over_time(vector(time())[1h:1s])[%ds:1s])"),
		seconds("windows-stddev", "sum_over_time(stddev_over_time(vector(time())[1h:1s])[%ds:1s])"),
		seconds("windows-deriv", "sum_over_time(deriv(vector(time())[1h:1s])[%ds:1s])"),
		seconds("windows-quantile", "sum_over_time(quantile_over_time(0.5, sin(vector(time()))[10m:1s])[%ds:1s])"),
		seconds("windows-arrays", "sum_over_time(quantile_over_time(0.5, sin(vector(1) * time())[36h:1s])[%ds:1s])"),
		seconds("windows-histograms",
			"count_over_time(count(sum_over_time(last_over_time(b{v='0'}[1d] @ end())[1m:1s]))[%ds:1s] @ end())"),
		seconds("histogram-row", "count_over_time(timestamp(last_over_time(b{v='0'}[1d]))[%dms:1ms] @ end())"),
		seconds("windows-selector", "count_over_time(stddev_over_time(dense[1y])[%ds:1s] offset -1y)"),
		grow("histogram-join", 200, func(n int) string {
			return fmt.Sprintf("count(sum(b{v=~'%s'} @ start()) * on() group_right() m @ start())", numbered("§|", n))
		}),
		repeat("label-absent", maxForm, `m * on() group_left(a) absent(x{a="`, "a", `"})`),
		repeat("label-hidden", 1<<16, `label_join(label_replace(long,"v","","v","x"),"a",""`, `,"v"`, ")"),
		repeat("label-histogram", 1<<16,
			`label_join(count_values without()("v",b{v=~"."} @ start()),"a",""`, `,"v"`, ")"),
		repeat("label-variants", maxHeader, `label_replace(last_over_time(count_values without()("a",`+
			`m @ end() * time())[50s:1s]),"b","`, "a", `","","")`),
		seconds("warnings", "count_over_time(histogram_quantile(time(), vector(1))[%ds:1s])"),
		seconds("windows-warnings", "count_over_time(quantile_over_time(time(), vector(1)[2s:1s])[%ds:1s])"),
		repeat("unions", 1<<14, "long", " or long", ""),
		repeat("label-join", 1<<16, `label_join(long,"a",""`, `,"v"`, ")"),
		repeat("label-replace", 1<<16, `label_replace(long,"a","`, "$1", `","v","(.*)")`),
		nest("label-doubling", 1<<11, "label_join(", "m", `,"v","","v","v")`),
		repeat("label-constant", maxHeader, `label_replace(m,"a","`, "<", `","","")`),
	}
}

func parameter(name string, shapes ...shape) []Input {
	return place(strings.TrimSuffix(name, "[]"), func(r *Request, text string) { r.Query.Set(name, text) }, shapes...)
}

// repeated returns an input with n values of a parameter. It numbers the values.
func repeated(name, value string) Input {
	return Input{Name: strings.TrimSuffix(name, "[]") + "-repeated", Max: 9000, apply: func(r *Request, n int) {
		r.Query[name] = strings.Fields(numbered(value+" ", n))
	}}
}

// parameters returns inputs with long, large and repeated values of each of the space-separated names.
func parameters(names string) (inputs []Input) {
	for name := range strings.FieldsSeq(names) {
		many := repeated(name, "a§")
		many.Invalid = true
		inputs = append(inputs, many)
		inputs = append(inputs, parameter(name,
			repeat("long", maxHeader/2, "", "a", "").malformed(),
			grow("large", 64, func(n int) string { return strconv.Itoa(1 << (n / 2)) }).malformed())...)
	}
	return inputs
}

func matchInputs() []Input {
	return append(parameter("match[]", selectors()...), repeated("match[]", `long{v!="§"}`))
}

func remoteReadInputs() []Input {
	matcher := func(matchType int, name, value string) string {
		return message(3, integer(1, matchType), message(2, name), message(3, value))
	}
	query := integer(2, nowMillis()+3_600_000) + matcher(0, "__name__", "long")
	shapes := []shape{
		repeat("queries", maxHeader, "", message(1, query), ""),
		repeat("streamed-queries", maxHeader, "", message(1, query), integer(2, 1)),
		repeat("empty-queries", maxBody, "", message(1), "").malformed(),
		repeat("matchers", maxBody, query, matcher(1, "v", "a"), "").in(1),
		repeat("hints", maxBody, "", message(5), "").in(4).within(query, "").in(1),
	}
	for _, s := range regexps() {
		shapes = append(shapes, s.in(3).within(integer(1, 2)+message(2, "v"), "").in(3).within(query, "").in(1))
	}
	put := func(r *Request, text string) { r.setBody(protobufType, "snappy", text) }
	return slices.Concat(place("read", put, shapes...), bombs(protobufType))
}

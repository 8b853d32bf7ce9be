package hostileinput

import (
	"fmt"
	"slices"
	"strings"
)

const maxGroup = 1<<20 - 1<<10

func ruleInputs() []Input {
	const (
		yamlType = "application/yaml"
		// The long interval separates the cost of storing a group from the cost of evaluating it.
		idle   = "name: g\ninterval: 300d\nrules:\n"
		active = "name: g\ninterval: 2s\nquery_offset: 0s\nrules:\n"
		alert  = "- alert: A\n  expr: e\n"
	)
	stored := bodies("yaml", yamlType, "",
		widen("rules", maxGroup, idle, "- {record: r§, expr: e}\n", ""),
		repeat("equal-keys", maxGroup, "{", "a,", "}").malformed(),
		widen("unknown-keys", maxGroup, "{", "a§,", "}").malformed(),
		nest("nesting", maxGroup, "[", "", "]").malformed(),
		widen("labels", maxGroup, idle+alert+"  labels: {", "a§: b,", "}"),
		repeat("aliases", maxGroup, idle+"- &r {alert: A, expr: e"+strings.Repeat("+e", 500)+"}\n", "- *r\n", ""),
		grow("nested-aliases", 64, func(n int) string {
			return idle + "- &a0 {alert: A, expr: e}\n" +
				join(n, func(i int) string { return fmt.Sprintf("- &a%d {<<: [*a%d, *a%[2]d]}\n", i+1, i) })
		}).malformed(),
		widen("regex-rules", maxGroup, idle, "- {record: r, expr: 'e{a=~\"§(a.){100}[^/]\"}'}\n", ""),
		repeat("template-actions", maxGroup, idle+alert+"  annotations: {a: '", "{{1}}", "'}"),
		widen("template-variables", maxGroup, idle+alert+"  annotations: {a: '", "{{$a§:=1}}{{$a§}}", "'}"),
		nest("template-nesting", maxGroup, "{{if 1}}", "", "{{end}}").within(idle+alert+"  annotations: {a: '", "'}"),
	)
	for _, s := range syntax() {
		stored = append(stored, bodies("expr", yamlType, "", s.within(idle+"- record: r\n  expr: '", "'"))...)
	}

	template := func(expr string, s shape) shape {
		return s.within(active+"- alert: A\n  expr: "+expr+"\n  annotations: {a: '", "'}")
	}
	rules := func(name, rule string) shape {
		return grow(name, 64, func(n int) string { return active + numbered("- "+rule+"\n", n) })
	}
	evaluated := bodies("evaluated", yamlType, "",
		rules("annotations", `{alert: A§, expr: m, annotations: {a: '{{printf "%60000s" ""}}'}}`),
		repeat("name-as-format", 1024, active+"- {alert: '", "%9999999[1]v", "', expr: h, labels: {a: '{{.X}}'}}"),
		widen("group-labels", 1024, "labels: {", "a§: b,",
			"z: '{{range 9999999999}}a{{end}}'}\n"+active+"- {alert: A, expr: h}"),
		rules("alerts", "{alert: A§, expr: long}"),
		rules("records", "{record: r§, expr: long}"),
		template("h", repeat("method", 64, "", "{{len $value.TestExpression}}", "")).malformed(),
		template("m", nest("loops", 256, `{{range query "m"}}`, "", "{{end}}")),
		template("m", repeat("doubling", 1024, `{{$a := "a"}}`, "{{$a = print $a $a}}", "")),
	)
	for i := range evaluated {
		evaluated[i].Evaluated = true
	}
	return slices.Concat(stored, evaluated)
}

// previewInputs returns backtests with an expensive rule, or with many evaluations.
func previewInputs() []Input {
	const (
		maxRule = 16 << 10 // The encoding of a form can triple the size.
		alert   = "alert: A\nexpr: m\n"
	)
	label := func(s shape) shape { return s.within(alert+"labels: {a: '", "'}") }
	shapes := []shape{
		repeat("equal-keys", maxRule, "{", "a,", "}").malformed(),
		nest("nesting", maxRule, "[", "", "]").malformed(),
		widen("labels", maxRule, alert+"labels: {", `a§: '{{printf "%6000s" ""}}',`, "}"),
		label(repeat("doubling", 1024, `{{$a := "a"}}`, "{{$a = print $a $a}}", "")),
		label(nest("template-nesting", maxRule, "{{if 1}}", "", "{{end}}")),
	}
	for _, s := range syntax() {
		shapes = append(shapes, s.within("alert: A\nexpr: '", "'"))
	}

	steps := func(name, rule string) Input {
		return Input{Name: "steps-" + name, Max: 30 * 86400, apply: func(r *Request, n int) {
			r.Query.Set("rule", "{alert: A, "+rule+"}")
			r.Query.Set("interval", fmt.Sprint(30*86400/n))
		}}
	}
	return append(parameter("rule", shapes...),
		steps("flapping", "expr: 'sin(vector(time())) > 0'"),
		steps("instant", "expr: e @ end()"),
		steps("new-alerts", "expr: time(), labels: {a: '{{$value}}'}"),
		steps("template-queries", `expr: time(), labels: {a: '{{query "e"}}'}`),
	)
}

package eval

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// exprGenerator generates random PromQL expressions over the test data.
type exprGenerator struct {
	r      *rand.Rand
	native bool // prefer native histogram metrics
}

func (a exprGenerator) pick(choices ...string) string { return choices[a.r.IntN(len(choices))] }

func (a exprGenerator) selector() string {
	if a.native && a.r.IntN(10) > 0 {
		return a.pick(nativeMetrics...) + a.pick("", "", "", `{ns="1"}`, `{pod!="1"}`)
	}
	switch a.r.IntN(40) {
	case 0:
		return a.pick("native", "mixed", "nothing", `{__name__=~"requests.*|memory.*"}`)
	case 4:
		return `{__name__=~"pod_info|typed"}`
	case 1, 2, 3:
		return `{__name__=~".*_total"}`
	}
	return a.pick("requests_total", "requests_total", "seconds_total", "memory_bytes", "celsius", "odd", "typed",
		"pod_info", "pod_owner") +
		a.pick("", "", "", `{ns="1"}`, `{code=~"2..|5.."}`, `{pod!="1"}`, `{zone=""}`)
}

// timeModifier returns a random offset or @ modifier for a selector or subquery. It is often empty.
func (a exprGenerator) timeModifier() string {
	return a.pick("", "", "", "", "", "", " offset 7m", " offset -3m", " @ end()", " @ start()", " @ 1700003600",
		" offset 1m @ 1700007200")
}

func (a exprGenerator) leaf() string {
	if a.r.IntN(3) == 0 {
		return a.selector() + a.timeModifier()
	}
	return a.rangeFunction(a.selector() + a.pick("[1m]", "[2m]", "[5m]", "[5m]", "[7m13s]", "[1h]", "[15s]",
		"[30s]") + a.timeModifier())
}

// rangeFunction applies a random function to a range selector or subquery.
func (a exprGenerator) rangeFunction(samples string) string {
	switch f := a.pick("rate", "rate", "rate", "rate", "increase", "delta", "irate", "idelta", "sum_over_time",
		"avg_over_time", "min_over_time", "max_over_time", "count_over_time", "last_over_time", "first_over_time",
		"present_over_time", "stddev_over_time", "stdvar_over_time", "changes", "resets", "deriv", "quantile_over_time",
		"predict_linear", "absent_over_time", "mad_over_time", "double_exponential_smoothing",
		"ts_of_max_over_time"); f {
	case "quantile_over_time":
		return fmt.Sprintf("%s(%s, %s)", f, a.pick("0.5", "0.99", "1.5", "0"), samples)
	case "predict_linear":
		return fmt.Sprintf("%s(%s, %s)", f, samples, a.pick("60", "-3600"))
	case "double_exponential_smoothing":
		return fmt.Sprintf("%s(%s, 0.5, 0.1)", f, samples)
	default:
		return f + "(" + samples + ")"
	}
}

func (a exprGenerator) aggregation(operand string) string {
	by := a.pick("", "", " by (ns)", " by (ns, code)", " by (__name__)", " without (pod)",
		" without (pod, ns)", " by (missing)")
	switch op := a.pick("sum", "sum", "sum", "avg", "avg", "min", "max", "count", "group", "stddev", "stdvar", "topk",
		"bottomk", "quantile", "count_values"); op {
	case "topk", "bottomk":
		return fmt.Sprintf("%s%s(%d, %s)", op, by, 1+a.r.IntN(4), operand)
	case "quantile":
		return fmt.Sprintf("%s%s(%s, %s)", op, by, a.pick("0.5", "0.9", "2"), operand)
	case "count_values":
		return fmt.Sprintf(`%s%s("v", %s)`, op, by, operand)
	default:
		return fmt.Sprintf("%s%s(%s)", op, by, operand)
	}
}

// elementwise wraps operand in a random operation that transforms each value.
func (a exprGenerator) elementwise(operand string) string {
	number := a.pick("2", "10", "0", "-0.1", "3", "1e300", "NaN", "Inf", "(1024 * 1024)", "-(7 % 4)",
		"time()", "(2 > bool 1)", "(time() / 60)", "(1 - time())")
	operator := a.pick("+", "-", "*", "*", "/", "/", "%", "^", "atan2", ">", ">", "<", "==", "!=", ">=", "<=", "> bool",
		"< bool", "== bool", "!= bool", ">= bool", "<= bool")
	switch a.r.IntN(6) {
	case 0:
		return fmt.Sprintf("(%s %s %s)", number, operator, operand)
	case 1:
		return "-(" + operand + ")"
	case 2:
		return a.pick("abs", "ceil", "floor", "exp", "ln", "log2", "log10", "sqrt", "sgn", "round", "sin", "tanh",
			"deg", "hour", "year") + "(" + operand + ")"
	case 3:
		return fmt.Sprintf(a.pick("clamp(%s, %s, 1e9)", "clamp_min(%s, %s)", "clamp_max(%s, %s)", "round(%s, %s)"),
			operand, number)
	default:
		return fmt.Sprintf("(%s %s %s)", operand, operator, number)
	}
}

// join returns a binary operator between two vectors. rhs is meant to be the "one" side.
func (a exprGenerator) join(lhs, rhs string) string {
	matching := a.pick("", "on (ns)", "on (ns)", "on (ns, pod)", "on (pod, __name__)", "on ()", "ignoring (code)",
		"ignoring (pod, code)", "ignoring (uid)")
	if a.r.IntN(3) == 0 {
		return fmt.Sprintf("(%s %s %s %s)", lhs, a.pick("and", "or", "unless"), matching, rhs)
	}
	side := a.pick("", "", "group_left ()", "group_left ()", "group_left (code)", "group_left (__name__)",
		"group_right ()", "group_right (zone)")
	if matching == "" {
		side = ""
	}
	if strings.Contains(side, "right") {
		lhs, rhs = rhs, lhs
	}
	operator := a.pick("*", "/", "-", "+", "%", "^", "atan2", ">", "<=", "== bool", "!=")
	return fmt.Sprintf("(%s %s %s %s %s)", lhs, operator, matching, side, rhs)
}

// vector returns a random instant vector expression with at most the given nesting depth.
func (a exprGenerator) vector(levels int) string {
	if levels == 0 {
		return a.leaf()
	}
	below := a.vector(levels - 1)
	switch a.r.IntN(22) {
	case 14, 15, 16:
		return a.join(below, a.pick(below, a.aggregation(below), a.vector(levels-1), "vector(1)",
			"max by (ns, pod) ("+a.selector()+")", "sum by (ns) ("+a.selector()+")",
			"topk by (ns) (1, max by (ns, code) ("+a.selector()+"))"))
	case 17:
		return fmt.Sprintf("(%s %s on (pod) %s pod_owner)", below, a.pick("*", "-", "<", "> bool"),
			a.pick("group_left ()", "group_left (owner)", "group_left (uid)", "group_left (code)"))
	case 18:
		return fmt.Sprintf(`label_replace(%s, %q, %q, %q, %q)`, below, a.pick("pod", "new", "uid", "__name__"),
			a.pick("$1", "x", ""), a.pick("pod", "code", "__name__"), a.pick("(.*)", "(.).*", "[12]", "[12]", "("))
	case 19: // buckets that are not monotonic, and sometimes have equal bounds
		buckets := fmt.Sprintf(`label_replace(label_replace(%s, "le", "$1", "pod", "(.*)"), "le", %q, "le", "0")`,
			below, a.pick("+Inf", "+Inf", "+Inf", "1.0", "NaN"))
		buckets = `label_replace(` + buckets + `, "le", "2.0", "le", "` + a.pick("3", "none") + `")`
		return fmt.Sprintf("histogram_quantile(%s, %s (le%s) (%s))", a.pick("0.5", "0.99", "0", "1", "2"),
			a.pick("sum by", "max by"), a.pick("", ", ns", ", __name__"), buckets)
	case 20:
		scalar := "scalar(" + a.pick(a.aggregation(a.leaf()), a.leaf()) + ")"
		operator := a.pick(" / ", " - ", " > ", " < bool ")
		return "(" + a.pick(below+operator+scalar, scalar+operator+below) + ")"
	case 21:
		return a.pick("sort_desc("+below+")", "("+below+" or vector(0))", "("+below+" or on () vector(time()))",
			"topk(time() % 3, "+below+")", "limitk(2, "+a.leaf()+")", `label_join(`+below+`, "new", "-", "ns", "pod")`)
	case 0, 1:
		return a.leaf()
	case 12: // the same subexpression on both sides
		return fmt.Sprintf("(%s %s %s)", below, a.pick("and", "/", "- ignoring()", "or", "== bool"),
			a.pick(below, a.elementwise(below), a.aggregation(below)))
	case 2: // two leaves, where one may select a subset of the other's series
		f, op := a.pick("rate", "increase", "avg_over_time", "max_over_time"), a.pick("sum", "avg", "count",
			"max")+a.pick("", " by (ns)", " without (pod)")
		metric := a.pick("requests_total", "memory_bytes", "odd")
		if a.native {
			metric = a.pick(nativeMetrics...)
		}
		return fmt.Sprintf("(%s(%s(%s%s[5m])) %s %s(%s(%s%s[5m])))", op, f, metric, a.pick(`{ns="1"}`, `{code=~"5.."}`,
			`{zone=""}`), a.pick("/", "-", "or"), op, f, metric, a.pick("", "", `{code!="200"}`))
	case 3:
		return "(" + below + a.pick(" + ", " - ", " * ", " / ", " > ", " and ", " or ",
			" unless ") + a.vector(levels-1) + ")"
	case 4:
		return a.elementwise(below)
	case 5:
		return a.pick("timestamp", "absent", "sort", "+") + "(" + below + ")"
	case 6:
		return a.rangeFunction("(" + below + ")" + a.pick("[10m:1m]", "[30m:]", "[7m:50s]", "[20s:45s]", "[1m:1m]") +
			a.timeModifier())
	case 7:
		calls := []string{
			"histogram_quantile(0.9, ", "histogram_count(", "histogram_sum(", "histogram_avg(", "histogram_stddev(",
			"histogram_fraction(0, 0.5, ",
		}
		if a.r.IntN(3) == 0 { // one of the two functions may not need the buckets
			return "(" + a.pick(calls...) + below + ") + " + a.pick(calls...) + below + "))"
		}
		return a.pick(calls...) + below + ")"
	case 8:
		return "vector(scalar(" + below + "))"
	default:
		return a.aggregation(strings.TrimSuffix(below, " "))
	}
}

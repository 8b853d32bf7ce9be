package compare

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestPrometheus(t *testing.T) {
	log := filepath.Join(t.TempDir(), "query.log")
	s := load(t, processtest.Prometheus(t, t.TempDir(), "global: {query_log_file: "+log+"}",
		"--web.enable-remote-write-receiver"), true)

	t.Run("QueryLog", func(t *testing.T) {
		s.requireVerdicts(t, 0, map[string]string{"up": "equal"})
		o := s.run(t, log)
		require.Equal(t, 0, o.code, o.stderr)
		require.Equal(t, []string{"instant vector(1)", "up"}, describe(o))
	})
	for name, test := range map[string]func(*testing.T, systems){
		"EqualData": testEqualData, "DataLoss": testDataLoss, "Ties": testTies, "Rounding": testRounding,
		"ClosedRanges": testClosedRanges, "OneSidedErrors": testOneSidedErrors, "Varying": testVarying,
		"Reports": testReports, "Inputs": testInputs, "Variables": testVariables,
		"Errors": testErrors, "Interrupt": testInterrupt, "Credentials": testCredentials,
		"IgnoreLabel": testIgnoreLabel, "FilteredLoss": testFilteredLoss, "MostlySkipped": testMostlySkipped,
		"Warnings": testWarnings, "Order": testOrder, "ErrorText": testErrorText, "TLS": testTLS,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, s)
		})
	}
}

func testEqualData(t *testing.T, s systems) {
	o := s.requireVerdicts(t, 0, map[string]string{
		"sum(rate(requests_total[5m]))": "equal", "special": "equal", "latency": "equal", "time()": "equal",
		"histogram_quantile(2, latency)": "equal", // has a PromQL warning
		"up == 0":                        "empty", "sum(": "skipped", "up + on () up": "skipped",
	})
	require.Equal(t, "match", o.Result)
	require.Equal(t, "prometheus", o.Old.Type)
}

func testDataLoss(t *testing.T, s systems) {
	want := map[string]string{"precise": "equal"}
	for _, expr := range []string{
		"up", "sum(rate(requests_total[5m]))", "gap", "gap offset 12m", "latency", "rate(large_total[2m])",
		"sum_over_time(gap[3m:1m] offset 12m)", "sum_over_time(gap[10m * 2] @ end())", "topk(1, up)",
		`up{job="db"} + on () up{pod=~"a.1|b.2"}`, // Only the old system has a duplicate match.
	} {
		want[expr] = "different data"
	}
	s.requireVerdicts(t, 3, want, "-tenant=lossy")

	// Raw samples that exceed a limit are read in smaller parts.
	s.rewriting(t, "up[300s]", "invalid(").
		requireVerdicts(t, 3, map[string]string{"up": "different data"}, "-tenant=lossy")
	s.rewriting(t, "up[", "invalid(").
		requireVerdicts(t, 3, map[string]string{"up": "different unknown"}, "-tenant=lossy")
}

func testIgnoreLabel(t *testing.T, s systems) {
	const ignore = "-ignore-label=site"
	s.new = proxy(t, s.new, func(_ *http.Request, forward func() (int, string)) (int, string) {
		code, body := forward()
		return code, strings.ReplaceAll(body, `"job":`, `"site":"eu","job":`)
	})
	require.Contains(t, s.run(t, "-format=table", ruleFile(t, "up")).stdout, "use "+ignore+".")
	s.rewriting(t, "[5m]", "[5m2ms]", "[1m:", "[1m2ms:").requireVerdicts(t, 0,
		map[string]string{"up": "equal", "count_over_time(gap[5m])": "expected prometheus-2"}, ignore)
	require.Equal(t, 2, s.run(t, ignore+",pod", "testdata").code)

	// All pods have the same values, so merged series would be equal.
	s.requireVerdicts(t, 3, map[string]string{"up": "different data", "gap": "different data", "precise": "equal"},
		ignore, "-ignore-label=pod", "-tenant=lossy")
}

func testTies(t *testing.T, s systems) {
	s.rewriting(t, "(1, up)", `(1, up{pod!="a.1"})`, "topk(1, req", "bottomk(1, req", "topk(3,", "topk(2,").
		requireVerdicts(t, 3, map[string]string{
			"topk(1, up)": "expected ties", "bottomk by (job) (1, up)": "expected ties",
			"sum(requests_total * topk(1, up))": "expected ties", "max_over_time(topk(1, up)[2m:])": "expected ties",
			"topk(1, requests_total)": "different evaluation", "topk(3, up)": "different evaluation",
		})
}

func testRounding(t *testing.T, s systems) {
	s = s.rewriting(t, "sum(precise)", "(sum(precise) * (1 + 1e-15))", "avg(precise)", "(avg(precise) * 1.000001)")
	s.requireVerdicts(t, 3, map[string]string{
		"sum(precise)": "equal", "100 * (sum(precise) - max(precise))": "expected rounding",
		"sum(precise) > max(precise)": "expected rounding", "avg(precise) - sum(precise)": "different evaluation",
	})
	s.requireVerdicts(t, 3, map[string]string{"sum(precise)": "different evaluation"}, "-tolerance=0")
	s.requireVerdicts(t, 0, map[string]string{"avg(precise)": "equal"}, "-tolerance=1e-5")

	// A large value in one group does not excuse an error in another group.
	const groups = `sum by (job) (large_total or up)`
	s.rewriting(t, groups, groups+" + 1").requireVerdicts(t, 3, map[string]string{groups: "different evaluation"})
}

func testClosedRanges(t *testing.T, s systems) {
	const rate, count = "1 - sum(rate(requests_total[5m]))", "count_over_time(gap[5m])"
	closed := s.rewriting(t, "[5m]", "[5m2ms]", "[1m:", "[1m2ms:", "s]", "s2ms]")
	closed.requireVerdicts(t, 0, map[string]string{rate: "expected prometheus-2", count: "expected prometheus-2"})
	closed.requireVerdicts(t, 3, map[string]string{rate: "different data", count: "different data"}, "-tenant=lossy")
	o := s.rewriting(t, "[5m]", "[5m2ms]").requireVerdicts(t, 3, map[string]string{rate: "different evaluation"})
	require.Contains(t, o.Queries[0].Message, "The evaluation differs in rate(requests_total[5m]).")
}

func testOneSidedErrors(t *testing.T, s systems) {
	s.rewriting(t, "old_function", "abs", "ceil", "new_function").requireVerdicts(t, 3, map[string]string{
		"old_function(up)": "different rejected", "old_function(none)": "different rejected", "ceil(up)": "skipped",
	})
}

func testVarying(t *testing.T, s systems) {
	var n atomic.Int64
	vary := func(r *http.Request, forward func() (int, string)) (int, string) {
		if q := r.Form.Get("query"); strings.HasPrefix(q, "sum(") && n.Add(1)%2 == 1 {
			r.Form.Set("query", q+" * 2")
		}
		return forward()
	}
	old := "-old.url=" + proxy(t, s.old, vary)
	s.requireVerdicts(t, 0, map[string]string{"sum(up)": "skipped", "precise": "equal"}, old)
	s.requireVerdicts(t, 1, map[string]string{"sum(up)": "skipped", "none": "empty"}, old)
	s.requireVerdicts(t, 3, map[string]string{"sum(up)": "different data"}, old, "-tenant=lossy")
	s.requireVerdicts(t, 3, map[string]string{"sum(up)": "different evaluation"}, "-url="+proxy(t, s.new, vary))
	s.requireVerdicts(t, 3, map[string]string{"sum(large_total)": "different data"}, old, "-tenant=lossy")

	// A system that alternates between replicas also has varying samples.
	s.old = proxy(t, s.old, func(_ *http.Request, forward func() (int, string)) (int, string) {
		code, body := forward()
		return code, strings.ReplaceAll(body, `"1"]`, fmt.Sprintf(`"%d"]`, n.Add(1)))
	})
	s.requireVerdicts(t, 0, map[string]string{"up": "skipped", "precise": "equal"})
}

func testReports(t *testing.T, s systems) {
	path, rules := file(t, "report.html", ""), ruleFile(t, "up", "gap # "+hostile, "latency", "up / 0")
	o := s.run(t, "-tenant=lossy", "-format=table", "-html="+path, rules)
	require.Equal(t, 3, o.code, o.stderr)
	require.Contains(t, o.stdout, fmt.Sprintf(`%s, "g/r": 1 series is missing. The stored samples differ.`, rules))
	require.Contains(t, o.stdout, `up{job="api", pod="a.1"}`)
	require.NotContains(t, o.stdout, "\x1b")

	page := readFile(t, path)
	require.Contains(t, page, "4 of 4 queries differ")
	require.Contains(t, page, "&lt;script&gt;")
	require.NotContains(t, page, "<script")
	require.Equal(t, 7, strings.Count(page, `<path class="old" d="M`), "results and samples, except +Inf")
	require.Equal(t, 4, strings.Count(page, `<path class="new" d="M`))
}

func readFile(t *testing.T, path string) string {
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(data)
}

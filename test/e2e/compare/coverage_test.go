package compare

import (
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func testFilteredLoss(t *testing.T, s systems) {
	const fallback = "count(rate(requests_total[5m]) < 0) or vector(0)"
	const severalNames = `{job="api"} < 0` // count_over_time fails for this selector.
	s.requireVerdicts(t, 3, map[string]string{
		"up == 0": "different data", fallback: "different data", "precise < 0": "empty", "precise": "equal",
		"gap < 0": "different data", severalNames: "different data",
	}, "-tenant=lossy")
	s.requireVerdicts(t, 0, map[string]string{"up == 0": "empty", fallback: "equal", severalNames: "empty"})

	// Duramen has as many series as the old system, but one of them has other labels.
	s.new = proxy(t, s.new, func(_ *http.Request, forward func() (int, string)) (int, string) {
		code, body := forward()
		return code, strings.ReplaceAll(body, `"a.1"`, `"renamed"`)
	})
	s.requireVerdicts(t, 3, map[string]string{"up == 0": "different data", "precise": "equal"})
}

func testMostlySkipped(t *testing.T, s systems) {
	const panels = `{"panels": [{"datasource": {"type": "prometheus"}, "targets": [{"expr": "$a"}, {"expr": "$b"}]}]}`
	o := s.run(t, ruleFile(t, "up"), file(t, "a.json", panels))
	require.Equal(t, 1, o.code)
	require.Contains(t, o.stderr, "2 of 3 PromQL queries were skipped")

	o = s.run(t, "-format=table", ruleFile(t, "up"),
		file(t, "a.json", strings.Replace(panels, "prometheus", "loki", 1)))
	require.Equal(t, 0, o.code)
	require.Contains(t, o.stdout, "Of 3 queries, 2 were skipped and 0 were empty.")
}

func testWarnings(t *testing.T, s systems) {
	board := file(t, "a.json", `{"panels": [{"targets": [{"expr": "up{pod=\"$pod\",job=~\"$job\"}"}]}],
"templating": {"list": [{"name": "pod", "type": "query", "query": "label_values(up, pod)"},
{"name": "job", "type": "constant", "query": ".+"}]}}`)
	warns := func(message string, args ...string) {
		t.Run(message, func(t *testing.T) {
			page := file(t, "report.html", "")
			require.Contains(t, s.run(t, append(args, board, "-format=table")...).stdout, message)
			require.Contains(t, s.run(t, append(args, board, "-html="+page)...).stdout, message)
			require.Contains(t, readFile(t, page), message)
		})
	}
	warns("1 of 4 values of $pod")
	warns("no panel returned data", "-var=job=typo")
	o := s.run(t, board, "-var=job=typo")
	require.Equal(t, 1, o.code, "the query of a variable is no proof")
	require.Contains(t, o.stderr, "no query returned stored data")
	require.NotContains(t, s.run(t, board, "-var=pod=$__all").stdout, "warnings")
}

func testOrder(t *testing.T, s systems) {
	board := file(t, "a.json", `{"panels": [{"targets": [{"expr": "(sort(requests_total))", "instant": true},
{"expr": "sort(up)", "instant": true}, {"expr": "sort(requests_total)"}]}]}`)
	require.Equal(t, 0, s.run(t, board).code)
	o := s.rewriting(t, "sort(up)", `up{job="db"} or up`, "sort(", "sort_desc(").run(t, board)
	require.Equal(t, []string{"The order of the series differs.", "instant sort(up)", "sort(requests_total)"},
		describe(o))
}

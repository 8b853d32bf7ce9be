package engine

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/querytest"
)

// parseCost returns the cost of an expression that is evaluated at the given number of one-minute
// steps.
func parseCost(t testing.TB, text string, steps int) *cost {
	return estimateCost(parseStatement(t, text, steps), time.Minute)
}

// parseStatement parses and preprocesses an expression for the given number of one-minute steps.
func parseStatement(t testing.TB, text string, steps int) *parser.EvalStmt {
	t.Helper()
	end := now.Add(time.Duration(steps-1) * time.Minute)
	expr, err := parser.NewParser(promqltest.TestParserOpts).ParseExpr(text)
	require.NoError(t, err, text)
	expr, err = promql.PreprocessExpr(expr, now, end, time.Minute)
	require.NoError(t, err, text)
	return &parser.EvalStmt{Expr: expr, Start: now, End: end, Interval: time.Minute}
}

func TestCostCountsSubquerySteps(t *testing.T) {
	for _, c := range []struct {
		query string
		at    int // steps of the query itself
		steps int64
	}{
		{"up", 1, 1},
		{"up", 100, 100},
		{"max_over_time(up[40d:1ms])", 1, 1 + 40*24*3600*1000 + 1},
		{"max_over_time(up[1h:1m])", 61, 61 + 121},
		{"max_over_time(up[1h])", 61, 61},
		{"max_over_time(up[1h:1m] offset 1y)", 61, 61 + 121},
		{"max_over_time(up[1h:1m] @ 0)", 61, 61 + 61},       // evaluated once
		{"predict_linear(up[1h:1m] @ 0, 60)", 61, 61 + 121}, // evaluated for the whole range
		{"max_over_time(up[1h:])", 1, 1 + 61},               // default step of one minute
		// The outer subquery is held during the inner subquery.
		{"max_over_time(max_over_time(up[1h:1m])[1h:1m])", 1, 1 + 61 + 121},
		{"max_over_time(up[1h:1m]) + max_over_time(up[2h:1m])", 1, 1 + 121}, // evaluated sequentially
		// Duration expressions are resolved first.
		{"max_over_time(up[1h*2:1m*2])", 1, 1 + 61},
		// Evaluated once while the outer subquery is held.
		{"(max_over_time(up[1h:1m] @ 0))[1h:1m]", 1, 1 + 61 + 61},
		{"avg_over_time((sum by (a) (rate(up[5m])))[30d:1h])", 1, 1 + 30*24 + 1}, // typical dashboard query
	} {
		require.Equal(t, c.steps, parseCost(t, c.query, c.at).steps, "%s at %d steps", c.query, c.at)
	}
}

func TestCostOfCreatedLabels(t *testing.T) {
	join := `label_join(%, "a", "-", "a", "a")`
	for _, c := range []struct {
		query  string
		labels labelSize
	}{
		{"up", labelSize{}},
		{`label_replace(up, "a", "$1-x", "b", "(.*)")`, labelSize{1, 5, 0}},
		{`label_replace(up, "a", "$1$1$0", "b", "(.*)")`, labelSize{3, 7, 0}},
		// Sibling groups match different bytes.
		{`label_replace(up, "a", "$1:$2", "b", "(.*):(.*)")`, labelSize{1, 6, 0}},
		{`label_replace(up, "a", "${x}$2$$", "b", "(?P<x>a(.*))")`, labelSize{2, 9, 0}},
		{`label_replace(label_replace(up, "a", "$1", "b", "(.*)"), "b", "$1", "a", "(.*)")`, labelSize{2, 8, 0}},
		{strings.ReplaceAll(join, "%", "up"), labelSize{2, 3, 0}},
		{strings.ReplaceAll(join, "%", strings.ReplaceAll(join, "%", "up")), labelSize{4, 7, 0}},
		{`label_join(up, "a", "-", "a", "a") or label_join(up, "a", "-", "a", "a")`, labelSize{2, 3, 0}},
		// The pattern may not match, so the label a may keep its stored value.
		{`label_join(label_replace(up, "a", "", "b", "x"), "c", "", "a", "a")`, labelSize{2, 2, 0}},
		{"a * on (x) group_left (b, c) d", labelSize{2, 2, 0}},
		{`label_join(up, "a long name", "", "a")`, labelSize{1, 11, 0}}, // Each series has its own copy of the name.
		{`count_values("version", up)`, labelSize{0, floatTextBytes + 7, bucketTextBytes}},
		{`histogram_quantiles(up, "q", 0.5)`, labelSize{0, shortValueBytes + 1, 0}},
	} {
		require.Equal(t, c.labels, parseCost(t, c.query, 1).labels, c.query)
	}
}

func TestCostDetectsSeriesPerStep(t *testing.T) {
	for query, each := range map[string]bool{
		`count_values("v", up)`:                          true,
		`histogram_quantiles(up, "q", 0.5, time() % 1)`:  true,
		`histogram_quantiles(up, "q", 0.5, (0.9), 0.99)`: false,
		"histogram_quantile(time() % 1, up)":             false,
	} {
		require.Equal(t, each, parseCost(t, query, 10).seriesPerStep, query)
	}
}

// The Prometheus engine reserves k entries per group, or one per series if there are fewer series.
func TestGrowthCountsGroupBuffers(t *testing.T) {
	largest := int64(labels.FromStrings("__name__", "x", "job", "a", "pod", "é").ByteSize())
	for query, bytes := range map[string]int64{
		// The extra series is the series that the expression can create itself.
		"topk by (pod) (1e9, up)":               101 * 100 * topBytes,
		"topk by (job) (1e9, up)":               101 * 2 * topBytes,
		"bottomk without (pod, job) (50, up)":   50 * topBytes,
		"limitk without (job) (scalar(up), up)": 101 * 100 * topBytes,
		"topk (1e9, up)":                        0, // only one group
		"topk by (pod) (5, up)":                 0,
		// Plus the label name x.
		`topk by (x) (20, label_join(up, "x", ""))`: 101*20*topBytes + 101,
		// One entry per selected metric name.
		`info(up, {__name__=~".+_info"})`:   101*3*(infoBytes+largest) + 101*largest,
		`info(up, {__name__="build_info"})`: 101 * largest,
		"info(up)":                          101 * largest,
	} {
		g := newGrowth(parseCost(t, query, 1))
		for i := range 100 {
			g.add(labels.FromStrings("__name__", string(rune('x'+i%3)), "job", string(rune('a'+i%2)),
				"pod", string(rune('A'+i))))
		}
		require.Equal(t, bytes, g.bytes(), query)
	}
}

// A long label value of one series must not be charged to every series.
func TestGrowthCountsLongLabelOnce(t *testing.T) {
	g := newGrowth(parseCost(t, `label_join(up, "a", "", "a")`, 1))
	g.add(labels.FromStrings("a", strings.Repeat("x", 1<<20)))
	for range 10_000 {
		g.add(labels.FromStrings("a", "x"))
	}
	require.Less(t, g.bytes(), int64(2<<20))
}

// A regular expression over long labels of many series can run for minutes, and no timeout
// interrupts it.
func TestLabelReplaceMatchingIsLimited(t *testing.T) {
	for query, ok := range map[string]bool{
		`label_replace(up, "a", "$1", "pod", "(.*)-[0-9a-f]{8,10}-[a-z0-9]{5}")`: true,
		`label_replace(up, "a", "$1", "pod", "((a|b)*[ab]){90}")`:                true,
		`label_replace(label_replace(up, "a", "` + strings.Repeat("a",
			700) + `", "", ""), "b", "", "a", "((a|b)*[ab]){900}")`: false,
	} {
		g := newGrowth(parseCost(t, query, 1))
		require.NoError(t, g.checkMatching())
		for i := range 20_000 {
			g.add(labels.FromStrings("pod", "web-"+strconv.Itoa(i)))
		}
		if err := g.checkMatching(); ok {
			require.NoError(t, err, query)
		} else {
			require.ErrorContains(t, err, "which exceeds the limit of 4000000000")
		}
	}
}

// No query in the PromQL test suite of Prometheus may exceed the cost limits.
func TestUpstreamQueriesAreWithinCostLimits(t *testing.T) {
	folder, err := exec.CommandContext(t.Context(), "go", "list", "-f", "{{.Dir}}",
		"github.com/prometheus/prometheus/promql/promqltest").Output()
	require.NoError(t, err)
	scripts, err := filepath.Glob(filepath.Join(strings.TrimSpace(string(folder)), "testdata", "*.test"))
	require.NoError(t, err)
	require.NotEmpty(t, scripts)
	p, n := parser.NewParser(promqltest.TestParserOpts), 0
	eval := regexp.MustCompile(`(?m)^eval(?:_\w+)? (?:instant at (\S+)|range from (\S+) to (\S+) step (\S+)) (.+)$`)
	for _, script := range scripts {
		content, err := os.ReadFile(script)
		require.NoError(t, err)
		for _, m := range eval.FindAllStringSubmatch(string(content), -1) {
			expr, err := p.ParseExpr(m[5])
			if err != nil {
				continue
			}
			var times [3]time.Duration
			for i, text := range []string{m[1] + m[2], m[1] + m[3], m[4]} {
				if d, err := model.ParseDuration(text); err == nil {
					times[i] = time.Duration(d)
				}
			}
			start, end := time.Unix(0, 0).Add(times[0]), time.Unix(0, 0).Add(times[1])
			if expr, err = promql.PreprocessExpr(expr, start, end, times[2]); err != nil {
				continue
			}
			n++
			c := estimateCost(&parser.EvalStmt{Expr: expr, Start: start, End: end, Interval: times[2]}, time.Minute)
			require.NoError(t, c.check(100_000), m[0])
			require.NoError(t, c.checkVisits(0), m[0])
			require.NoError(t, c.checkMemory(4<<20), m[0]) // the limit of a small query in a process with 512 MB
		}
	}
	require.Greater(t, n, 1000)
}

// BenchmarkLimits measures the cost checks and the memory accounting of a query over 500 series.
func BenchmarkLimits(b *testing.B) {
	var all []labels.Labels
	for i := range 500 {
		all = append(all, labels.FromStrings("__name__", "requests_total", "instance", "10.0.0."+strconv.Itoa(i),
			"job", "job-"+strconv.Itoa(i%9)))
	}
	const panel = `sum by (job) (rate(requests_total{job=~"job-.*"}[5m]))`
	q := newEngine(b, nil, querytest.BrokenStore{}, nil)
	statement := parseStatement(b, panel, 61)
	for b.Loop() {
		c := estimateCost(statement, time.Minute)
		require.NoError(b, c.check(1e6))
		require.NoError(b, c.checkMemory(1<<30))
		_, leave := q.guard.enter(b.Context(), &evaluation{cost: c})
		h := memoryUse{maxBytes: 1 << 30, growth: newGrowth(c)}
		for _, lset := range all {
			if err := h.HoldSeries(&storage.ChunkSeriesEntry{Lset: lset}); err != nil {
				b.Fatal(err)
			}
		}
		leave()
	}
}

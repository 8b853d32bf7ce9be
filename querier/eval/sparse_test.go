package eval

import (
	"math"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"
)

func TestShortLivedSeriesNeedLittleMemory(t *testing.T) {
	const pods, lifetime = 200, 20
	head := openDB(t)
	head.DisableCompactions()
	app := head.Appender(t.Context())
	for i := range pods * lifetime {
		pod := i / lifetime
		lset := labels.FromStrings(labels.MetricName, "x_total", "pod", strconv.Itoa(pod), "job", strconv.Itoa(pod/3))
		_, err := app.Append(0, lset, begin+int64(i)*minute, float64(i))
		require.NoError(t, err)
	}
	require.NoError(t, app.Commit())
	from, stock := db{head}, newPrometheusEngine()

	const limit = pods * pods * lifetime * 8 / 5 // a fifth of the memory of padded rows
	for text, reason := range map[string]string{
		"rate(x_total[5m])":                          "",
		"x_total - time()":                           "",
		"sum by (job) (x_total - time())":            "",
		"stddev by (job) (max without () (x_total))": "",
		"rate(x_total[5m]) / x_total":                string(errSparse),
	} {
		q := testQuery{text: text, start: begin, end: begin + pods*lifetime*minute, step: minute}
		plan, source := planAndSource(t, q, from, &budget{limit: limit})
		plan.MaxPadding = limit
		_, err := plan.Evaluate(t.Context(), source, math.MaxInt)
		require.NoError(t, err, text)
		require.Equal(t, reason, plan.Parts[len(plan.Parts)-1].Reason, text)

		want := q.run(stock, from)
		for _, maxPadding := range []int64{0, limit} {
			got := q.runOverArrays(stock, from, func(s *parser.EvalStmt) *Plan {
				p := NewPlan(s, time.Minute)
				p.MaxPadding = maxPadding
				return p
			})
			require.Equal(t, want, got.text, text)
		}
	}
}

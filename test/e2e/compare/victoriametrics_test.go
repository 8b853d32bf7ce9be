package compare

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

func TestVictoriaMetrics(t *testing.T) {
	if !*runThirdParty {
		t.Skip("requires VictoriaMetrics, which is slow to build; run `make suites ONLY=migration`")
	}
	binary, err := process.Tool("victoria-metrics")
	require.NoError(t, err)
	spec, err := process.VictoriaMetrics(binary, t.TempDir())
	require.NoError(t, err)
	s := load(t, processtest.Start(t, spec), false)
	old := client.Prometheus(s.old)
	defer old.CloseIdle()
	require.Eventually(t, func() bool {
		_, err := old.Get(t.Context(), "/internal/force_flush")
		series, _ := old.Samples(t.Context(), "large_total", s.end.UnixMilli(), 60_000)
		return err == nil && len(series) == 1
	}, time.Minute, 100*time.Millisecond)

	const rate = "sum(rate(requests_total[5m]))"
	for expr, reason := range map[string]string{
		rate: "does not extrapolate in rate.", "max_over_time(up[5m])": "keeps metric names",
		"(up - 1) / 0": "drops NaN values.", "special": "drops NaN values", "precise": "12 significant digits",
	} {
		o := s.requireVerdicts(t, 0, map[string]string{expr: "expected metricsql"}, "-tolerance=0")
		require.Contains(t, o.Queries[0].Message, reason)
		require.Equal(t, "victoriametrics", o.Old.Type)
	}
	s.requireVerdicts(t, 3, map[string]string{
		"up": "equal", "precise": "equal", "time()": "equal", "none": "empty",
		"up default 0": "different metricsql-syntax", "rate(requests_total)": "different metricsql-syntax",
	})
	s.requireVerdicts(t, 3, map[string]string{
		rate: "different data", "max_over_time(gap[1m])": "different data", "rate(large_total[2m])": "different data",
	}, "-tenant=lossy")
	s.requireVerdicts(t, 3, map[string]string{rate: "different evaluation"}, "-old.type=prometheus")

	// MetricsQL does not change the values of a selector, or the result of a plain aggregation.
	s.rewriting(t, "sum(up)", "(sum(up) + 1)", "offset 1m", "offset 2m").requireVerdicts(t, 3, map[string]string{
		"2 * sum(up)": "different evaluation", "precise offset 1m": "different evaluation",
		"sum(special)": "expected metricsql", "count(special)": "equal",
	})
	blank := s.requireVerdicts(t, 0, map[string]string{"rate(requests_total[30s])": "expected metricsql"})
	require.Contains(t, blank.Queries[0].Message, "The result is empty in Duramen")

	o := s.run(t, "testdata")
	require.Equal(t, 0, o.code, o.stdout+o.stderr)
	testVariables(t, s)
}

package eval

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCompatibleLeavesShareOneRead(t *testing.T) {
	from := db{openDB(t)}
	for text, reads := range map[string]int{
		`sum(rate(x{code=~"5.."}[5m])) / sum(rate(x[5m])) * 100`:    1,
		`sum(rate(x{code="500"}[5m])) / sum(rate(x{ns="1"}[5m]))`:   2,
		`histogram_count(sum(x)) / histogram_quantile(0.5, sum(x))`: 2,
		`x > 1 and x < 5`:                  1,
		`x / (x + y)`:                      2,
		`x - x offset 1m`:                  2,
		`rate(x[5m]) / rate(x[10m])`:       2,
		`rate(x[5m]) / increase(x[5m])`:    2,
		`max_over_time(x[5m:1m]) / sum(x)`: 2,
		`quantile_over_time(0.9, x[5m]) / quantile_over_time(0.5, x[5m])`: 2,
	} {
		q := testQuery{text: text, start: begin, end: begin + hour, step: minute}
		require.Equal(t, reads, q.runOverArrays(newPrometheusEngine(), from, nil).reads, text)
	}
}

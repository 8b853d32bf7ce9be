package api

import (
	"net/http"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/delta"
	"github.com/duramendb/duramen/test/querytest"
)

func TestCounterFunctionsRejectSubqueriesOfDeltas(t *testing.T) {
	db := querytest.OpenDB(t)
	app := db.Appender(t.Context())
	for ago := 10 * time.Minute; ago >= 0; ago -= time.Minute {
		for _, lset := range []labels.Labels{
			labels.FromStrings(labels.MetricName, "d", delta.Label, delta.Value),
			labels.FromStrings(labels.MetricName, "c"),
		} {
			_, err := app.Append(0, lset, querytest.Now().Add(-ago).UnixMilli(), 60)
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())

	h := newAPIOver(db).Handler("/prometheus")
	for expr, rejected := range map[string]bool{
		"rate(sum(d)[5m:1m])": true, "rate(d[5m:1m])": true, "increase((8 * d)[5m:1m])": true,
		"sum(d)": false, "rate(sum(c)[5m:1m]) + sum(rate(d[5m]))": false, "max_over_time(sum(d)[5m:1m])": false,
	} {
		for _, path := range []string{"query", "query_range"} {
			for _, stats := range []string{"", "true"} { // With statistics, Prometheus' engine reads all selectors.
				w := querytest.Do(t, h, http.MethodPost, path, querytest.Form("query="+expr, "stats="+stats,
					"time="+querytest.Ago(0), "start="+querytest.Ago(time.Minute), "end="+querytest.Ago(0), "step=60"))
				if rejected {
					require.Equal(t, http.StatusUnprocessableEntity, w.Code, "%s: %s", expr, w.Body)
					require.Contains(t, w.Body.String(), "as in sum(rate(x[5m]))")
				} else {
					require.Equal(t, http.StatusOK, w.Code, "%s: %s", expr, w.Body)
					require.NotContains(t, w.Body.String(), `"result":[]`, expr)
				}
			}
		}
	}
}

package model

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// deltaMetric is the metric whose samples are deltas.
const deltaMetric = "d_total"

// writeDeltas sends deltas by OTLP, sometimes twice. Their intervals overlap, and some have the same start.
func (w *world) writeDeltas() {
	samples := w.generate(pick(w, w.recent, w.past+(18+w.rnd.Int64N(9))*hour))
	metric := samples[0].series.metric
	samples = slices.DeleteFunc(samples, func(s sample) bool { return s.series.metric != metric })
	var points []string
	for i := range samples {
		s := &samples[i]
		s.series.metric, s.v = deltaMetric, float64(w.rnd.IntN(9))
		points = append(points, fmt.Sprintf(`{"attributes": [{"key": "i", "value": {"stringValue": %q}}],
			"startTimeUnixNano": "%d", "timeUnixNano": "%d", "asDouble": %g}`,
			s.series.i, (s.t-pick(w, minute, 5*minute, 10*minute))*1e6, s.t*1e6, s.v))
	}
	body := `{"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": "d", "sum": {"aggregationTemporality": 1,
		"isMonotonic": true, "dataPoints": [` + strings.Join(points, ",") + `]}}]}]}]}`

	for range 1 + w.rnd.IntN(2) {
		w.retry(func() (client.Response, error) { return w.exportOTLP(body) })
	}
	w.ledger.Acknowledge(samples...)
	w.wroteDeltas = true
}

func (w *world) exportOTLP(body string) (client.Response, error) {
	req, err := http.NewRequestWithContext(w.t.Context(), http.MethodPost, w.client.BaseURL+"/v1/metrics",
		strings.NewReader(body))
	require.NoError(w, err)
	req.Header.Set("Content-Type", "application/json")
	res, err := w.client.HTTP.Do(req)
	if err != nil {
		return client.Response{}, err
	}
	defer res.Body.Close()
	text, err := io.ReadAll(res.Body)
	require.NotContains(w, string(text), "rejectedDataPoints")
	return client.Response{Status: res.StatusCode, Body: string(text)}, err
}

// checkDeltas checks that increase returns the sum of the deltas. The result cache serves the first query.
func (w *world) checkDeltas() {
	if !w.wroteDeltas {
		return
	}
	compare := func(window string, start, end, step int64) {
		series := deltaMetric + "[" + window + "]"
		require.NoError(w, w.compareQueries("increase("+series+")", "sum by (i) (sum_over_time("+series+"))",
			start, end, step))
	}
	compare("1d", w.past, w.past+7*day, day)
	start := pick(w, w.recent, w.past+18*hour)
	compare(pick(w, "7m", "1h", "6h"), start, start+6*hour, pick(w, 7*minute, hour))
}

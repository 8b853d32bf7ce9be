package simulation

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
)

// metric returns the value of one series of the process' own metrics, or 0 if there is none.
func (p *process) metric(t *testing.T, series string) float64 {
	t.Helper()
	body, err := p.get("/metrics")
	require.NoError(t, err)
	match := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(series) + ` (.+)$`).FindSubmatch(body)
	if match == nil {
		return 0
	}
	v, err := strconv.ParseFloat(string(match[1]), 64)
	require.NoError(t, err)
	return v
}

// TestChurn replaces all series every 30 minutes, at a limit of twice their number. Each ingester compacts early.
func TestChurn(t *testing.T) {
	simulate(t, func(w *world) {
		const active, life, interval = 3000, 6, 5 * time.Minute
		cl, a, b, c := w.threeZones(unsharded, fmt.Sprint("-limits.max-global-series-per-user=", 2*active))
		scrapes := 0
		scrape := func() {
			var series []prompb.TimeSeries
			for slot := range active {
				pod := func(k int) string { return fmt.Sprint(slot, "-", (k+slot%life)/life) }
				if scrapes > 0 && pod(scrapes) != pod(scrapes-1) {
					stale := math.Float64frombits(value.StaleNaN)
					series = append(series, sample("churn", model.Now(), stale, "pod", pod(scrapes-1)))
				}
				series = append(series, sample("churn", model.Now(), 1, "pod", pod(scrapes)))
			}
			require.NoError(t, a.running().push(series...))
			scrapes++
			cl.idle(interval)
		}
		checkSamples := func(p *process) {
			result, warnings, err := p.query("churn", 3*time.Hour)
			require.NoError(t, err)
			require.Empty(t, warnings)
			stored := 0
			for _, series := range result {
				stored += len(series.Values)
			}
			require.Equal(t, scrapes*active, stored)
		}

		for range 15 {
			scrape()
			for _, m := range cl.members {
				require.Less(t, m.running().metric(t, "duramen_ingester_memory_series"), 3.5*active)
			}
		}
		cl.endTraffic() // A write in flight would cause a mismatch.
		time.Sleep(requestTimeout)
		for _, m := range cl.members {
			p := m.running()
			require.Positive(t, p.metric(t, `duramen_ingester_head_compactions_total{outcome="ok"}`))
			before := p.metric(t, provenReads)
			checkSamples(p)
			require.Greater(t, p.metric(t, provenReads), before, "the sums must outlast head compactions")
		}

		b.kill()
		scrape()
		cl.start(b)
		c.kill()
		scrape()
		checkSamples(b.running())
	})
}

package month

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
)

// Retention periods of the series of minutesTenant, by their label env. The environment slo is kept forever.
const (
	keepDev     = 4 * day
	keepProd    = 12 * day
	gracePeriod = day
)

func retentionLimits() string {
	return fmt.Sprintf(`retention_period: %s, retention_grace_period: %s, retention_by_selector: `+
		`[{match: '{env="dev"}', keep: %s}, {match: '{env="slo"}', keep: 0s}]`, keepProd, gracePeriod, keepDev)
}

func retentionByEnv() map[string]time.Duration {
	return map[string]time.Duration{"dev": keepDev, "prod": keepProd, "slo": 100 * days * day}
}

// minutes writes series that have a sample at second 30 of each minute. An HA pair writes ha_minutes, and
// its leader changes each day. An OTLP client writes otlp_minutes_total.
type minutes struct {
	*site
	// values holds the acknowledged values of each metric, by the number of the minute.
	values map[string][]float64
}

const (
	haMetric   = "ha_minutes"
	otlpMetric = "otlp_minutes_total"
)

func newMinutes(s *site) *minutes { return &minutes{s, map[string][]float64{}} }

func (m *minutes) timeOf(minute int) time.Time {
	return m.start.Add(time.Duration(minute)*time.Minute + 30*time.Second)
}

// storedSeries returns the number of series whose retention and grace period have not ended at the given age.
func (m *minutes) storedSeries(age time.Duration) (n uint64) {
	for _, keep := range retentionByEnv() {
		if age < keep+gracePeriod {
			n += uint64(len(m.values))
		}
	}
	return n
}

// write sends the samples up to the current time.
func (m *minutes) write() {
	from, to := len(m.values[haMetric]), int(m.clock.Now().Sub(m.timeOf(-1))/time.Minute)
	// Each jump exceeds the failover timeout, so the replica that writes first is the leader.
	leader := int(m.elapsed()/day) % 2
	m.values[haMetric] = append(m.values[haMetric], m.writeReplica(leader, from, to, false)...)
	m.writeReplica(1-leader, from, to, true)
	m.values[otlpMetric] = append(m.values[otlpMetric], m.writeOTLP(from, to)...)
}

// writeReplica sends the minutes [from, to), and returns their values, which identify the replica.
func (m *minutes) writeReplica(replica, from, to int, standby bool) (values []float64) {
	var samples []prompb.Sample
	for minute := from; minute < to; minute++ {
		value := float64(2*minute + replica)
		values = append(values, value)
		samples = append(samples, prompb.Sample{Timestamp: m.timeOf(minute).UnixMilli(), Value: value})
	}
	var request prompb.WriteRequest
	for env := range retentionByEnv() {
		request.Timeseries = append(request.Timeseries, prompb.TimeSeries{Samples: samples, Labels: []prompb.Label{
			{Name: "__name__", Value: haMetric},
			{Name: "__replica__", Value: fmt.Sprint(replica)},
			{Name: "cluster", Value: "pair"},
			{Name: "env", Value: env},
		}})
	}
	raw, err := request.Marshal()
	require.NoError(m.t, err)

	resp := m.send(func() (client.Response, error) {
		return m.nextClient(minutesTenant).Push(m.t.Context(), client.V1, raw)
	})
	require.Equal(m.t, standby, resp.Status == http.StatusAccepted, "at %s: status %d", m.elapsed(), resp.Status)
	return values
}

// writeOTLP sends the minutes [from, to) of a cumulative sum, and returns their values.
func (m *minutes) writeOTLP(from, to int) (values []float64) {
	var points []string
	for minute := from; minute < to; minute++ {
		values = append(values, float64(minute)/4)
		for env := range retentionByEnv() {
			points = append(points, fmt.Sprintf(`{"timeUnixNano": "%d", "asDouble": %g,
				"attributes": [{"key": "env", "value": {"stringValue": %q}}]}`,
				m.timeOf(minute).UnixNano(), float64(minute)/4, env))
		}
	}
	body := `{"resourceMetrics": [{"scopeMetrics": [{"metrics": [{"name": "otlp.minutes", "sum": {
		"aggregationTemporality": 2, "isMonotonic": true, "dataPoints": [` + strings.Join(points, ",") + `]}}]}]}]}`
	resp := m.sendBody(minutesTenant, http.MethodPost, "/otlp/v1/metrics", "application/json", body)
	require.NotContains(m.t, resp.Body, "rejectedDataPoints")
	return values
}

// checkAll checks every sample, and the hourly sums with and without the result cache. It reports whether a
// query has read a rollup.
func (m *minutes) checkAll(n *cluster.Node) (readRollups bool) {
	c := m.client(n, minutesTenant)
	for metric, values := range m.values {
		var samples []client.Series
		began := m.clock.Now()
		m.query(func() (err error) {
			samples, err = c.Samples(m.t.Context(), metric, began.UnixMilli(), (days * 2 * day).Milliseconds())
			return err
		})
		m.compare(samples, values, began, func(t time.Time) time.Time { return t })

		for _, c.NoStore = range []bool{false, true} {
			readRollups = m.checkHourlySums(c, metric) || readRollups
		}
	}
	return readRollups
}

func (m *minutes) checkHourlySums(c *client.Client, metric string) (readRollups bool) {
	type dayStats struct{ Source string }
	var sums struct {
		Result []client.Series
		Stats  struct{ Days []dayStats }
	}
	hourEnd := func(t time.Time) time.Time { return t.Truncate(time.Hour).Add(time.Hour) }
	began := m.clock.Now()
	path := fmt.Sprintf("/api/v1/query_range?stats=storage&step=1h&start=%d&end=%d&query=%s",
		m.start.Unix(), hourEnd(began).Unix(), url.QueryEscape("sum_over_time("+metric+"[1h])"))
	m.query(func() error { return c.GetAPI(m.t.Context(), path, &sums) })
	m.compare(sums.Result, m.values[metric], began, hourEnd)
	return slices.Contains(sums.Stats.Days, dayStats{"rollup"})
}

// compare checks the result of a query that began at the given time. The result must have the sums of the
// retained values, grouped by pointOf. A sample that expired during the query may be missing.
func (m *minutes) compare(
	result []client.Series, values []float64, began time.Time, pointOf func(time.Time) time.Time,
) {
	require.Len(m.t, result, len(retentionByEnv()), "at %s", m.elapsed())
	for _, series := range result {
		keep := retentionByEnv()[series.Metric["env"]]
		var difference string
		for at := began; at.Before(m.clock.Now().Add(time.Second)); at = at.Add(time.Second) {
			want := client.Series{Metric: series.Metric}
			for minute, value := range values {
				if m.timeOf(minute).Before(at.Add(-keep)) {
					continue
				}
				t := pointOf(m.timeOf(minute)).UnixMilli()
				if len(want.Values) == 0 || want.Values[len(want.Values)-1].T != t {
					want.Values = append(want.Values, client.Point{T: t})
				}
				want.Values[len(want.Values)-1].V += value
			}
			if difference = client.Difference([]client.Series{want}, []client.Series{series}); difference == "" {
				break
			}
		}
		require.Empty(m.t, difference, "at %s", m.elapsed())
	}
}

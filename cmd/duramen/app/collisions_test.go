package app

import (
	"bytes"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/collector/pdata/pmetric"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/otlptest"
)

// eventProtocol encodes events as points of one stream with the value 1.
type eventProtocol struct {
	path, contentType string
	encode            func(t *testing.T, events []time.Time) []byte
}

func eventsAsLines(path, contentType, format, end string) eventProtocol {
	return eventProtocol{path, contentType, func(_ *testing.T, events []time.Time) (body []byte) {
		for _, at := range events {
			body = fmt.Appendf(body, format, at.Unix(), at.Nanosecond())
		}
		return append(body, end...)
	}}
}

func eventsAsOTLP(add func(pmetric.MetricSlice, time.Time)) eventProtocol {
	return eventProtocol{"/v1/metrics", "application/x-protobuf", func(t *testing.T, events []time.Time) []byte {
		metrics := pmetric.NewMetrics()
		list := otlptest.AddResource(metrics)
		for _, at := range events {
			add(list, at)
		}
		return otlptest.Encode(t, metrics, false)
	}}
}

// reportedLosses returns the number of rejected samples and of warnings.
func (n *pushNode) reportedLosses() int {
	return int(n.metricSum("duramen_distributor_discarded_samples_total") +
		n.metricSum("duramen_distributor_write_warnings_total"))
}

// eventProtocols must list every protocol whose timestamps are finer than a millisecond.
func eventProtocols() map[string]eventProtocol {
	return map[string]eventProtocol{
		"Influx": eventsAsLines("/influx/api/v2/write", "text/plain", "m value=1 %d%09d\n", ""),
		"OpenMetrics": eventsAsLines("/api/v1/import/prometheus", "application/openmetrics-text",
			"# HELP m M.\nm{a=\"b c\"} 1 %d.%09d\n", "# EOF\n"),
		"OTLP gauge": eventsAsOTLP(func(to pmetric.MetricSlice, at time.Time) { otlptest.AddGauge(to, "m", at, 1) }),
		"OTLP deltas with one end": eventsAsOTLP(func(to pmetric.MetricSlice, at time.Time) {
			otlptest.AddDelta(to, "m", at, at.Truncate(time.Millisecond).Add(time.Millisecond-1), 1)
		}),
		"OTLP delta": eventsAsOTLP(func(to pmetric.MetricSlice, at time.Time) {
			otlptest.AddDelta(to, "m", at.Add(-1), at, 1)
		}),
	}
}

func TestEqualEventsInOneMillisecondAreReported(t *testing.T) {
	for name, p := range eventProtocols() {
		t.Run(name, func(t *testing.T) {
			withPushNode(t, func(t *testing.T, n *pushNode) {
				for _, request := range []struct {
					micros []time.Duration
					lost   int
				}{
					{[]time.Duration{100, 1100}, 0},
					{[]time.Duration{100, 1100}, 0}, // a retry
					{[]time.Duration{1200, 2100}, 1},
					{[]time.Duration{3100, 3200}, 1},
					{[]time.Duration{4100, 5100, 5200}, 1},
					{[]time.Duration{4200}, 1},
					{[]time.Duration{6100}, 0},
					{[]time.Duration{6200}, 1},
					{[]time.Duration{6100}, 0}, // a retry
				} {
					var events []time.Time
					for _, micros := range request.micros {
						events = append(events, time.Now().Truncate(time.Minute).Add(micros*time.Microsecond))
					}
					before := n.reportedLosses()
					res := n.do("POST", p.path, bytes.NewReader(p.encode(t, events)), "Content-Type", p.contentType)
					require.Equal(t, request.lost, n.reportedLosses()-before, "%v: %s", request, res.body)
				}
				require.Equal(t, "7", n.value(`sum(count_over_time({__name__=~"m|m_total"}[1m]))`))
			})
		})
	}
}

func TestTextImportReportsCollisions(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		send := func(query, body string, status, lost int) {
			t.Helper()
			before := n.reportedLosses()
			res := n.do("POST", "/api/v1/import/prometheus?"+query, bytes.NewBufferString(body))
			require.Equal(t, status, res.status, "%s: %s", body, res.body)
			require.Equal(t, lost, n.reportedLosses()-before, body)
		}
		now := fmt.Sprint(time.Now().UnixMilli())
		for _, pair := range [][2]string{{`h_bucket{le="1"}`, `h_bucket{le="1.0"}`}, {`e{a=""}`, `e`}} {
			send("", fmt.Sprintf("# TYPE h histogram\n%s 1 %s\n%s 1 %[2]s", pair[0], now, pair[1]),
				http.StatusBadRequest, 1)
		}
		send("", "events 1 "+now+"000", http.StatusBadRequest, 1) // too far in the future
		send("", "events 1\nevents 1", http.StatusBadRequest, 1)
		send("", "events 1", http.StatusBadRequest, 1)
		for range 2 {
			send("", "repeated 1 "+now+"\nrepeated 1 "+now, http.StatusNoContent, 0)
			send("timestamp="+now, "retried 1", http.StatusNoContent, 0)
		}

		for i, lost := range []int{0, 1, 1, 1} {
			n.pass(time.Second)
			status := []int{http.StatusNoContent, http.StatusBadRequest}[lost]
			send("extra_label=host=x", fmt.Sprintf(`merged{host="%d"} 1`, i%2), status, lost)
			send("extra_label=host=x", []string{`added{host="x"} 1`, "added 1"}[i%2], status, lost)
			send([]string{"extra_label=host=x", ""}[i%2], `same{host="x"} 1`, http.StatusNoContent, 0)
		}
		require.Contains(t, n.log.String(), "reason=merged_streams")

		send("extra_label=host=x", `file{host="a"} 1`, http.StatusNoContent, 0)
		send("extra_label=host=x", `file{host="b"} 1 `+now, http.StatusBadRequest, 1)
		for range 2 {
			send("", "junk 1\njunk 1", http.StatusNoContent, 0)
		}
	}, "-limits.drop-series=[junk]")
}

// sendEvent writes one event, and returns the body of the response.
func (p eventProtocol) sendEvent(t *testing.T, n *node, tenantID string, at time.Time) string {
	t.Helper()
	return n.do("POST", p.path, bytes.NewReader(p.encode(t, []time.Time{at})),
		"Content-Type", p.contentType, tenant.HeaderName, tenantID).body
}

func TestCollisionsAcrossDistributors(t *testing.T) {
	c := newCluster(t)
	for _, zone := range []string{"a", "b", "c"} {
		c.start(zone, zone, roleIngester+","+roleDistributor)
	}
	c.waitActive()
	a, b, start := c.nodes["a"], c.nodes["b"], time.Now().Truncate(time.Second).Add(-5*time.Minute)

	tenantID := ""
	for name, p := range eventProtocols() {
		tenantID += "t"
		at := func(i int) time.Time { return start.Add(time.Duration(i)*10*time.Second + time.Microsecond) }
		for i := range 10 {
			require.NotContains(t, p.sendEvent(t, a, tenantID, at(i)), "sample", name)
		}
		for _, i := range []int{0, 4, 9} {
			require.NotContains(t, p.sendEvent(t, b, tenantID, at(i)), "sample", "retry: %s", name)
			require.Contains(t, p.sendEvent(t, b, tenantID, at(i).Add(100)), "has taken this millisecond", name)
		}
	}

	require.NoError(t, b.distributor.CheckEvents("merged streams"))
	a.writeInflux(http.StatusNoContent, "", fmt.Sprint("a.b f=1 ", start.UnixNano()))
	b.writeInflux(http.StatusNoContent, "", "other f=1\na-b f=1")
	require.Error(t, b.distributor.CheckEvents("merged streams"))
	require.Contains(t, b.log.String(), "a_b_f")
}

func TestRepetitionAfterRestartCausesAWarning(t *testing.T) {
	p, dir := eventProtocols()["OTLP gauge"], t.TempDir()
	newest := time.Now().Truncate(time.Second).Add(time.Microsecond)
	events := []time.Time{newest.Add(-time.Second), newest}
	n := startNode(t, testConfig(dir))
	for _, at := range events {
		require.NotContains(t, p.sendEvent(t, n, "a", at), "sample")
	}
	n.stop()

	n = startNode(t, testConfig(dir))
	for _, at := range events {
		require.Contains(t, p.sendEvent(t, n, "a", at.Add(1)), "unverified_retry")
	}
	require.NotContains(t, p.sendEvent(t, n, "a", newest.Add(time.Second)), "sample")
	require.Error(t, n.distributor.CheckEvents("unverified retries"))
}

func TestChangeOfStreamAfterRestartIsReported(t *testing.T) {
	dir, start := t.TempDir(), time.Now().Add(-time.Minute)
	for i, name := range []string{"a.b", "a.b", "a-b", "a-b"} {
		n := startNode(t, testConfig(dir))
		n.writeInflux(http.StatusNoContent, "", fmt.Sprint(name, " f=1 ", start.UnixNano()+int64(i)*1e9))
		require.Equal(t, i == 2, n.distributor.CheckEvents("merged streams") != nil, "start %d", i)
		n.stop()
	}
}

func TestOTLPStreamsInSeparateRequestsAreReported(t *testing.T) {
	withPushNode(t, func(t *testing.T, n *pushNode) {
		send := func(host string) string {
			metrics := pmetric.NewMetrics()
			list := otlptest.AddResource(metrics, "service.instance.id", "not unique", "host.name", host)
			otlptest.AddDelta(list, "m", time.Now().Add(-time.Second), time.Now(), 1)
			return n.do("POST", "/v1/metrics", bytes.NewReader(otlptest.Encode(t, metrics, false)),
				"Content-Type", "application/x-protobuf").body
		}
		for _, host := range []string{"a", "b", "a"} {
			require.NotContains(t, send(host), "merged_streams")
			n.pass(time.Second)
		}
		require.Contains(t, send("b"), "merged_streams")
		require.Contains(t, send("a"), "has taken this millisecond")
	})
}

func TestRemoteWriteIsComparedAfterRestartAndFlush(t *testing.T) {
	dir, at := t.TempDir(), time.Now().Add(-time.Minute)
	n := startNode(t, testConfig(dir))
	n.writeInflux(http.StatusNoContent, "", fmt.Sprint("converted,job=test value=1 ", at.UnixNano()))
	for range 2 {
		n.push("/api/v1/push", "", "plain", 1, at)
		n.stop()
		n = startNode(t, testConfig(dir))
		n.push("/api/v1/push", "", "plain", 1, at)
		require.NoError(t, n.distributor.CheckEvents("unverified retries"))
		n.push("/api/v1/push", "", "converted", 1, at)
		require.Error(t, n.distributor.CheckEvents("unverified retries"))
		require.Equal(t, http.StatusOK, n.do("POST", "/ingester/flush?wait=true", nil).status)
	}
}

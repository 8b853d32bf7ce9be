package web

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"
)

func labeled(ts prompb.TimeSeries, name, value string) prompb.TimeSeries {
	ts.Labels = append(ts.Labels, prompb.Label{Name: name, Value: value})
	return ts
}

func TestTilesOmitEndedSeriesAndIdleTime(t *testing.T) {
	const tenant = "ended"
	end := time.Now().Truncate(time.Minute)
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
		labeled(series("g", end.Add(-12*time.Minute), 0, constant(1)), "job", "a"),
	}})
	tenantAPI{t, server.URL, tenant}.post("/api/v1/flush?tenant="+tenant, "")
	cpu := func(mode string, rate float64) prompb.TimeSeries {
		value := func(age float64) float64 { return rate * age }
		return labeled(series("node_cpu_seconds_total", end, time.Minute, value), "mode", mode)
	}
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
		labeled(series("g", end, time.Minute, constant(2)), "job", "b"), cpu("idle", 5), cpu("user", 3),
	}})

	p := open(t, server.URL, "/?"+until(tenant, end), desktop)
	require.Equal(t, "2", p.tileValue("g"))
	require.Regexp(t, "^3", p.tileValue("node_cpu_seconds_total"))
}

func TestGeneratedQueriesSuitTheRange(t *testing.T) {
	const tenant = "ranges"
	end := time.Date(2026, 3, 16, 7, 40, 0, 0, time.UTC) // No sample is near a step of the year.
	for _, ts := range []prompb.TimeSeries{
		series("brief", end.AddDate(0, 0, -20), time.Minute, constant(4)),
		series("recent", end, 10*time.Minute, constant(7)),
		series("requests_total", end, 10*time.Minute, func(age float64) float64 { return 10 * age }),
	} {
		push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{ts}})
	}

	p := open(t, server.URL, "/?"+strings.Replace(until(tenant, end), "15m", "1y", 1), desktop)
	require.Equal(t, "4", p.tileValue("brief"))
	require.Equal(t, "7", p.tileValue("recent"))
	require.Equal(t, "10/s", p.tileValue("requests_total"))
	p.requireFitsEveryScreen("year")

	awaitWindow := func(window string) {
		t.Helper()
		p.await(window, fmt.Sprintf(`all(".cm-content", %q).length && all(".result canvas").length`, window))
		p.settle()
		require.Empty(t, eval[[]string](p, `all(".hint").map(e => e.innerText)`))
	}
	p.click(".tile a", "requests_total")
	awaitWindow("[1d]")
	p.click("button", "1h")
	awaitWindow("[5m]")
	p.click("button", "1y")
	awaitWindow("[1d]")

	p.click(".cm-content", "")
	p.press(kb.End)
	p.enter(" or rate(requests_total[7m])")
	p.awaitText("The 7m range is shorter")
}

func TestCardinalityOfPastDay(t *testing.T) {
	const tenant = "past-day"
	for day, pods := range []int{5, 3, 1} {
		var r prompb.WriteRequest
		for i := range pods {
			at := time.Date(2026, 3, 10+day, 3, 0, 0, 0, time.UTC)
			r.Timeseries = append(r.Timeseries,
				labeled(series("a", at, 0, constant(1)), "k8s/pod_name", strconv.Itoa(i)),
				labeled(series("b", at, 0, constant(1)), "k8s/pod_name", strconv.Itoa(i)))
		}
		push(t, tenant, &r)
		tenantAPI{t, server.URL, tenant}.post("/api/v1/flush?tenant="+tenant, "")
	}
	p := open(t, server.URL, "/cardinality?day=2026-03-11&tenant="+tenant, desktop)
	p.awaitText("6 series on 2026-03-11 in 2 metrics, with 1 label")
	p.awaitText("Values of k8s/pod_name")
	p.requireFitsEveryScreen("cardinality-day")
}

func TestTopQueriesOmitGeneratedQueries(t *testing.T) {
	const tenant = "generated"
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{
		series("typed", time.Now(), time.Minute, constant(1)),
	}})
	p := open(t, server.URL, "/graph?g0.expr=typed&tenant="+tenant, desktop)
	p.await("the graph", `all(".result canvas").length`)
	p.click("nav a", "Cardinality")
	p.awaitText("receive samples now")

	p = open(t, server.URL, "/activity?of=one&tenant="+tenant, desktop)
	p.await("only the typed query", `all("tbody tr").length === 1 && all("tbody tr", "typed").length`)
	p.requireFitsEveryScreen("activity-generated")
	p.click("label", "Include")
	p.awaitText("count by (__name__)")
}

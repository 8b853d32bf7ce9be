package web

import (
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// wrappedNumbers lists the texts in which a number, or a number and its unit, spans several lines.
const wrappedNumbers = `all("main td, main td *").filter(e => !e.closest("bdi, code, .rejection, p")).flatMap(e => {
	const nodes = [...e.childNodes].filter(n => n.nodeType === Node.TEXT_NODE);
	if (!nodes.some(n => /\d/.test(n.data))) return [];
	const tops = nodes.flatMap(n => {
		const range = document.createRange();
		range.selectNode(n);
		return [...range.getClientRects()].map(r => r.top);
	});
	return new Set(tops).size > 1 ? [e.innerText] : [];
})`

func TestNumbersOnTenantsPageDoNotWrap(t *testing.T) {
	const tenant = "wrapping"
	var r prompb.WriteRequest
	for i := range 42 {
		ts := series("node_network_transmit_compressed_errors_total", time.Now(), 0, constant(1))
		ts.Labels = append(ts.Labels, prompb.Label{Name: "device", Value: strconv.Itoa(i)})
		r.Timeseries = append(r.Timeseries, ts)
	}
	push(t, tenant, &r)

	p := open(t, server.URL, "/tenants?open="+tenant, desktop)
	p.await("the details", `all(".largest").length && all(".limits tr").length > 8`)
	require.Regexp(t, `(?s)max_memory_bytes.*B.*B`, eval[string](p, `all(".limits tr", "Memory")[0].innerText`))
	for _, l := range []viewport{desktop, {"laptop", 1080, 800, false}, phone} {
		p.setViewport(l)
		p.settle()
		p.screenshot("tenants-numbers-" + l.name)
		require.Empty(t, eval[[]string](p, wrappedNumbers), l.name)
		require.LessOrEqual(t, eval[int64](p, `document.documentElement.scrollWidth`), l.width, l.name)
	}
}

func TestShortBlockShowsItsLength(t *testing.T) {
	const tenant = "short-block"
	end := time.Now().Truncate(2 * time.Hour).Add(-time.Minute) // The samples must not cross a block boundary.
	push(t, tenant, &prompb.WriteRequest{Timeseries: []prompb.TimeSeries{series("up", end, time.Minute, constant(1))}})
	c := client.Duramen(server.URL, tenant)
	defer c.CloseIdle()
	response, err := c.Post(t.Context(), "/ingester/flush?wait=true&tenant="+tenant)
	require.NoError(t, err)
	require.True(t, response.OK(), response.Body)

	p := open(t, server.URL, "/storage?tenant="+tenant, desktop)
	p.await("the block", `all("tbody td").length`)
	p.screenshot("storage-short-block")
	require.Equal(t, "1 minute", eval[string](p, `all("tbody td")[1].innerText`))
}

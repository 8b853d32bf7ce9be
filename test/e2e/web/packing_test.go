package web

import (
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// flushSeries gives a tenant a block with 20 series.
func flushSeries(t *testing.T, tenant string) {
	var r prompb.WriteRequest
	start := time.Now().Add(-5 * time.Minute).UnixMilli()
	for i := range 20 {
		s := prompb.TimeSeries{Labels: []prompb.Label{{Name: "__name__", Value: fmt.Sprint("m", i)}}}
		for j := range int64(240) {
			s.Samples = append(s.Samples, prompb.Sample{Timestamp: start + 1000*j + j*j%97, Value: float64(j) / 10})
		}
		r.Timeseries = append(r.Timeseries, s)
	}
	push(t, tenant, &r)

	c := client.Duramen(server.URL, tenant)
	defer c.CloseIdle()
	res, err := c.Post(t.Context(), "/ingester/flush?wait=true&tenant="+tenant)
	require.NoError(t, err)
	require.True(t, res.OK(), res.Body)
}

// editResponses makes the page's later requests to a path return another response. replace is a JavaScript
// expression for that response, in which "real" is the decoded response of the server.
func editResponses(p *tab, path, replace string) {
	eval[bool](p, `(() => {
		const original = window.fetch;
		window.fetch = async (...args) => {
			const response = await original(...args);
			if (!new URL(response.url).pathname.endsWith("`+path+`")) return response;
			const real = await response.json();
			return `+replace+`;
		};
		return true;
	})()`)
}

func TestStoragePageEstimatesPacking(t *testing.T) {
	flushSeries(t, "estimated")
	p := open(t, server.URL, "/storage?tenant=estimated", desktop)
	p.awaitText("No blocks are packed")
	p.settle()
	require.False(t, eval[bool](p, `performance.getEntriesByType("resource").some(e => /packing_est/.test(e.name))`),
		"only the button may start an estimate")

	p.click("button", "Estimate saving")
	p.awaitText("Packing would save about")
	require.Regexp(t, `plain blocks?: .* now, about .* after packing\. .*\(\d+%\)\. The sample has \d+ series`,
		eval[string](p, `words()`))

	for text, response := range map[string]string{
		"Nothing to estimate: all blocks are packed.": `Response.json({reason: "all blocks are packed"})`,
		"bucket is down": `new Response("bucket is down", {status: 503})`,
	} {
		p = open(t, server.URL, "/storage?tenant=estimated", desktop)
		p.awaitText("No blocks are packed")
		editResponses(p, "/packing_estimate", response)
		p.click("button", "Estimate saving")
		p.awaitText(text)
	}
}

// The server packs only blocks that are days old, so this test edits the response.
func TestStoragePageShowsPackedBlocks(t *testing.T) {
	flushSeries(t, "packed")
	p := open(t, server.URL, "/storage?tenant=packed", desktop)
	p.awaitText("No blocks are packed")
	editResponses(p, "/api/v1/blocks", `Response.json({
		...real,
		packing: {blocks: 7, bytes: 2e6, unpacked_bytes: 9e6, blocks_to_pack: 3},
		blocks: real.blocks.map(b => ({...b, packed: true})),
	})`)
	p.click("button", "7 d")

	p.awaitText("Waiting to be packed")
	text := eval[string](p, `words()`)
	require.Regexp(t, `7.packed blocks: 2\S*.MB, about 9\S*.MB if unpacked\. Waiting to be packed: 3.blocks`, text)
	require.NotContains(t, text, "Estimate saving")
	p.click("td", "(packed)")
	p.await("the mark in the details", `all("section.panel", "(packed)").length`)
}

package e2e

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/tracecollector"
)

// tracingTransport adds a traceparent header with a fixed trace ID and parent span ID to every
// request, like a Grafana with tracing enabled.
type tracingTransport struct {
	http.RoundTripper
	trace, span string
}

func (c tracingTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Traceparent", "00-"+c.trace+"-"+c.span+"-01")
	return c.RoundTripper.RoundTrip(r)
}

// tracedClient returns a client whose requests all belong to one trace, and the client's transport.
// The trace ID is derived from number.
func tracedClient(t *testing.T, url string, number int) (*client.Client, tracingTransport) {
	c := client.Duramen(url, "team-a")
	parent := tracingTransport{c.HTTP.Transport, fmt.Sprintf("%032x", number), fmt.Sprintf("%016x", 7000+number)}
	transport := c.HTTP.Transport.(*http.Transport)
	t.Cleanup(transport.CloseIdleConnections)
	c.HTTP.Transport = parent
	return c, parent
}

// awaitTrace waits until the collector has received the request's root span, which is the last span
// to end. It returns the root span and all spans of the trace.
func awaitTrace(
	t *testing.T, c *tracecollector.Collector, parent tracingTransport,
) (root tracecollector.Span, all []tracecollector.Span) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	all, err := c.Trace(ctx, parent.trace, func(spans []tracecollector.Span) bool {
		return slices.ContainsFunc(spans, func(s tracecollector.Span) bool { return s.Parent == parent.span })
	})
	require.NoError(t, err, "%d spans", len(all))
	for _, s := range all {
		if s.Parent == parent.span {
			root = s
		}
	}
	return root, all
}

// spanPaths returns the sorted, distinct paths of the spans. A path consists of the names of a
// span's ancestors and of the span itself, such as "parent > child".
func spanPaths(spans []tracecollector.Span) []string {
	byID := map[string]tracecollector.Span{}
	for _, s := range spans {
		byID[s.ID] = s
	}
	var out []string
	for _, s := range spans {
		path := s.Name
		for up, ok := byID[s.Parent]; ok; up, ok = byID[up.Parent] {
			path = up.Name + " > " + path
		}
		out = append(out, path)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

func spanNamed(t *testing.T, spans []tracecollector.Span, name string) tracecollector.Span {
	t.Helper()
	i := slices.IndexFunc(spans, func(s tracecollector.Span) bool { return s.Name == name })
	require.GreaterOrEqual(t, i, 0, "no span %s among %v", name, spanPaths(spans))
	return spans[i]
}

// TestTracesOfWritesAndQueries checks that a write, flush or query with a traceparent header
// produces a span for each step, and that log lines carry the trace ID. Requests that have no such
// header and are not sampled must produce no spans.
func TestTracesOfWritesAndQueries(t *testing.T) {
	t.Parallel() // The test mostly waits.
	spans, err := tracecollector.Start(nil)
	require.NoError(t, err)
	t.Cleanup(spans.Stop)
	n := startNode(t, t.TempDir(), "-tracing.otlp-endpoint="+spans.Address(), "-tracing.otlp-insecure",
		"-tracing.sample-ratio=0", "-log.level=debug")
	// Aligned to a minute, so that no block boundary separates the samples.
	old := client.Now()/60_000*60_000 - 20*time.Hour.Milliseconds()
	lset := map[string]string{"__name__": "up", "job": "x"}

	t.Run("a tenant's first write", func(t *testing.T) {
		c, parent := tracedClient(t, n.URL, 9)
		a, err := c.Push(t.Context(), client.V1, singleSampleRequest(t, lset, old, 1))
		require.NoError(t, err)
		require.True(t, a.OK(), a)
		_, all := awaitTrace(t, spans, parent)
		require.Contains(t, spanPaths(all),
			"POST /api/v1/push > distributor.push > ingester.push > ingester.wait_for_tenant")
		untraced := client.Duramen(n.URL, "team-a")
		defer untraced.CloseIdle()
		require.NoError(t, untraced.Query(t.Context(), "up", old, &[]client.Series{}))
	})

	t.Run("write", func(t *testing.T) {
		c, parent := tracedClient(t, n.URL, 1)
		a, err := c.Push(t.Context(), client.V1, singleSampleRequest(t, lset, old+1000, 2))
		require.NoError(t, err)
		require.True(t, a.OK(), a)
		root, all := awaitTrace(t, spans, parent)
		require.Equal(t, []string{
			"POST /api/v1/push",
			"POST /api/v1/push > distributor.push",
			"POST /api/v1/push > distributor.push > ingester.push",
			"POST /api/v1/push > distributor.push > ingester.push > ingester.append",
			"POST /api/v1/push > distributor.push > ingester.push > ingester.wal_sync",
		}, spanPaths(all))
		require.Equal(t, "server", root.Kind)
		require.Equal(t, "team-a", root.Attributes["tenant"])
		require.Equal(t, "/api/v1/push", root.Attributes["http.route"])
		require.Equal(t, "200", root.Attributes["http.response.status_code"])
		require.Equal(t, "duramen", root.Resource["service.name"])
		require.NotEmpty(t, root.Resource["service.instance.id"])
		push := spanNamed(t, all, "distributor.push")
		for key, want := range map[string]string{
			"series":           "1",
			"series.cached":    "1",
			"samples":          "1",
			"samples.stored":   "1",
			"samples.rejected": "0",
			"format":           "1.0",
		} {
			require.Equal(t, want, push.Attributes[key], key)
		}
	})

	t.Run("rejected write", func(t *testing.T) {
		c, parent := tracedClient(t, n.URL, 2)
		a, err := c.Push(t.Context(), client.V1, singleSampleRequest(t, lset, client.Now()+time.Hour.Milliseconds(), 2))
		require.NoError(t, err)
		require.Equal(t, http.StatusBadRequest, a.Status)
		root, all := awaitTrace(t, spans, parent)
		require.Equal(t, "400", root.Attributes["http.response.status_code"])
		require.False(t, root.Failed, "a client error must not mark the span as failed")
		require.Equal(t, "1", spanNamed(t, all, "distributor.push").Attributes["samples.rejected"])
	})

	t.Run("malformed write", func(t *testing.T) {
		c, parent := tracedClient(t, n.URL, 3)
		a, err := c.Push(t.Context(), client.V1, []byte("nonsense"))
		require.NoError(t, err)
		require.Equal(t, http.StatusBadRequest, a.Status)
		_, all := awaitTrace(t, spans, parent)
		push := spanNamed(t, all, "distributor.push")
		require.True(t, push.Failed)
		require.Equal(t, "invalid", push.Attributes["error.type"])
		require.Contains(t, n.LogTail(1<<20), "trace_id="+parent.trace)
	})

	t.Run("flush", func(t *testing.T) {
		c, parent := tracedClient(t, n.URL, 4)
		require.True(t, flush(t.Context(), c))
		_, all := awaitTrace(t, spans, parent)
		const top = "POST /ingester/flush"
		require.Subset(t, spanPaths(all), []string{
			top + " > ingester.compact_head",
			top + " > ingester.ship > bucket.put",
			top + " > ingester.ship > manifest.add > bucket.put_if_absent",
		})
		require.Equal(t, "1", spanNamed(t, all, "ingester.compact_head").Attributes["blocks"])
		require.True(t, strings.HasPrefix(spanNamed(t, all, "bucket.put").Attributes["key"], "team-a/"))
	})

	t.Run("query", func(t *testing.T) {
		c, parent := tracedClient(t, n.URL, 5)
		var result []client.Series
		require.NoError(t, c.Query(t.Context(), `sum by (job) (last_over_time(up{job="x"}[1m]))`, old+2000, &result))
		root, all := awaitTrace(t, spans, parent)
		const eval = "POST /prometheus/api/v1/query > querier.eval"
		require.Subset(t, spanPaths(all), []string{
			eval + " > querier.plan",
			eval + " > querier.select_recent",
			eval + " > querier.select_store > bucket.get_range",
		})
		require.Equal(t, "200", root.Attributes["http.response.status_code"])
		require.Equal(t, "1", spanNamed(t, all, "querier.plan").Attributes["blocks"])
		require.Contains(t, spanNamed(t, all, "querier.eval").Attributes["query"], "sum by (job)")
		require.Equal(t, "1", spanNamed(t, all, "querier.select_store").Attributes["series"])
		require.Contains(t, spanNamed(t, all, "querier.select_store").Attributes["matchers"], `job="x"`)
		var read []string // The block files that were read. Expect the series index and the chunks.
		for _, s := range all {
			if s.Name == "bucket.get_range" {
				_, name, _ := strings.Cut(strings.TrimPrefix(s.Attributes["key"], "team-a/"), "/")
				read = append(read, name)
				require.NotEqual(t, "0", s.Attributes["bytes"])
			}
		}
		require.Contains(t, read, "duramen.idx")
		require.Contains(t, read, "chunks/000001")
	})

	t.Run("failing query", func(t *testing.T) {
		c, parent := tracedClient(t, n.URL, 6)
		var result []client.Series
		require.Error(t, c.Query(t.Context(), `label_replace(up, "a", "$1", "job", "(")`, old+2000, &result))
		root, all := awaitTrace(t, spans, parent)
		require.Equal(t, "422", root.Attributes["http.response.status_code"])
		eval := spanNamed(t, all, "querier.eval")
		require.True(t, eval.Failed)
		require.Contains(t, eval.Message, "invalid regular expression")
	})

	require.NoError(t, n.Terminate(startTimeout))
	for _, s := range spans.Spans() {
		require.True(t, strings.HasPrefix(s.TraceID, "0000"),
			"only requests with a traceparent header may be traced: %+v", s)
	}
}

// TestUnreachableCollectorOnlyDropsSpans checks that writes and queries succeed while the trace
// collector is unreachable, and that shutdown does not wait for the collector.
func TestUnreachableCollectorOnlyDropsSpans(t *testing.T) {
	port, err := process.FreePort()
	require.NoError(t, err)
	n := startNode(t, t.TempDir(), fmt.Sprintf("-tracing.otlp-endpoint=127.0.0.1:%d", port), "-tracing.otlp-insecure",
		"-tracing.sample-ratio=1")
	c := client.Duramen(n.URL, "team-a")
	defer c.CloseIdle()
	now := client.Now()
	for i := range int64(3000) { // More spans than the export queue holds.
		a, err := c.Push(t.Context(), client.V1,
			singleSampleRequest(t, map[string]string{"__name__": "x"}, now-3000+i, 1))
		require.NoError(t, err)
		require.True(t, a.OK(), a)
	}
	got, err := c.Samples(t.Context(), "x", now, time.Minute.Milliseconds())
	require.NoError(t, err)
	require.Len(t, got[0].Values, 3000)
	dropped, err := c.Metric(t.Context(), "duramen_tracing_dropped_spans_total", `reason="queue_full"`)
	require.NoError(t, err)
	require.Positive(t, dropped)
	require.NoError(t, n.Terminate(30*time.Second), "shutdown must not wait for the collector")
	require.Equal(t, 1, strings.Count(n.LogTail(1<<20), "span export failed"), n.LogTail(3000))
}

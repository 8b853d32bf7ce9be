package e2e

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/tracecollector"
)

// TestWriteTraceSpansAllReplicas checks that the trace of a write contains spans from every
// ingester that stores a replica, including ingesters in other processes.
func TestWriteTraceSpansAllReplicas(t *testing.T) {
	spans, err := tracecollector.Start(nil)
	require.NoError(t, err)
	t.Cleanup(spans.Stop)
	c, err := cluster.New(cluster.Config{
		Binary: duramenBinary, Dir: t.TempDir(),
		Args: []string{
			"-tracing.otlp-endpoint=" + spans.Address(), "-tracing.otlp-insecure", "-tracing.sample-ratio=0",
			"-log.level=warn",
		},
		Members: []cluster.Member{
			{Name: "node-a-0", Target: "all", Zone: "a"},
			{Name: "node-b-0", Target: "all", Zone: "b"},
			{Name: "node-c-0", Target: "all", Zone: "c"},
		},
	})
	require.NoError(t, err)
	t.Cleanup(c.Close)
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	require.NoError(t, c.Start(ctx, c.Nodes...))

	// Send untraced writes until the first node has discovered the other two.
	front := client.Duramen(c.Nodes[0].URL(), "team-a")
	defer front.CloseIdle()
	peers := []*client.Client{client.Duramen(c.Nodes[1].URL(), ""), client.Duramen(c.Nodes[2].URL(), "")}
	for _, other := range peers {
		defer other.CloseIdle()
	}
	lset := map[string]string{"__name__": "up", "job": "x"}
	at := client.Now()
	poll.Until(t, func() bool {
		at++
		a, err := front.Push(ctx, client.V1, singleSampleRequest(t, lset, at, 1))
		if err != nil || !a.OK() {
			return false
		}
		open, err := front.Metric(ctx, "duramen_replication_inflight_bytes")
		for _, other := range peers {
			stored, err := other.Metric(ctx, "duramen_ingester_ingested_samples_total")
			if err != nil || stored == 0 {
				return false
			}
		}
		return err == nil && open == 0 // Both peers have responded.
	}, time.Minute, 50*time.Millisecond)

	traced, parent := tracedClient(t, c.Nodes[0].URL(), 31)
	a, err := traced.Push(ctx, client.V1, singleSampleRequest(t, lset, at+1, 2))
	require.NoError(t, err)
	require.True(t, a.OK(), a)
	const section = "POST /api/v1/push > distributor.push > replication.push > ingester.section"
	var all []tracecollector.Span
	all, err = spans.Trace(ctx, parent.trace, func(got []tracecollector.Span) bool {
		return len(instancesWithSpan(got, "ingester.section")) == 3 && slices.ContainsFunc(got,
			func(s tracecollector.Span) bool { return s.Parent == parent.span })
	})
	require.NoError(t, err, spanPaths(all))
	require.Subset(t, spanPaths(all), []string{
		"POST /api/v1/push > distributor.push > replication.push",
		section,
		section + " > ingester.push",
		section + " > ingester.push > ingester.append",
		section + " > ingester.push > ingester.wal_sync",
	})
	require.Len(t, instancesWithSpan(all, "ingester.append"), 3)
	require.Len(t, instancesWithSpan(all, "ingester.wal_sync"), 3)
	require.Len(t, instancesWithSpan(all, "replication.push"), 1)
}

// instancesWithSpan returns the IDs of the instances that emitted a span with the given name.
func instancesWithSpan(spans []tracecollector.Span, name string) (ids []string) {
	for _, s := range spans {
		if s.Name == name && !slices.Contains(ids, s.Resource["service.instance.id"]) {
			ids = append(ids, s.Resource["service.instance.id"])
		}
	}
	return ids
}

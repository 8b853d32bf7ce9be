package e2e

import (
	"cmp"
	"slices"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/poll"
)

// vector is the result of an instant query.
type vector []struct {
	Metric map[string]string `json:"metric"`
	Value  client.Point      `json:"value"`
}

func instantQuery(t *testing.T, c *client.Client, expr string, at int64) (vector, error) {
	t.Helper()
	var v vector
	err := c.Query(t.Context(), expr, at, &v)
	slices.SortFunc(v, func(a, b struct {
		Metric map[string]string `json:"metric"`
		Value  client.Point      `json:"value"`
	},
	) int {
		return cmp.Compare(labels.FromMap(a.Metric).String(), labels.FromMap(b.Metric).String())
	})
	return v, err
}

// TestStartTimestampsFromPrometheus runs a Prometheus that stores start timestamps and sends them
// with remote write 2.0. With -limits.start-timestamps, the node must return the same results as
// Prometheus: from the head, after a kill, and from the bucket. Without the flag, which is the
// default, the node accepts the samples and drops their start timestamps.
func TestStartTimestampsFromPrometheus(t *testing.T) {
	t.Parallel() // The test mostly waits.
	const experimental = "-querier.enable-promql-experimental-functions"
	n := startNode(t, t.TempDir(), "-limits.start-timestamps", experimental)
	target := startTarget(t)
	prom := startPrometheus(t, n.URL, target,
		"--enable-feature=st-storage,use-start-timestamps,promql-experimental-functions")
	promClient, c, v1Client := client.Prometheus(prom.URL), client.Duramen(n.URL, "rw2"), client.Duramen(n.URL, "rw1")
	for _, c := range []*client.Client{promClient, c, v1Client} {
		defer c.CloseIdle()
	}

	// start_timestamp drops the metric name, so the selected metrics must differ in their other
	// labels.
	const starts = `start_timestamp({__name__=~"target_native_seconds|target_scrapes_total"}) > 0`
	poll.Until(t, func() bool {
		got, err := instantQuery(t, c, starts, client.Now())
		return err == nil && len(got) >= 3
	}, startTimeout, 100*time.Millisecond, "start timestamps arrive")
	at := client.Now()
	// Give Prometheus time to send the samples scraped so far.
	require.NoError(t, service.Wait(t.Context(), 2*time.Second))
	requireSameResults := func(when string) {
		t.Helper()
		for _, expr := range []string{
			starts, `start_timestamp(target_classic_seconds_bucket)`, `increase(target_scrapes_total[10s])`,
			`resets({__name__=~"target_scrapes_total|target_native_seconds"}[10s])`,
			`histogram_count(rate(target_native_seconds[10s]))`,
		} {
			want, err := instantQuery(t, promClient, expr, at)
			require.NoError(t, err)
			require.NotEmpty(t, want, expr)
			var got vector
			poll.Until(t, func() bool {
				got, err = instantQuery(t, c, expr, at)
				return err == nil && len(got) == len(want)
			}, startTimeout, 100*time.Millisecond, "%s: %s", when, expr)
			require.Equal(t, want, got, "%s: %s", when, expr)
		}
	}
	requireSameResults("in memory")
	n.killAndRestart()
	requireSameResults("after a kill")
	require.True(t, flush(t.Context(), c))
	requireSameResults("from the bucket")

	none, err := instantQuery(t, v1Client, starts, at)
	require.NoError(t, err)
	require.Empty(t, none, "remote write 1.0 has no start timestamps")
	prom.Kill()

	off := startNode(t, t.TempDir(), experimental)
	startPrometheus(t, off.URL, target, "--enable-feature=st-storage")
	plain := client.Duramen(off.URL, "rw2")
	defer plain.CloseIdle()
	poll.Until(t, func() bool {
		got, err := instantQuery(t, plain, "target_scrapes_total", client.Now())
		return err == nil && len(got) == 1
	}, startTimeout, 100*time.Millisecond)
	none, err = instantQuery(t, plain, starts, client.Now())
	require.NoError(t, err)
	require.Empty(t, none)
	dropped, err := plain.Metric(t.Context(), "duramen_ingester_start_timestamps_dropped_total")
	require.NoError(t, err)
	require.Positive(t, dropped, "dropped start timestamps must be counted")
}

package quorum

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/samples"
)

// writeRuleResult writes one sample through the appender that the ruler uses for rule results.
func (c *cluster) writeRuleResult(series string, at time.Time, v float64) error {
	app := c.results.Appendable(tenantID).Appender(c.t.Context())
	_, err := app.Append(0, labels.FromStrings("__name__", series), at.UnixMilli(), v)
	require.NoError(c.t, err)
	return app.Commit()
}

// read returns the samples of a series as a query would see them after merging the given ingesters.
func read(t testing.TB, series string, nodes ...*node) (out []string) {
	var all []storage.ChunkQuerier
	for _, n := range nodes {
		q, _, err := n.ingester.ChunkQuerier(t.Context(), tenantID, ingesterapi.PinnedManifest{Cut: math.MinInt64},
			math.MinInt64, math.MaxInt64)
		require.NoError(t, err)
		all = append(all, q)
	}
	q := storage.NewMergeChunkQuerier(all, nil, samplemerge.ChunkSeries)
	defer q.Close()
	set := samples.Of(q, math.MinInt64, math.MaxInt64).Select(t.Context(), false, nil,
		labels.MustNewMatcher(labels.MatchEqual, "__name__", series))
	for set.Next() {
		it := set.At().Iterator(nil)
		for it.Next() != chunkenc.ValNone {
			at, v := it.At()
			text := fmt.Sprint(at, " ", v)
			if value.IsStaleNaN(v) {
				text = fmt.Sprint(at, " stale")
			}
			out = append(out, text)
		}
		require.NoError(t, it.Err())
	}
	require.NoError(t, set.Err())
	return out
}

// restart starts a stopped ingester and waits until rule results are replicated to it again.
func (c *cluster) restart(n *node) {
	n.start()
	// The second sample reaches n only after the replicator has processed a response of n.
	begin := time.Now()
	for i := range 2 {
		at := begin.Add(time.Duration(i) * time.Second)
		poll.Until(c.t, func() bool {
			return c.writeRuleResult("reached", at, 1) == nil && len(read(c.t, "reached", n)) == i+1
		}, 10*time.Second, 10*time.Millisecond)
	}
}

// TestRulerTakeoverKeepsExistingResults simulates a ruler that takes over a rule group. The first
// ruler writes a series, partly while one ingester is down. The second ruler writes the same
// evaluation times again, with stale markers and with other values. The existing samples must not
// change, regardless of which two ingesters a query reads, even though the out-of-order window is 3
// hours.
func TestRulerTakeoverKeepsExistingResults(t *testing.T) {
	c := newCluster(t, nil)
	lagging, stale := c.nodes[2], math.Float64frombits(value.StaleNaN)
	begin := time.Now().Add(-15 * time.Minute).Truncate(time.Minute)
	evalTime := func(i int) time.Time { return begin.Add(time.Duration(i) * time.Minute) }
	var want []string
	for i := range 10 {
		switch i {
		case 3:
			// A quorum does not include the slowest replica, which could still lack the last result.
			poll.Until(t, func() bool { return len(read(t, "r", lagging)) == 3 }, 10*time.Second, 10*time.Millisecond)
			lagging.stop(true)
		case 8:
			c.restart(lagging)
		}
		require.NoError(t, c.writeRuleResult("r", evalTime(i), float64(i)))
		want = append(want, fmt.Sprint(evalTime(i).UnixMilli(), " ", i))
	}
	pairs := [][]*node{{c.nodes[0], c.nodes[1]}, {c.nodes[0], lagging}, {c.nodes[1], lagging}, c.nodes}
	requireUnchanged := func(when string) {
		t.Helper()
		for _, pair := range pairs {
			require.Equal(t, want, read(t, "r", pair...), when)
		}
	}
	poll.Until(t, func() bool { return len(read(t, "r", lagging)) == 5 }, 10*time.Second, 10*time.Millisecond)
	requireUnchanged("before")
	for i := range 10 {
		require.NoError(t, c.writeRuleResult("r", evalTime(i), stale))
		require.NoError(t, c.writeRuleResult("r", evalTime(i).Add(10*time.Second), stale),
			"stale marker from a group with different evaluation times")
		if i == 9 {
			want = append(want, fmt.Sprint(evalTime(9).Add(10*time.Second).UnixMilli(), " stale"))
		}
		require.NoError(t, c.writeRuleResult("r", evalTime(i), float64(i)))
		require.ErrorIs(t, c.writeRuleResult("r", evalTime(i), float64(i+100)), storage.ErrOutOfOrderSample)
	}
	requireUnchanged("after")

	// A replica that already has the sample counts toward the quorum, just like a replica that
	// stores it now. A single replica is not a quorum.
	c.nodes[1].stop(true)
	require.NoError(t, c.writeRuleResult("r", evalTime(9), 9))
	require.NoError(t, c.writeRuleResult("r", evalTime(11), 11))
	lagging.stop(true)
	for _, i := range []int{9, 11, 12} {
		require.True(t, errkind.Of(c.writeRuleResult("r", evalTime(i), 1)).Retry())
	}
}

// TestRulerTakeoverWithLaggingIngester repeats old evaluations while one ingester has not received
// any result since it was down. Query results must not change.
func TestRulerTakeoverWithLaggingIngester(t *testing.T) {
	c := newCluster(t, nil)
	lagging := c.nodes[2]
	begin := time.Now().Add(-15 * time.Minute).Truncate(time.Minute)
	evalTime := func(i int) time.Time { return begin.Add(time.Duration(i) * time.Minute) }
	var want []string
	for i := range 10 {
		if i == 3 {
			// A quorum does not include the slowest replica, which could still lack the last result.
			poll.Until(t, func() bool { return len(read(t, "r", lagging)) == 3 }, 10*time.Second,
				10*time.Millisecond)
			lagging.stop(true)
		}
		require.NoError(t, c.writeRuleResult("r", evalTime(i), float64(i)))
		want = append(want, fmt.Sprint(evalTime(i).UnixMilli(), " ", i))
	}
	c.restart(lagging)
	for i := 5; i < 10; i++ {
		v := float64(i)
		if i%2 == 0 {
			v = math.Float64frombits(value.StaleNaN)
		}
		require.NoError(t, c.writeRuleResult("r", evalTime(i), v))
	}
	poll.Until(t, func() bool { return len(read(t, "r", lagging)) == 8 }, 10*time.Second, 10*time.Millisecond)
	for _, other := range c.nodes[:2] {
		require.Equal(t, want, read(t, "r", other, lagging))
		require.Equal(t, want, read(t, "r", other))
	}
}

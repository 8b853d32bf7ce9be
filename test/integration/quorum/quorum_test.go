package quorum

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/distributor/replication"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/poll"
)

// load sends write requests back to back and records the acknowledged samples.
type load struct {
	c      *cluster
	base   int64
	series int

	mu      sync.Mutex
	acked   map[string]map[int64]bool
	written int
	failed  []string
	longest time.Duration
}

func seriesName(i int) labels.Labels {
	return labels.FromStrings("__name__", fmt.Sprintf("metric_%d", i%7), "instance", fmt.Sprint(i))
}

// run sends requests with one sample per series until ctx is done. A tenth of the series is
// replaced every 20 requests to simulate churn.
func (l *load) run(ctx context.Context) {
	for n := 0; ctx.Err() == nil; n++ {
		w := &prompb.WriteRequest{}
		at := l.base + int64(n)
		for i := range l.series {
			name := seriesName(i)
			if i%10 == 9 {
				name = seriesName(i + n/20*1000)
			}
			w.Timeseries = append(w.Timeseries, prompb.TimeSeries{
				Labels: prompb.FromLabels(name, nil), Samples: []prompb.Sample{{Timestamp: at, Value: float64(n)}},
			})
		}
		began := time.Now()
		resp := l.c.write(w)
		l.record(w, resp.Code, resp.Body.String(), time.Since(began))
	}
}

func (l *load) record(w *prompb.WriteRequest, code int, text string, took time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.written++
	l.longest = max(l.longest, took)
	if code != http.StatusOK {
		l.failed = append(l.failed, fmt.Sprint(code, " ", text))
		return
	}
	b := labels.NewScratchBuilder(2)
	for i := range w.Timeseries {
		name := w.Timeseries[i].ToLabels(&b, nil).String()
		if l.acked[name] == nil {
			l.acked[name] = map[int64]bool{}
		}
		l.acked[name][w.Timeseries[i].Samples[0].Timestamp] = true
	}
}

func (l *load) requests() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.written
}

// awaitRequests waits until n more requests have completed.
func (l *load) awaitRequests(n int) {
	from := l.requests()
	poll.Until(l.c.t, func() bool { return l.requests() >= from+n }, 30*time.Second, 2*time.Millisecond)
}

// underLoad runs scenario while a load writes to the cluster. It then checks that every
// acknowledged sample is stored in at least two zones.
func underLoad(t *testing.T, c *cluster, scenario func(l *load)) *load {
	l := &load{c: c, base: time.Now().UnixMilli() - 60_000, series: 100, acked: map[string]map[int64]bool{}}
	ctx, cancel := context.WithCancel(t.Context())
	var writing sync.WaitGroup
	writing.Go(func() { l.run(ctx) })
	func() {
		defer writing.Wait()
		defer cancel()
		l.awaitRequests(20)
		scenario(l)
		l.awaitRequests(20)
	}()
	l.check()
	return l
}

func (l *load) check() {
	t := l.c.t
	zones := map[string]map[int64]map[string]bool{}
	for _, n := range l.c.nodes {
		for name, stored := range n.storedSamples() {
			if zones[name] == nil {
				zones[name] = map[int64]map[string]bool{}
			}
			for at := range stored {
				if zones[name][at] == nil {
					zones[name][at] = map[string]bool{}
				}
				zones[name][at][n.member.Zone] = true
			}
		}
	}
	checked := 0
	for name, times := range l.acked {
		for at := range times {
			if len(zones[name][at]) < 2 {
				require.Failf(t, "acknowledged sample is not stored in a quorum of zones", "%s at %d is in zones %v",
					name, at, zones[name][at])
			}
			checked++
		}
	}
	require.Greater(t, checked, 3000)
	t.Logf("%d requests, %d samples acknowledged and stored by a quorum, slowest request %s, %v of %v "+
		"subrequests failed", l.written, checked, l.longest, l.c.metricSum(
		"duramen_replication_subrequest_failures_total"), l.c.metricSum("duramen_replication_subrequests_total"))
}

// TestRollingRestart restarts each ingester in turn, first gracefully and then abruptly. No write
// may fail.
func TestRollingRestart(t *testing.T) {
	c := newCluster(t, nil)
	l := underLoad(t, c, func(l *load) {
		for _, abrupt := range []bool{false, true} {
			for _, n := range c.nodes {
				n.stop(abrupt)
				l.awaitRequests(15)
				n.start()
				l.awaitRequests(15)
			}
		}
	})
	require.Empty(t, l.failed)
	require.Positive(t, c.metricSum("duramen_distributor_stale_series_total"),
		"the restarts must invalidate cached series references")
}

// TestRingChanges adds ingesters and makes one ingester read-only under load. No write may fail.
func TestRingChanges(t *testing.T) {
	c := newCluster(t, nil)
	l := underLoad(t, c, func(l *load) {
		for _, zone := range []string{"a", "b", "c"} {
			c.add(zone, 1)
			c.updateRing()
			l.awaitRequests(15)
		}
		c.nodes[1].member.State = ring.ReadOnly
		c.updateRing()
		l.awaitRequests(15)
	})
	require.Empty(t, l.failed)
}

// TestTwoIngestersDown stops two of three ingesters at the same time. Writes without a quorum must
// fail with 503, and no acknowledged sample may be lost.
func TestTwoIngestersDown(t *testing.T) {
	c := newCluster(t, func(cfg *replication.Config) { cfg.PushTimeout = 200 * time.Millisecond })
	l := underLoad(t, c, func(l *load) {
		c.nodes[0].stop(true)
		c.nodes[2].stop(true)
		l.awaitRequests(3)
		c.nodes[0].start()
		l.awaitRequests(10)
		c.nodes[2].start()
	})
	require.NotEmpty(t, l.failed)
	for _, text := range l.failed {
		// The error can refer to only a part of the request, so the total is not always 100.
		require.Regexp(t, `^503 no quorum for \d+ of \d+ samples: [01] of 3 replicas responded, 2 required; ingester-`,
			text)
	}
}

// TestUnresponsiveIngester makes the connection to one ingester hang under load. No write may fail,
// and the bytes in flight must stay within the limit.
func TestUnresponsiveIngester(t *testing.T) {
	const inflight = 1 << 20
	c := newCluster(t, func(cfg *replication.Config) { cfg.MaxInflightBytes = inflight })
	l := underLoad(t, c, func(l *load) {
		c.nodes[1].proxy.hang(true)
		peak := 0.0
		until := time.Now().Add(1500 * time.Millisecond)
		for time.Now().Before(until) {
			l.awaitRequests(1)
			peak = max(peak, c.metricSum("duramen_replication_inflight_bytes"))
		}
		c.nodes[1].proxy.hang(false)
		t.Logf("peak of %v bytes in flight", peak)
		require.Positive(t, peak)
		require.LessOrEqual(t, peak, float64(inflight))
	})
	require.Empty(t, l.failed)
}

// TestRejectionReportsReasonAndReplicas writes a sample that every replica rejects permanently. The
// response must contain the reason and the number of replicas that stored the sample.
func TestRejectionReportsReasonAndReplicas(t *testing.T) {
	c := newCluster(t, nil)
	now := time.Now().UnixMilli()
	write := func(at ...int64) (int, string) {
		w := &prompb.WriteRequest{}
		for i, at := range at {
			w.Timeseries = append(w.Timeseries, prompb.TimeSeries{
				Labels:  prompb.FromLabels(seriesName(i), nil),
				Samples: []prompb.Sample{{Timestamp: at, Value: float64(at)}},
			})
		}
		resp := c.write(w)
		return resp.Code, resp.Body.String()
	}
	code, _ := write(now, now)
	require.Equal(t, http.StatusOK, code)
	code, text := write(now+1, now-10*3600_000)
	require.Equal(t, http.StatusBadRequest, code)
	require.Contains(t, text, "1 of 2 samples were discarded, the rest were stored\ntoo_old: 1 samples, for example {")
	require.Contains(t, text, "stored_replicas: 0 of 3")
	// The write returned after a quorum, so wait until the slowest replica has stored the new
	// sample too.
	for _, n := range c.nodes {
		poll.Until(t, func() bool {
			return n.storedSamples()[seriesName(0).String()][now+1]
		}, 5*time.Second, time.Millisecond)
		require.Len(t, n.storedSamples()[seriesName(1).String()], 1)
	}
}

package selfmonitoring

import (
	"context"
	"errors"
	"log/slog"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/ring/memberrpc"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/simnet"
)

const (
	sumOfMembers   = `sum(level)`
	peakOfMember   = `max_over_time(level[5m])`
	peakOfCluster  = `sum(max_over_time(level[5m]))`
	notResponding  = `duramen_health_check_status{check="responds"} > 0`
	ambiguousMatch = `level + on () level`
)

// testCluster has the evaluating member "a" and the remote member "b". Their gauges have the values 1 and 2.
type testCluster struct {
	*Cluster

	t      *testing.T
	skew   time.Duration // of the clock of the evaluation times
	remote ring.Member
	calls  atomic.Int32 // that b has received
	failed atomic.Bool  // makes the calls to b fail
}

func newTestCluster(t *testing.T, remoteServes bool) *testCluster {
	c := &testCluster{t: t, remote: ring.Member{ID: "b", Address: "10.0.0.2:1", State: ring.Active, Reachable: true}}
	network := simnet.New()
	listener, err := network.Attach("10.0.0.2").Listen(t.Context(), "tcp", c.remote.Address)
	require.NoError(t, err)
	server := grpc.NewServer(grpc.ForceServerCodecV2(rpcframe.Codec{}), grpc.StreamInterceptor(c.intercept))
	b := memberrpc.New("b", nil, nil)
	if remoteServes {
		recentWithLevel(t, "b", 2).Serve(b)
	}
	b.Register(server)
	go server.Serve(listener)
	t.Cleanup(server.Stop)

	pool, err := grpcpool.New(grpcpool.Config{SilenceTimeout: time.Minute}, nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	pool.Dial = network.Attach("10.0.0.1").Dial
	t.Cleanup(func() { require.NoError(t, pool.Close()) })
	a, local := memberrpc.New("a", c, pool), recentWithLevel(t, "a", 1)
	local.Serve(a)
	c.Cluster = NewCluster(local, a, func() time.Time { return time.Now().Add(c.skew) })
	return c
}

// recentWithLevel returns a store with samples for the next 20 minutes.
func recentWithLevel(t *testing.T, instance string, level float64) *Recent {
	r, err := NewRecent([]rulefmt.RuleGroup{{Rules: []rulefmt.Rule{
		{Expr: sumOfMembers},
		{Expr: peakOfMember},
		{Expr: peakOfCluster},
		{Expr: notResponding},
		{Expr: ambiguousMatch},
	}}})
	require.NoError(t, err)
	reg := prometheus.NewRegistry()
	promauto.With(reg).NewGauge(prometheus.GaugeOpts{Name: "level"}).Set(level)
	families, err := reg.Gather()
	require.NoError(t, err)
	for minute := range 20 {
		r.Record(time.Now().Add(time.Duration(minute)*time.Minute), labels.FromStrings("instance", instance), families)
	}
	return r
}

func (c *testCluster) intercept(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if c.calls.Add(1); c.failed.Load() {
		return errors.New("not ready")
	}
	return next(srv, s)
}

func (c *testCluster) Ring() *ring.Ring {
	entries := []ring.Entry{ring.MemberEntry(ring.Member{ID: "a", State: ring.Active}), ring.MemberEntry(c.remote)}
	return ring.New(ring.Config{ReplicationFactor: 1}, nil, entries, c.now())
}

// after advances the time, and returns the values of an expression by instance.
func (c *testCluster) after(wait time.Duration, expr string) map[string]float64 {
	time.Sleep(wait)
	vector, err := c.Query(c.t.Context(), expr, c.now())
	require.NoError(c.t, err)
	values := map[string]float64{}
	for _, s := range vector {
		values[s.Metric.Get("instance")] += s.F
	}
	clear(vector) // The caller owns the vector.
	return values
}

func TestClusterCombinesMembersWithOneCall(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newTestCluster(t, true)
		_, err := c.Query(t.Context(), ambiguousMatch, c.now())
		require.ErrorContains(t, err, "many-to-many")
		for range 2 {
			require.Equal(t, map[string]float64{"": 3}, c.after(0, sumOfMembers))
			require.Equal(t, map[string]float64{"a": 1, "b": 2}, c.after(0, peakOfMember))
			require.Equal(t, map[string]float64{"": 2}, c.after(0, peakOfCluster), "the largest value counts")
		}
		require.EqualValues(t, 1, c.calls.Load())

		c.after(maxLag+time.Second, sumOfMembers)
		require.Len(t, c.results, 1)
	})
}

func TestClusterToleratesDifferentClocks(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newTestCluster(t, true)
		for _, c.skew = range []time.Duration{time.Hour, -time.Hour} {
			require.Len(t, c.after(0, peakOfMember), 2)
			require.True(t, c.Covers(peakOfMember, c.now().Add(-maxLag)))
			require.False(t, c.Covers(peakOfMember, c.now().Add(-maxLag-1)))
			require.False(t, c.Covers("other", c.now()))
		}
	})
}

func TestClusterReportsLiveMemberThatDoesNotRespond(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newTestCluster(t, true)
		require.Contains(t, c.after(0, peakOfMember), "b")
		c.failed.Store(true)
		require.Contains(t, c.after(maxReportAge, peakOfMember), "b", "one failed call must not resolve alerts")
		require.NotContains(t, c.after(time.Second, peakOfMember), "b")
		require.Empty(t, c.after(maxSilence-maxReportAge-2*time.Second, notResponding))
		require.Equal(t, map[string]float64{"b": 2}, c.after(time.Second, notResponding))

		c.failed.Store(false)
		require.Empty(t, c.after(time.Second, notResponding))
	})
}

func TestClusterDoesNotCountDowntimeAsSilence(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newTestCluster(t, true)
		c.failed.Store(true)
		require.Empty(t, c.after(0, notResponding))
		c.remote.Reachable = false
		require.Empty(t, c.after(maxSilence, notResponding))
		c.remote.Reachable = true
		require.Empty(t, c.after(maxSilence-time.Second, notResponding))
	})
}

func TestClusterIgnoresMemberOfEarlierRelease(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newTestCluster(t, false)
		require.Equal(t, map[string]float64{"a": 1}, c.after(0, peakOfMember))
		require.Empty(t, c.after(maxSilence, notResponding))
	})
}

func TestClusterForgetsMemberThatHasLeft(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newTestCluster(t, true)
		require.Contains(t, c.after(0, peakOfMember), "b")
		c.remote.State = ring.Left
		require.NotContains(t, c.after(time.Second, peakOfMember), "b")
	})
}

func TestClusterDoesNotCacheCanceledEvaluation(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newTestCluster(t, true)
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		for range 20 { // A canceled query gets its turn at random.
			_, err := c.Query(ctx, peakOfMember, c.now())
			require.ErrorIs(t, err, context.Canceled)
		}
		require.Len(t, c.after(0, peakOfMember), 2)
	})
}

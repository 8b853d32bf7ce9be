package ha

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/distributor/hapair"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ring/gossip"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/clustertest"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

var full = flag.Bool("ha.full", false, "Use scrape intervals of 15 and 60 seconds, and kill the leader every minute.")

const (
	tenantID = "team-a"
	// lostAtFailover is the sample time for which neither replica is stored: the rest of the old
	// leader's lease, and the gap after it.
	lostAtFailover = 15 * time.Second
)

// duramenBinary is the path of the server binary, which TestMain builds once for all tests.
var duramenBinary string

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	var err error
	if duramenBinary, err = process.Build(context.Background(), false); err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
	goleak.VerifyTestMain(m)
}

type scenario struct {
	clustered bool
	targets   int
	interval  time.Duration
	// healthy is the time before the first kill.
	healthy time.Duration
	kills   int
}

func TestFailover(t *testing.T) {
	scenarios := map[string]scenario{
		"single node": {false, 2, time.Second, 5 * time.Second, 1},
		"cluster":     {true, 2, time.Second, 5 * time.Second, 1},
	}
	if *full {
		scenarios = map[string]scenario{
			"single node, one target every 15s": {false, 1, 15 * time.Second, 90 * time.Second, 4},
			"cluster, 10 targets every 15s":     {true, 10, 15 * time.Second, 90 * time.Second, 4},
			"single node, one target every 60s": {false, 1, time.Minute, 130 * time.Second, 3},
		}
	}
	for name, s := range scenarios {
		t.Run(name, func(t *testing.T) {
			t.Parallel() // The scenarios mostly wait.
			s.run(t)
		})
	}
}

func (s scenario) run(t *testing.T) {
	var c *cluster.Cluster
	var writeURLs []string
	if s.clustered {
		c = startCluster(t)
		for _, n := range c.With("distributor") {
			writeURLs = append(writeURLs, n.URL())
		}
	} else {
		writeURLs = []string{processtest.Duramen(t, duramenBinary, t.TempDir()).URL}
	}
	reader := client.Duramen(writeURLs[0], tenantID)
	defer reader.CloseIdle()

	begin := client.Now()
	p := startPair(t, s, writeURLs)
	s.awaitSamples(t, reader, begin, begin)
	require.NoError(t, service.Wait(t.Context(), s.healthy))
	if s.clustered {
		awaitLeaseLimits(t, c)
	}

	var killedAt time.Time
	for kill := range s.kills {
		require.NoError(t, service.Wait(t.Context(), time.Until(killedAt.Add(time.Minute))))
		name := leader(t, reader)
		p.degraded.Store(true)
		p.replicas[name].Kill()
		killedAt = time.Now()
		if s.clustered && kill == 0 {
			replaceDisk(t, c, c.With("ingester")[2])
		}
		if kill == s.kills-1 {
			s.awaitSamples(t, reader, begin, killedAt.Add(clockSkew).UnixMilli())
			require.NotEqual(t, name, leader(t, reader))
			break
		}

		require.NoError(t, service.Wait(t.Context(), time.Until(killedAt.Add(35*time.Second))))
		p.replicas[name].start(t)
		p.degraded.Store(false)
	}

	s.checkSamples(t, reader, begin)
	p.checkResponses(t)
	for _, r := range p.replicas {
		require.NotContains(t, r.LogTail(1<<20), "non-recoverable error")
	}
}

// startCluster starts three ingesters and two distributors. The first distributor is also the querier.
func startCluster(t *testing.T) *cluster.Cluster {
	return clustertest.Start(t, cluster.Config{
		Binary: duramenBinary, Dir: t.TempDir(),
		Members: []cluster.Member{
			{Name: "a-0", Target: "ingester", Zone: "a"},
			{Name: "b-0", Target: "ingester", Zone: "b"},
			{Name: "c-0", Target: "ingester", Zone: "c"},
			{Name: "front", Target: "distributor,querier,store-gateway"},
			{Name: "writer", Target: "distributor"},
		},
	})
}

// awaitLeaseLimits waits until every member knows a lease limit of every voter. One gossip message can
// miss a member, and a voter with an empty disk can learn its earlier limit from any member.
func awaitLeaseLimits(t *testing.T, c *cluster.Cluster) {
	for _, n := range c.Nodes {
		member := client.Duramen(n.URL(), tenantID)
		t.Cleanup(member.CloseIdle)
		poll.Until(t, func() bool {
			response, err := member.Get(t.Context(), "/ring")
			var page gossip.RingPage
			if err != nil || json.Unmarshal([]byte(response.Body), &page) != nil {
				return false
			}
			voters := slices.DeleteFunc(page.Members, func(m gossip.RingMember) bool { return m.LeasedUntil == 0 })
			return len(voters) == len(c.With("ingester"))
		}, processtest.StartTimeout, 100*time.Millisecond, "%s lacks a lease limit", n.Name)
	}
}

// replaceDisk restarts a voter with an empty disk. The voter must learn from the ring that it has
// leased time before.
func replaceDisk(t *testing.T, c *cluster.Cluster, n *cluster.Node) {
	n.Kill()
	require.DirExists(t, n.Data())
	require.NoError(t, os.RemoveAll(n.Data()))
	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	require.NoError(t, c.Start(ctx, n))
	poll.Until(t, func() bool { return strings.Contains(n.LogTail(1<<20), "replaces an HA voter") },
		processtest.StartTimeout, 100*time.Millisecond)
}

func leader(t *testing.T, c *client.Client) string {
	response, err := c.Get(t.Context(), "/api/v1/ha_pairs")
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, response.Status)
	var status hapair.Status
	require.NoError(t, json.Unmarshal([]byte(response.Body), &status))
	require.Len(t, status.Pairs, 1)
	require.Equal(t, "prod", status.Pairs[0].Cluster)
	require.Contains(t, []string{"a", "b"}, status.Pairs[0].Leader)
	return status.Pairs[0].Leader
}

func samples(t *testing.T, c *client.Client, begin int64) ([]client.Series, error) {
	end := client.Now() + clockSkew.Milliseconds()
	return c.Samples(t.Context(), "clock_total", end, end-begin)
}

// awaitSamples waits until every target has a sample after the given time.
func (s scenario) awaitSamples(t *testing.T, c *client.Client, begin, after int64) {
	poll.Until(t, func() bool {
		all, err := samples(t, c, begin)
		for _, series := range all {
			if series.Values[len(series.Values)-1].T <= after {
				return false
			}
		}
		return err == nil && len(all) >= s.targets
	}, processtest.StartTimeout+2*s.interval, 500*time.Millisecond)
}

// checkSamples checks that each target has one series, without resets and with short gaps.
func (s scenario) checkSamples(t *testing.T, c *client.Client, begin int64) {
	all, err := samples(t, c, begin)
	require.NoError(t, err)
	require.Len(t, all, s.targets)

	var longest time.Duration
	var switches int
	for _, series := range all {
		require.Equal(t, "prod", series.Metric["cluster"])
		require.NotContains(t, series.Metric, "__replica__")
		// The value is the real time of the scrape, so its distance from the timestamp shows the replica.
		fromB := func(p client.Point) bool { return p.T-int64(p.V) > 0 }
		switches = 0
		for i := 1; i < len(series.Values); i++ {
			previous, next := series.Values[i-1], series.Values[i]
			require.Greater(t, next.V, previous.V, "false counter reset at %d", next.T)
			gap := time.Duration(next.T-previous.T) * time.Millisecond
			longest = max(longest, gap)
			if fromB(previous) != fromB(next) {
				switches++
				require.GreaterOrEqual(t, gap, 5*time.Second, "the replicas interleave at %d", next.T)
			}
		}
		require.Positive(t, switches)
	}

	t.Logf("%d kills, %d switches, no reset, longest gap %s", s.kills, switches, longest)
	if *full {
		require.LessOrEqual(t, longest, 3*s.interval, "more than two scrapes are missing")
	} else {
		// A killed Prometheus also loses its queue, and a busy machine delays scrapes.
		require.LessOrEqual(t, longest, lostAtFailover+5*s.interval)
	}
}

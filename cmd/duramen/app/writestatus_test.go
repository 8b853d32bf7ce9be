package app

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/ruler/rulercluster"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/poll"
)

// startWithoutListener starts a node that can run in a synctest bubble, and returns its stop function.
func startWithoutListener(t *testing.T, cfg Config, host Host) (*node, func()) {
	n := &node{t: t, log: &logBuffer{}, url: "http://localhost"}
	var err error
	n.App, err = NewOnHost(cfg, n.log, host)
	require.NoError(t, err)
	listener := slices.IndexFunc(n.components, func(p builtComponent) bool { return p.name == "http server" })
	n.components[listener].service = service.NewService("http server", service.Phases{})
	n.client = &http.Client{Transport: handlerTransport{n.http.Handler}}

	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- n.Run(ctx) }()
	poll.Until(t, n.started.Load, time.Minute, time.Second)
	return n, func() {
		cancel()
		require.NoError(t, <-ended)
	}
}

// TestRulesWaitForTheBacklog runs a single node with default settings through an outage of 8 minutes.
func TestRulesWaitForTheBacklog(t *testing.T) {
	const scrapeInterval = 15 * time.Second
	for _, outage := range []string{"restart", "full disk"} {
		t.Run(outage, func(t *testing.T) {
			file := writeFile(t, `groups: [{name: g, rules: [
				{alert: Silent, expr: "absent_over_time(heartbeat[1m])"},
				{record: heartbeats, expr: "sum(count_over_time(heartbeat[1m])) or vector(0)"}]}]`)
			cfg := testConfig(t.TempDir(), "-ruler.rule-files="+file)
			var diskFull atomic.Bool
			volumeSpace := func(string) (free, size int64, err error) {
				if diskFull.Load() {
					return 0, 100 << 30, nil
				}
				return 50 << 30, 100 << 30, nil
			}

			faketime.Test(t, func(t *testing.T) {
				n, stop := startWithoutListener(t, cfg, Host{VolumeSpace: volumeSpace})
				defer func() { stop() }()
				next := time.Now()
				// send acts as a remote-write client for the duration d. It retries failed writes
				// and sends its backlog at three times the scrape rate.
				send := func(d time.Duration) {
					for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(scrapeInterval / 3) {
						if !next.After(time.Now()) &&
							n.push("/api/v1/push", "", "heartbeat", 1, next).status == http.StatusOK {
							next = next.Add(scrapeInterval)
						}
					}
				}

				send(4 * time.Minute)
				if outage == "restart" {
					stop()
					time.Sleep(8 * time.Minute)
					n, stop = startWithoutListener(t, cfg, Host{VolumeSpace: volumeSpace})
				} else {
					diskFull.Store(true)
					send(8 * time.Minute)
					diskFull.Store(false)
				}
				time.Sleep(10 * time.Second)
				send(5 * time.Minute)

				at := time.Now().Add(-2 * time.Minute)
				require.Equal(t, "13", n.query("", "count_over_time(heartbeats[13m])", at))
				require.Equal(t, "4", n.query("", "min_over_time(heartbeats[13m])", at))
				require.Equal(t, "0", n.query("", "sum(count_over_time(ALERTS[13m])) or vector(0)", at))
			})
		})
	}
}

func TestRulerWaitsWhileNoDistributorRuns(t *testing.T) {
	c := newCluster(t)
	for _, role := range []string{roleIngester, roleDistributor, roleRuler} {
		c.start(role+"-0", "", role, "-ring.replication-factor=1")
	}
	c.waitActive()
	ruler := c.nodes["ruler-0"]
	cluster := rulercluster.New(ruler.ring, ruler.members, "")
	require.Equal(t, http.StatusOK, c.nodes["distributor-0"].push("/api/v1/push", "team-a", "up", 1, time.Now()).status)
	poll.Until(t, func() bool {
		reports := cluster.WriteStatus(t.Context(), true)
		return len(reports) == 1 && reports[0].Uptime > 0 && reports[0].Tenants["team-a"].LastAccepted > 0
	}, time.Minute, 10*time.Millisecond)
	require.WithinDuration(t, time.Now(), cluster.CreatedAt(), 10*time.Minute)

	stored := ruler.do("POST", "/api/v1/rules/ns", strings.NewReader(ruleGroup), tenant.HeaderName, "team-a")
	require.Equal(t, http.StatusAccepted, stored.status, stored.body)
	var first time.Time
	poll.Until(t, func() bool { // Several evaluations leave time for a poll of the distributor.
		groups := ruler.ruler.Groups("")
		if len(groups) == 1 && first.IsZero() {
			first = groups[0].EvaluatedUpTo
		}
		return !first.IsZero() && groups[0].EvaluatedUpTo.Sub(first) >= 2*time.Second
	}, time.Minute, 10*time.Millisecond)
	require.Len(t, cluster.GroupProgress(t.Context()), 1)

	c.nodes["distributor-0"].stop()
	poll.Until(t, func() bool {
		return strings.Contains(ruler.do("GET", "/api/v1/rule_groups", nil, tenant.HeaderName, "team-a").body,
			"no distributor is accepting writes")
	}, time.Minute, 10*time.Millisecond)
}

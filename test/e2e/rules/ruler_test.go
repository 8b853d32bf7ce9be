package rules

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/clustertest"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// interval is the evaluation interval of the rule groups in these tests.
const interval = 2 * time.Second

// group returns a rule group in YAML that records one sample per evaluation, and has an alert that
// reads the sample.
func group(name string) string {
	return fmt.Sprintf(`
name: %[1]s
interval: %[2]s
query_offset: 0s
rules:
  - {record: heartbeat, expr: vector(7), labels: {group: %[1]s}}
  - alert: Recorded
    expr: heartbeat{group="%[1]s"} == 7
    for: 4s
    annotations: {summary: "It is {{ $value }}."}
`, name, interval)
}

func store(t *testing.T, c *client.Client, namespace, definition string) {
	t.Helper()
	url := strings.TrimSuffix(c.QueryURL, "/prometheus") + "/prometheus/config/v1/rules/" + namespace
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, url, strings.NewReader(definition))
	require.NoError(t, err)
	req.Header.Set("X-Scope-OrgID", "team-a")
	res, err := c.HTTP.Do(req)
	require.NoError(t, err)
	require.NoError(t, res.Body.Close())
	require.Equal(t, http.StatusAccepted, res.StatusCode)
}

// firing returns the number of healthy firing rules. complete is false if the response had
// warnings, for example because a ruler did not respond.
func firing(t *testing.T, c *client.Client) (count int, complete bool) {
	t.Helper()
	complete = true
	c.OnWarning = func(string) { complete = false }
	var resp struct {
		Groups []struct {
			Rules []struct{ State, Health string }
		}
	}
	require.NoError(t, c.GetAPI(t.Context(), "/api/v1/rules?type=alert", &resp))
	for _, g := range resp.Groups {
		for _, r := range g.Rules {
			if r.State == "firing" && r.Health == "ok" {
				count++
			}
		}
	}
	return count, complete
}

// A rule that is stored through the API must be evaluated. Its results must be queryable, and the
// rules API must show its state.
func TestRuleOnSingleNode(t *testing.T) {
	t.Parallel()
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	node := processtest.Duramen(t, binary, t.TempDir())
	c := client.Duramen(node.URL, "team-a")
	defer c.CloseIdle()
	store(t, c, "first", group("a"))
	poll.Until(t, func() bool {
		count, _ := firing(t, c)
		return count == 1
	}, time.Minute, 50*time.Millisecond)
	series, err := c.Samples(t.Context(), "heartbeat", client.Now(), time.Minute.Milliseconds())
	require.NoError(t, err)
	require.Len(t, series, 1)
	require.EqualValues(t, 7, series[0].Values[0].V)
	series, err = c.Samples(t.Context(), `ALERTS{alertstate="firing"}`, client.Now(), time.Minute.Milliseconds())
	require.NoError(t, err)
	require.Len(t, series, 1)
	require.Equal(t, "Recorded", series[0].Metric["alertname"])
}

// takeoverTimeout is the maximum time until another ruler resumes a rule group after its owner is
// killed.
const takeoverTimeout = time.Minute

// If a ruler is killed, the remaining rulers must take over its groups. No evaluation may be
// missing, and firing alerts must not be interrupted.
func TestTakeoverAfterRulerIsKilled(t *testing.T) {
	t.Parallel()
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	cfg := cluster.Config{Binary: binary, Dir: t.TempDir()}
	for _, zone := range []string{"a", "b", "c"} {
		cfg.Members = append(cfg.Members, cluster.Member{Name: "node-" + zone + "-0", Target: "all", Zone: zone})
	}
	all, err := cluster.New(cfg)
	require.NoError(t, err)
	t.Cleanup(func() {
		all.Close()
		require.Empty(t, all.FaultsInLogs())
	})
	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	require.NoError(t, all.Start(ctx, all.Nodes...))
	require.NoError(t, all.AwaitConnected(ctx))

	const groups = 12 // enough for every ruler to own some groups
	c := client.Duramen(all.Nodes[0].URL(), "team-a")
	defer c.CloseIdle()
	for i := range groups {
		store(t, c, "many", group(fmt.Sprintf("g%d", i)))
	}
	everythingFires := func() bool {
		count, complete := firing(t, c)
		return complete && count == groups
	}
	poll.Until(t, everythingFires, time.Minute, 50*time.Millisecond)
	begin := client.Now()

	killed := time.Now()
	all.Nodes[2].Kill()
	evaluated := func(since time.Time) func() bool {
		return func() bool {
			var newest []struct{ Value client.Point }
			require.NoError(t, c.Query(t.Context(), "timestamp(heartbeat)", client.Now(), &newest))
			for _, s := range newest {
				if s.Value.V < float64(since.UnixMilli())/1000 {
					return false
				}
			}
			return len(newest) == groups
		}
	}
	poll.Until(t, evaluated(killed), takeoverTimeout, 50*time.Millisecond)
	t.Logf("all groups resumed %s after the kill", time.Since(killed).Round(100*time.Millisecond))
	require.NoError(t, all.Start(ctx, all.Nodes[2]))
	back := time.Now()
	poll.Until(t, evaluated(back.Add(5*interval)), time.Minute, 50*time.Millisecond)

	stopped := time.Now()
	require.NoError(t, all.Nodes[1].Terminate(processtest.StartTimeout))
	poll.Until(t, evaluated(stopped), takeoverTimeout, 50*time.Millisecond)
	t.Logf("all groups resumed %s after the graceful stop of another ruler",
		time.Since(stopped).Round(100*time.Millisecond))

	now := client.Now()
	for _, selector := range []string{"heartbeat", `ALERTS{alertstate="firing"}`} {
		series, err := c.Samples(t.Context(), selector, now, now-begin)
		require.NoError(t, err)
		require.Len(t, series, groups)
		for _, s := range series {
			for i := range s.Values[1:] {
				require.Equal(t, interval.Milliseconds(), s.Values[i+1].T-s.Values[i].T, "%v after %s",
					s.Metric, time.UnixMilli(s.Values[i].T))
			}
		}
	}
}

// A dead ruler may have the only copy of rules that the bucket has lost. If no other ruler responds, the API must
// therefore keep warning after the heartbeat timeout.
func TestAPIWarnsWhileAllRulersAreDead(t *testing.T) {
	t.Parallel()
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	all := clustertest.Start(t, cluster.Config{
		Binary: binary, Dir: t.TempDir(), Args: []string{"-ring.replication-factor=1"},
		Members: []cluster.Member{
			{Name: "node-0", Target: "distributor,ingester,querier,store-gateway"}, {Name: "ruler-0", Target: "ruler"},
		},
	})
	c := client.Duramen(all.Nodes[0].URL(), "team-a")
	defer c.CloseIdle()
	awaitRuler := func(state string) {
		poll.Until(t, func() bool {
			count, err := c.Metric(t.Context(), "duramen_ring_members", `role="ruler"`, `state="`+state+`"`)
			return err == nil && count == 1
		}, 2*time.Minute, 100*time.Millisecond, "the ruler is %s", state)
	}
	complete := func() bool {
		_, complete := firing(t, c)
		return complete
	}
	awaitRuler("ACTIVE")
	poll.Until(t, complete, time.Minute, 50*time.Millisecond)

	all.Nodes[1].Kill()
	awaitRuler("DEAD")
	require.False(t, complete())
}

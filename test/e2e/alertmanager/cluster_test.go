package alertmanager

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/clustertest"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

const allowLoopback = "-ruler.receiver-allowed-networks=127.0.0.0/8"

func threeZones() (members []cluster.Member) {
	for _, zone := range []string{"a", "b", "c"} {
		members = append(members, cluster.Member{Name: zone + "-0", Target: "all", Zone: zone})
	}
	return members
}

func startCluster(t *testing.T, members []cluster.Member, args ...string) *cluster.Cluster {
	c := clustertest.Start(t, cluster.Config{Binary: duramenBinary, Dir: t.TempDir(), Members: members, Args: args})
	ctx, cancel := context.WithTimeout(t.Context(), processtest.StartTimeout)
	defer cancel()
	if len(members) > 1 {
		require.NoError(t, c.AwaitConnected(ctx))
	}
	return c
}

func TestQuerierForwardsToRulers(t *testing.T) {
	t.Parallel()
	webhook := startWebhook(t)
	c := startCluster(t, append(threeZones(), cluster.Member{Name: "querier", Target: "querier"}), allowLoopback)
	a := api{t, c.Nodes[3].URL(), "a"}
	a.send(http.StatusNotFound, http.MethodGet, configPath, "")
	a.setConfig(webhookConfig(webhook.address, "0s"))
	require.Contains(t, a.send(http.StatusBadRequest, http.MethodPost, configPath,
		"alertmanager_config: 'route: {wrong: 1}'").Body, "line 1")
	id := a.silence("Muted")
	for _, n := range c.Nodes {
		require.Equal(t, "active", api{t, n.URL(), "a"}.silenceState(id), n.Name)
		api{t, n.URL(), "b"}.send(http.StatusNotFound, http.MethodGet, v2Path+"/silence/"+id, "")
	}
	require.Contains(t, a.get("/api/v1/notifications/route?labels="+url.QueryEscape(`{"alertname":"Muted"}`)), id)

	a.addRule("Firing")
	webhook.await(t, 1, "Firing")
	require.Empty(t, a.awaitHistory(1)[0].Error)
	a.send(http.StatusOK, http.MethodPost, "/api/v1/notifications/test?receiver=team", "")
	require.Len(t, webhook.containing("TestNotification"), 1)

	backtest := decode[struct {
		Firings       int
		Notifications map[string]int
	}](a, http.MethodPost, "/api/v1/rule_preview?"+url.Values{
		"rule": {"{alert: Noon, expr: hour() == 12}"}, "interval": {"5m"},
		"start": {"2020-01-01T00:00:00Z"}, "end": {"2020-01-04T00:00:00Z"},
	}.Encode(), "")
	require.Equal(t, 3, backtest.Firings)
	require.Equal(t, map[string]int{"team": 6}, backtest.Notifications, "each firing is also resolved")
}

func TestKillingSenderDelaysNotification(t *testing.T) {
	slow(t)
	const groupWait, maxDelay = 6 * time.Second, 15 * time.Second
	for name, whileSending := range map[string]bool{"before sending": false, "while sending": true} {
		t.Run(name, func(t *testing.T) {
			webhook := startWebhook(t)
			c := startCluster(t, threeZones(), allowLoopback)
			a := api{t, c.Nodes[0].URL(), "a"}
			a.setConfig(webhookConfig(webhook.address, groupWait.String()))
			a.postAlert("First")
			sender := a.awaitHistory(1)[0].Member
			i := slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return n.Name == sender })
			require.GreaterOrEqual(t, i, 0, sender)
			a.url = c.Nodes[(i+1)%len(c.Nodes)].URL()

			webhook.stallNext.Store(whileSending)
			due, attempts := time.Now().Add(groupWait), 1
			a.postAlert("Second")
			id := a.silence("Muted") // A change returns after an exchange, so the replicas also have the alert.
			if whileSending {
				webhook.await(t, 1, "Second")
				attempts++
			}
			require.NoError(t, c.Nodes[i].Crash())
			webhook.await(t, attempts, "Second")
			t.Logf("the notification was delayed by %s", time.Since(due))
			require.LessOrEqual(t, time.Since(due), maxDelay)
			require.NotEqual(t, sender, a.awaitHistory(2)[0].Member)
			require.Equal(t, "active", a.silenceState(id))

			a.postAlert("Third") // A duplicate from the last replica would be due before this notification.
			webhook.await(t, 1, "Third")
			require.Len(t, webhook.containing("First"), 1)
			require.Len(t, webhook.containing("Second"), attempts)
		})
	}
}

func TestSelfMonitoringNotifiesWithoutStorage(t *testing.T) {
	slow(t)
	for _, test := range []struct {
		name, alert string
		members     []cluster.Member
	}{
		{"single node", "DuramenBucketUnavailable", threeZones()[:1]},
		{"cluster", "DuramenBucketUnavailable", threeZones()},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			webhook := startWebhook(t)
			c := startCluster(t, test.members,
				"-ruler.alertmanager-config-file="+writeFile(t, webhookConfig(webhook.address, "0s")))

			// With this limit, every write to a file fails, even for root. The logs also end here.
			for _, n := range c.Nodes {
				require.NoError(t, unix.Prlimit(n.PID(), unix.RLIMIT_FSIZE, &unix.Rlimit{}, nil))
			}
			require.NoError(t, os.Rename(c.Bucket(), c.Bucket()+".moved"))
			require.NoError(t, os.WriteFile(c.Bucket(), nil, 0o600))

			began := time.Now()
			poll.Until(t, func() error {
				messages := slices.DeleteFunc(webhook.containing(test.alert), func(m string) bool {
					return !strings.Contains(m, `"check":"bucket"`)
				})
				for _, n := range c.Nodes {
					require.True(t, n.Running(), n.Name)
					instance := n.Name
					if len(c.Nodes) == 1 {
						instance = strings.TrimPrefix(n.URL(), "http://")
					}
					if !strings.Contains(fmt.Sprint(messages), `"instance":"`+instance+`"`) {
						return fmt.Errorf("no alert of %s is in %v", instance, webhook.containing(""))
					}
				}
				return nil
			}, 10*time.Minute, time.Second)
			t.Logf("the alerts arrived after %s", time.Since(began))
		})
	}
}

package app

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/chunkstore/bucket/identity"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/test/poll"
)

// buildAt returns a build with the given version and format level.
func buildAt(release string, level int) version.Info {
	b := version.Read()
	b.Version, b.FormatLevel = release, level
	return b
}

func (n *node) upgradeStatus() (s admin.UpgradeStatus) {
	n.t.Helper()
	res := n.do(http.MethodGet, "/api/v1/upgrade", nil)
	require.Equal(n.t, http.StatusOK, res.status, res.body)
	require.NoError(n.t, json.Unmarshal([]byte(res.body), &s))
	return s
}

// requireRefusesToStart checks that a process exits because the bucket is too new.
func requireRefusesToStart(t *testing.T, cfg Config, build version.Info) {
	t.Helper()
	a, err := newApp(cfg, io.Discard, environment{reg: prometheus.NewRegistry(), build: build})
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	err = a.Run(ctx)
	require.ErrorIs(t, err, identity.ErrNewerFormat)
	require.ErrorContains(t, err, fmt.Sprintf(
		"finalized at format level %d, but this release of Duramen supports only level %d",
		build.FormatLevel+1, build.FormatLevel))
}

func TestSingleNodeRollsBackUntilFinalized(t *testing.T) {
	cfg, older, newer := testConfig(t.TempDir()), buildAt("1.0.0", 1), buildAt("1.1.0", 2)
	startBuild(t, cfg, older).stop()
	n := startBuild(t, cfg, newer)
	require.Equal(t, admin.UpgradeStatus{
		FinalizedLevel: 1, SupportedLevel: 2, Versions: map[string][]string{"1.1.0": {"local"}},
	}, n.upgradeStatus())
	require.Contains(t, n.do(http.MethodGet, "/metrics", nil).body, "duramen_bucket_pending_format_levels 1")
	require.Contains(t, n.log.String(), "upgrade is not finalized")
	for _, unconfirmed := range []string{"", "?level=1", "?level=3"} {
		res := n.do(http.MethodPost, "/api/v1/upgrade/finalize"+unconfirmed, nil)
		require.Equal(t, http.StatusBadRequest, res.status, res.body)
	}
	n.stop()
	startBuild(t, cfg, older).stop()

	n = startBuild(t, cfg, newer)
	for range 2 { // Finalizing is idempotent.
		res := n.do(http.MethodPost, "/api/v1/upgrade/finalize?level=2", nil)
		require.Equal(t, http.StatusOK, res.status, res.body)
		require.Contains(t, res.body, `"finalized_level":2`)
	}
	require.Contains(t, n.do(http.MethodGet, "/metrics", nil).body, "duramen_bucket_pending_format_levels 0")
	n.stop()
	requireRefusesToStart(t, cfg, older)
}

func TestFinalizeWaitsForEveryRingMember(t *testing.T) {
	c, older, newer := newCluster(t), buildAt("1.0.0", 2), buildAt("1.1.0", 3)
	start := func(zone string, build version.Info) *node {
		name := zone + "-0"
		if n := c.nodes[name]; n != nil {
			n.stop()
		}
		c.nodes[name] = startBuild(t, c.config(name, zone, roleAll), build)
		return c.nodes[name]
	}
	start("a", older)
	b := start("b", newer)
	start("c", buildAt("1.2.0", 4)) // This member advertises a feature that the others do not know.
	c.waitActive()
	require.Equal(t, admin.UpgradeStatus{
		FinalizedLevel: 2, SupportedLevel: 3, Blockers: []string{"a-0"},
		Versions: map[string][]string{"1.0.0": {"a-0"}, "1.1.0": {"b-0"}, "1.2.0": {"c-0"}},
	}, b.upgradeStatus())

	c.nodes["a-0"].stop()
	res := b.do(http.MethodPost, "/api/v1/upgrade/finalize?level=3", nil)
	require.Equal(t, http.StatusUnprocessableEntity, res.status, res.body)
	require.Contains(t, res.body, "do not support format level 3: a-0")

	cfg := c.config("a-0", "a", roleAll, "-memberlist.bind-address="+c.seed)
	a := startBuild(t, cfg, newer)
	poll.Until(t, func() bool { return b.upgradeStatus().Blockers == nil }, time.Minute, 10*time.Millisecond)
	c.nodes["c-0"].stop() // It could have been rolled back without any gossip.
	res = b.do(http.MethodPost, "/api/v1/upgrade/finalize?level=3", nil)
	require.Equal(t, http.StatusServiceUnavailable, res.status, res.body)

	startBuild(t, c.config("c-0", "c", roleAll), newer)
	poll.Until(t, func() bool {
		return b.do(http.MethodPost, "/api/v1/upgrade/finalize?level=3", nil).status == http.StatusOK
	}, time.Minute, 10*time.Millisecond)
	require.Equal(t, 3, a.upgradeStatus().FinalizedLevel)

	requireRefusesToStart(t, c.config("gateway", "a", roleStoreGateway), older)
}

// A member that has not found the cluster sees no blocking member.
func TestFinalizeNeedsContactWithIngesters(t *testing.T) {
	c := newCluster(t)
	startBuild(t, c.config("a-0", "a", roleAll), buildAt("1.0.0", 2))
	c.seed = freePort(t)
	alone := startBuild(t, c.config("gateway", "a", roleStoreGateway), buildAt("1.1.0", 3))

	res := alone.do(http.MethodPost, "/api/v1/upgrade/finalize?level=3", nil)
	require.Equal(t, http.StatusServiceUnavailable, res.status, res.body)
	require.Contains(t, res.body, "no contact with the ingesters")
	require.Equal(t, 2, alone.upgradeStatus().FinalizedLevel)
}

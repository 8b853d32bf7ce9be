package app

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/bucket/identity"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/test/poll"
)

// buildAt returns a build with the given version and format level, which also serves as its protocol version.
func buildAt(release string, level int) version.Info {
	b := version.Read()
	b.Version, b.FormatLevel, b.Protocol = release, level, level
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
		"has format level %d, but this release of Duramen supports only level %d",
		build.FormatLevel+1, build.FormatLevel))
}

func (n *node) awaitLevel(level int) {
	n.t.Helper()
	poll.Until(n.t, func() bool { return n.upgradeStatus().FinalizedLevel == level }, time.Minute, 10*time.Millisecond)
}

func TestFirstStartRaisesFormatLevel(t *testing.T) {
	cfg, older, newer := testConfig(t.TempDir()), buildAt("1.0.0", 2), buildAt("1.1.0", 3)
	startBuild(t, cfg, older).stop()
	n := startBuild(t, cfg, newer)
	n.awaitLevel(3)
	require.Equal(t, 3, n.dataDir.FormatLevel())
	require.Equal(t, admin.UpgradeStatus{
		FinalizedLevel: 3, SupportedLevel: 3, Versions: map[string][]string{"1.1.0": {"local"}},
	}, n.upgradeStatus())
	for query, want := range map[string]int{"": 400, "?level=2": 400, "?level=3": 200, "?level=4": 400} {
		res := n.do(http.MethodPost, "/api/v1/upgrade/finalize"+query, nil)
		require.Equal(t, want, res.status, res.body)
	}
	n.stop()
	requireRefusesToStart(t, cfg, older)
}

func TestMixedClusterIsRefusedWithoutChanges(t *testing.T) {
	c, older, newer := newCluster(t), buildAt("1.0.0", 2), buildAt("1.1.0", 3)
	configs := map[string]Config{}
	for _, zone := range []string{"a", "b", "c"} {
		name := zone + "-0"
		configs[name] = c.config(name, zone, roleAll)
		c.nodes[name] = startBuild(t, configs[name], older)
	}
	c.waitActive()

	c.nodes["b-0"].stop()
	early, err := newApp(configs["b-0"], io.Discard, environment{reg: prometheus.NewRegistry(), build: newer})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	exited := make(chan error, 1)
	go func() { exited <- early.Run(ctx) }()
	poll.Until(t, func() bool {
		return strings.Contains(fmt.Sprint(early.notRunning()), "another protocol version")
	}, time.Minute, 10*time.Millisecond)
	require.Equal(t, 2, early.dataDir.FormatLevel())
	require.Equal(t, 2, c.nodes["a-0"].upgradeStatus().FinalizedLevel)

	c.nodes["a-0"].stop()
	c.nodes["c-0"].stop()
	poll.Until(t, func() bool { return early.dataDir.FormatLevel() == 3 }, time.Minute, 10*time.Millisecond)
	cancel()
	<-exited
}

// A single node that is started with a cluster's bucket by mistake must not lock out that cluster.
func TestSingleNodeKeepsLevelOfClusterBucket(t *testing.T) {
	c := newCluster(t)
	cfg := c.config("a-0", "a", roleAll)
	c.nodes["a-0"] = startBuild(t, cfg, buildAt("1.0.0", 2))
	c.waitActive()

	single := testConfig(t.TempDir())
	single.Bucket = cfg.Bucket
	n := startBuild(t, single, buildAt("1.1.0", 3))
	poll.Until(t, func() bool { return n.reservation.Check() != nil }, time.Minute, 10*time.Millisecond)
	require.Equal(t, 2, n.upgradeStatus().FinalizedLevel)
}

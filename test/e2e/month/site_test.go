package month

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/e2e/clustertest"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/jumpclock"
	"github.com/duramendb/duramen/test/poll"
	"github.com/duramendb/duramen/test/repo"
	"github.com/duramendb/duramen/test/revision"
)

// Each tenant has a credential of the same name.
const (
	appsTenant    = "apps"
	minutesTenant = "minutes"
	operator      = "duramen"
)

// timeout bounds each wait, in real time.
const timeout = 3 * time.Minute

// site is a cluster with one process in each of three zones, which follows a jumping clock.
type site struct {
	*cluster.Cluster
	t     *testing.T
	clock *jumpclock.Clock
	start time.Time
	dir   string

	current   string // the binary of the working tree
	transport *http.Transport
	requests  int // selects the next node
	retries   int
}

// newSite starts a cluster of the previous release.
func newSite(t *testing.T, overrides string) *site {
	root, err := repo.Root()
	require.NoError(t, err)
	tree := revision.Extract(t, root, revision.ReleaseBefore(t, root, version.Read().Version))
	require.NoError(t, jumpclock.CopyTo(tree, root))
	previous, err := jumpclock.Build(t.Context(), tree, t.TempDir())
	require.NoError(t, err)

	s := &site{t: t, dir: cmp.Or(*keepDir, t.TempDir()), transport: &http.Transport{}}
	t.Cleanup(s.transport.CloseIdleConnections)
	s.current, err = jumpclock.Build(t.Context(), root, t.TempDir())
	require.NoError(t, err)
	s.startClock()
	s.setOverrides(overrides)

	var members []cluster.Member
	for _, zone := range []string{"a", "b", "c"} {
		members = append(members, cluster.Member{Name: zone + "-0", Target: "all", Zone: zone})
	}
	s.Cluster = clustertest.Start(t, cluster.Config{Binary: previous, Dir: s.dir, Members: members, Args: []string{
		"-auth.credentials-file=" + s.writeFile("credentials.yaml", credentials()),
		"-limits.overrides-file=" + filepath.Join(s.dir, "overrides.yaml"),
		"-memberlist.encryption-keys=" + base64.StdEncoding.EncodeToString(make([]byte, 32)),
		// Small caches are full within days, so that their growth cannot hide a leak.
		"-memory.limit-bytes=1GiB", "-querier.result-cache-share=0.001",
		"-chunkstore.memory.directories-fraction=0.001", "-chunkstore.memory.pages-fraction=0.002",
		// A grace period advances by at most one interval per jump.
		"-compactor.interval=" + longJump.String(),
		// With the default, all members would be dead after each jump.
		"-ring.heartbeat-timeout=" + (3 * longJump).String(),
	}})
	s.awaitSpareZone()
	return s
}

// startClock moves the clock to the start of a week of rollups, so that each run has the same blocks.
func (s *site) startClock() {
	path := filepath.Join(s.dir, "clock")
	s.t.Setenv(jumpclock.Variable, path)
	var err error
	s.clock, err = jumpclock.Open(path)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { require.NoError(s.t, s.clock.Close()) })

	s.start = time.UnixMilli((client.Now()/rollup.Week + 1) * rollup.Week)
	require.NoError(s.t, s.clock.Forward(time.Until(s.start)+time.Second))
}

func token(tenant string) string { return "dmn_secret-of-" + tenant }

func credentials() string {
	text := "credentials:\n"
	for tenant, permissions := range map[string]string{
		appsTenant: "write, read, rules", minutesTenant: "write, read", operator: "read, rules, operate",
	} {
		text += fmt.Sprintf("  - {name: %[1]s, tenants: [%[1]s], may: [%s], secrets: [{token_sha256: %x}]}\n",
			tenant, permissions, sha256.Sum256([]byte(token(tenant))))
	}
	return text
}

// overrides returns the limits of all tenants. After the upgrade, blocks are packed, and
// appsTenant uses the built-in Alertmanager.
func overrides(r *receiver, upgraded bool) string {
	apps, both := "alertmanager_urls: "+r.URL, ""
	if upgraded {
		apps, both = "pack_blocks_after: "+packAfter.String(), ", pack_blocks_after: "+packAfter.String()
	}
	return fmt.Sprintf("overrides:\n  %s: {alertmanager_urls: %s}\n  %s: {%s}\n  %s: {%s%s}\n",
		operator, r.URL, appsTenant, apps, minutesTenant, retentionLimits(), both)
}

func (s *site) setOverrides(text string) { s.writeFile("overrides.yaml", text) }

// writeFile replaces a file atomically, and returns its path.
func (s *site) writeFile(name, text string) string {
	path := filepath.Join(s.dir, name)
	require.NoError(s.t, os.WriteFile(path+".new", []byte(text), 0o600))
	require.NoError(s.t, os.Rename(path+".new", path))
	return path
}

func (s *site) elapsed() time.Duration { return s.clock.Now().Sub(s.start).Round(time.Second) }

// jump moves the clock by d. It first waits until the nodes are idle, so that a busy machine gives background
// work as much simulated time as an idle machine.
func (s *site) jump(d time.Duration) {
	idle := 0
	poll.Until(s.t, func() bool {
		if idle++; slices.ContainsFunc(s.Nodes, s.busy) {
			idle = 0
		}
		return idle == 5
	}, timeout, 10*time.Millisecond, "the nodes become idle")
	require.NoError(s.t, s.clock.Forward(d))
}

// busy reports whether a thread of the node is runnable or waits for the disk.
func (s *site) busy(n *cluster.Node) bool {
	require.True(s.t, n.Running(), "%s has exited", n.Name)
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/stat", n.PID()))
	require.NoError(s.t, err)
	return slices.ContainsFunc(threads, func(path string) bool {
		stat, err := os.ReadFile(path)
		return err != nil || !bytes.Contains(stat, []byte(") S "))
	})
}

// upgrade stops all nodes, and starts them with the binary of the working tree.
func (s *site) upgrade() {
	ctx, cancel := context.WithTimeout(s.t.Context(), processtest.StartTimeout)
	defer cancel()
	for _, n := range s.Nodes {
		require.NoError(s.t, n.Terminate(processtest.StartTimeout))
		n.SetBinary(s.current, "-ruler.receiver-allowed-networks=127.0.0.1/32")
	}
	require.NoError(s.t, s.Start(ctx, s.Nodes...))
	s.awaitSpareZone()
}

// awaitSpareZone waits until every node reports that a zone can be restarted.
func (s *site) awaitSpareZone() {
	for _, n := range s.Nodes {
		poll.Until(s.t, func() bool {
			var health struct {
				SpareZones int   `json:"spare_zones"`
				Missing    []any `json:"missing"`
			}
			s.getJSON(n, "/api/v1/cluster", &health)
			return health.SpareZones > 0 && len(health.Missing) == 0
		}, timeout, 100*time.Millisecond, "%s reports a spare zone", n.Name)
	}
}

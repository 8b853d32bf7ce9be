package cluster

import (
	"flag"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/test/repo"
	"github.com/duramendb/duramen/test/revision"
)

var fullStop = flag.Bool("e2e.fullstop", false, "Upgrade from the previous release, which needs the Git history.")

// TestFullStop follows docs/how-to/upgrade.md, after an attempt to upgrade zone by zone.
func TestFullStop(t *testing.T) {
	if !*fullStop {
		t.Skip("run `make suites ONLY=fullstop`")
	}
	root, err := repo.Root()
	require.NoError(t, err)
	previous := buildRevision(t, revision.ReleaseBefore(t, root, version.Read().Version))
	u := startUpgrade(t, previous)
	a, b, c := u.Node("ingester-a-0"), u.Node("ingester-b-0"), u.Node("ingester-c-0")
	previousLevel := u.finalizedLevel(a)
	require.Less(t, previousLevel, version.FormatLevel)

	u.strictPhase("a mixed cluster is refused", func() {
		require.NoError(t, b.Terminate(startTimeout))
		b.spec.Binary = duramenBinary
		u.launchAndAwaitReason("(when it was last seen), which has another protocol version", b)
		u.awaitRequests("zone b misses samples", 40, 20)
		u.replaceZone(b.Zone, previous)
		require.Equal(t, previousLevel, u.finalizedLevel(a))
	}, 40, 20)

	u.lenientPhase("full stop", func() {
		u.kill(c)
		for _, n := range u.Nodes {
			if n != c {
				require.NoError(t, n.Terminate(startTimeout), n.Name)
			}
			n.spec.Binary = duramenBinary
		}
		u.start(u.Nodes...)
		u.awaitSpareZone()
		for _, n := range u.Nodes {
			require.Equal(t, version.FormatLevel, u.finalizedLevel(n), n.Name)
		}
	}, 40, 20)
	u.phase("new release", func() {})

	u.checkAlertmanager()
	u.requireNoRollback(previous)
	u.stopAndVerify()
}

// launchAndAwaitReason starts nodes, and waits until each reports the reason why it is not ready.
func (u *upgrade) launchAndAwaitReason(reason string, nodes ...*Node) {
	for _, n := range nodes {
		require.NoError(u.t, u.Launch(n))
	}
	for _, n := range nodes {
		c := u.client(n)
		u.waitFor(n.Name+" reports: "+reason, func() bool {
			res, err := c.Get(u.t.Context(), "/ready")
			return err == nil && strings.Contains(res.Body, reason)
		})
	}
}

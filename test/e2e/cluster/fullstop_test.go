package cluster

import (
	"flag"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/test/repo"
	"github.com/duramendb/duramen/test/revision"
)

var fullStop = flag.Bool("e2e.fullstop", false, "Run the upgrade from release 0.1.0, which needs the Git history.")

// TestFullStopFromFirstRelease follows docs/how-to/upgrade.md, after an attempt to upgrade zone by zone.
func TestFullStopFromFirstRelease(t *testing.T) {
	if !*fullStop {
		t.Skip("run `make suites ONLY=fullstop`")
	}
	root, err := repo.Root()
	require.NoError(t, err)
	previous := buildRevision(t, revision.ReleaseBefore(t, root, "0.2.0"))
	u := startUpgrade(t, previous)
	a, b, c := u.Node("ingester-a-0"), u.Node("ingester-b-0"), u.Node("ingester-c-0")

	u.strictPhase("a mixed cluster is refused", func() {
		require.NoError(t, b.Terminate(startTimeout))
		b.spec.Binary = duramenBinary
		u.launchAndAwaitReason("release 0.1.0, which cannot share a cluster", b)
		u.awaitRequests("zone b misses samples", 40, 20)
		u.replaceZone(b.Zone, previous)
		require.Equal(t, 1, u.finalizedLevel(a))
	}, 40, 20)

	oldFlags := slices.Clone(a.spec.Args)
	u.lenientPhase("full stop", func() {
		u.kill(c)
		for _, n := range u.Nodes {
			if n != c {
				require.NoError(t, n.Terminate(startTimeout), n.Name)
			}
			n.spec.Binary, n.spec.Args = duramenBinary, slices.Concat(n.spec.Args, levelTwoFlags)
		}

		require.NoError(t, os.Rename(a.Data(), a.Data()+".unmounted"))
		u.launchAndAwaitReason("waiting for release-0.1.0", a)
		require.NoError(t, a.Terminate(startTimeout))
		u.wipe(a)
		require.NoError(t, os.Rename(a.Data()+".unmounted", a.Data()))

		u.launchAndAwaitReason("waiting for "+c.Name, a, b)
		u.start(slices.DeleteFunc(slices.Clone(u.Nodes), (*Node).Running)...)
		u.awaitSpareZone()
		for _, n := range u.Nodes {
			require.Equal(t, version.RecordLevel, u.finalizedLevel(n), n.Name)
		}
	}, 40, 20)
	u.phase("new release", func() {})

	a.spec.Args = oldFlags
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

package gossip

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faketime"
)

func activateThreeZones(w *testNetwork) {
	for _, name := range []string{"a-0", "b-0", "c-0"} {
		w.at(name).activate()
	}
	w.eventually("three ingesters are ACTIVE", func() bool { return w.agree(3) })
}

// TestEpochIsNeverUsedTwice covers crashes, a disk rollback and corrupt state files.
func TestEpochIsNeverUsedTwice(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("a-0")
		registered, before := h.Self().Registered, h.disk()
		for epoch := uint64(2); epoch < 4; epoch++ {
			h.kill()
			h.activate()
			require.Equal(t, epoch, h.Self().Epoch)
			w.eventually("the ingester rejoins", func() bool { return w.agree(3) })
		}
		h.kill()
		h.restore(before) // Restore a snapshot whose next epoch would be 2.
		h.activate()
		w.eventually("the epoch exceeds all earlier epochs",
			func() bool { return w.agree(3) && w.epochSeen("b-0", "a-0") == 4 })
		h.kill()
		require.NoError(t, os.WriteFile(filepath.Join(h.dir, identityName), []byte("{"), 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(h.dir, tableName), []byte("["), 0o600))
		h.activate()
		w.eventually("the epoch is recovered from other members",
			func() bool { return w.agree(3) && w.epochSeen("b-0", "a-0") == 5 })
		require.Equal(t, registered, h.Self().Registered)
		require.FileExists(t, filepath.Join(h.dir, identityName+".damaged"))
	})
}

// TestRulerProgressSurvivesRestart checks that a ruler keeps announcing its evaluation progress
// after a restart, even with an empty disk.
func TestRulerProgressSurvivesRestart(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "rules")
		activateThreeZones(w)
		h := w.at("rules")
		ruler := func(_ *Config, s *Instance) { s.Roles = []ring.Role{ring.RoleRuler} }
		h.activate(ruler)
		h.Update(func(m *ring.Member) { m.EvaluatedUpTo = 123 })
		// The entry must belong to the current run. An entry of the previous run has the same progress,
		// but the first announcement of the current run is about to replace it.
		announced := func() bool {
			runID := h.Self().RunID
			return w.all(func(peer *host) bool {
				m, _ := peer.Ring().Get("rules")
				return m.RunID == runID && m.EvaluatedUpTo == 123
			})
		}
		w.eventually("peers see the progress", announced)
		for _, disk := range []func(){func() {}, h.wipe} {
			h.kill()
			disk()
			h.activate(ruler)
			w.eventually("the progress is announced again", announced)
		}
	})
}

// TestDuplicateInstanceID checks that the process with the older data directory keeps the ID. The
// other process stays out of the ring until the first stops.
func TestDuplicateInstanceID(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "a-9")
		activateThreeZones(w)
		twin := w.at("a-9")
		twin.start(func(_ *Config, s *Instance) { s.ID = "a-0" })
		w.eventually("the duplicate yields", func() bool {
			return twin.NotActive() != "" && twin.log.has("this process stays out of the ring")
		})
		w.advance(time.Minute)
		require.Equal(t, ring.Joining, twin.Self().State)
		require.Contains(t, twin.Problems()[0], "-ring.instance-id")
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			m, _ := w.at(name).Ring().Get("a-0")
			require.Equal(t, "storage-a-0", m.StorageID)
			require.Equal(t, ring.Active, m.State)
		}
		done := make(chan error, 1)
		go func() { done <- twin.Activate(t.Context()) }()
		w.at("a-0").stop()
		w.eventually("the twin takes over", func() bool {
			m, _ := w.at("b-0").Ring().Get("a-0")
			return m.StorageID == twin.storage && !twin.Suspended()
		})
		require.NoError(t, <-done)
	})
}

// TestDuplicateIDProblemIsCleared checks that the problem disappears once the duplicate process is
// gone.
func TestDuplicateIDProblemIsCleared(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "a-9")
		activateThreeZones(w)
		a, twin := w.at("a-0"), w.at("a-9").start(func(_ *Config, s *Instance) { s.ID = "a-0" })
		w.eventually("the twin is seen", func() bool { return len(a.otherRuns()) > 0 })
		a.mtx.Lock()
		// The duplicate may not have announced its ring entry yet, so set the problem directly.
		a.setProblem(problemIdentity, "another process is younger", 0)
		a.mtx.Unlock()
		twin.kill()
		w.eventually("the twin is gone", func() bool { return len(a.Problems()) == 0 })
		require.Empty(t, a.otherRuns())
	})
}

// TestPreviousRunIsNotDuplicate checks that a crashed run at the same address is ignored while
// gossip still considers it alive.
func TestPreviousRunIsNotDuplicate(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		a := w.at("a-0")
		previous := *a.list.Load().LocalNode()
		a.kill()
		a.start()
		// Peers do not report the previous run as alive if they already suspect it.
		a.nodes.NotifyJoin(&previous)
		require.Empty(t, a.otherRuns())

		other := previous
		other.Name, other.Port = "a-0"+runSeparator+"other", 9
		a.nodes.NotifyJoin(&other)
		require.Len(t, a.otherRuns(), 1, "a run at another address can be a duplicate")
	})
}

// TestForgottenMemberRejoins checks that a forgotten member that still runs announces itself again.
func TestForgottenMemberRejoins(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "query")
		activateThreeZones(w)
		h := w.at("query").activate(func(_ *Config, s *Instance) { s.Roles = []ring.Role{ring.RoleQuerier} })
		w.partition(1, "query")
		w.advance(time.Minute)
		require.NoError(t, w.at("b-0").Forget("query"))
		w.eventually("forgotten", func() bool {
			m, _ := w.at("c-0").Ring().Get("query")
			return m.State == ring.Left
		})
		w.partition(0, "query")
		w.eventually("back", func() bool { return w.state("query", ring.Active) })
		require.Equal(t, ring.Active, h.Self().State)
	})
}

func TestQuerierEpochSurvivesCrashAndRollback(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "querier")
		activateThreeZones(w)
		asQuerier := func(_ *Config, s *Instance) { s.Roles = []ring.Role{ring.RoleQuerier} }
		h := w.at("querier").activate(asQuerier)
		snapshot := h.disk()
		for seconds := range 15 { // Vary the time since the ring table was saved.
			w.advance(time.Duration(20+seconds) * time.Second)
			h.kill()
			h.activate(asQuerier)
		}
		require.EqualValues(t, 16, h.Self().Epoch, "a crash must not be mistaken for a rollback")

		h.kill()
		h.restore(snapshot)
		h.activate(asQuerier)
		w.eventually("the querier supersedes its old entry", func() bool { return h.Self().Epoch > 15 })
	})
}

// TestReplacedHostReturns partitions a host, replaces it under the same instance ID, and reconnects
// it. The replacement keeps the ID, because the record lists its disk.
func TestReplacedHostReturns(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "c-9")
		activateThreeZones(w)
		w.partition(1, "c-0")
		w.advance(time.Minute)
		replacement := w.at("c-9").activate(func(_ *Config, s *Instance) { s.ID = "c-0" })
		require.NoError(t, replacement.CheckWritable())
		w.advance(time.Minute)
		w.partition(0, "c-0")
		w.eventually("the original host rejects writes", func() bool { return w.at("c-0").CheckWritable() != nil })
		w.eventually("the replacement owns the ID", func() bool {
			m, _ := w.at("a-0").Ring().Get("c-0")
			return m.StorageID == "storage-c-9"
		})
		w.advance(time.Minute)
		require.NoError(t, replacement.CheckWritable())
	})
}

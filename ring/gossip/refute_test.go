package gossip

import (
	"bytes"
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
			h.start()
			require.Equal(t, epoch, h.Self().Epoch)
			require.False(t, h.Self().Fresh, "it may hold samples")
			require.NoError(t, h.Activate(t.Context()))
			w.eventually("the ingester rejoins", func() bool { return w.agree(3) })
		}
		h.kill()
		h.restore(before) // Restore a snapshot whose next epoch would be 2.
		h.activate()
		w.eventually("the epoch exceeds all earlier epochs",
			func() bool { return w.agree(3) && w.epochSeen("b-0", "a-0") == 4 })
		lost := h.Self().LostBefore
		require.Positive(t, lost, "samples after the snapshot must be reported as lost")
		h.kill()
		require.NoError(t, os.WriteFile(filepath.Join(h.dir, identityName), []byte("{"), 0o600))
		require.NoError(t, os.WriteFile(filepath.Join(h.dir, tableName), []byte("["), 0o600))
		h.activate()
		w.eventually("the epoch is recovered from other members",
			func() bool { return w.agree(3) && w.epochSeen("b-0", "a-0") == 5 })
		require.Equal(t, registered, h.Self().Registered)
		require.Equal(t, lost, h.Self().LostBefore, "it is the same storage")
		require.FileExists(t, filepath.Join(h.dir, identityName+".damaged"))
	})
}

// TestLostDiskIsAnnounced checks that a replaced disk is announced as data loss until the other
// zones have uploaded the time range.
func TestLostDiskIsAnnounced(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("a-0")
		h.kill()
		h.wipe()
		h.start()
		began := time.Now()
		require.NoError(t, h.Activate(t.Context()))
		require.Less(t, time.Since(began), 3*time.Second+claimWaitIntervals*h.config().GossipInterval)
		lost := h.Self().LostBefore
		require.GreaterOrEqual(t, lost, began.UnixMilli(),
			"the loss must cover all samples that the old disk may have accepted")
		seen := func() int64 {
			m, _ := w.at("b-0").Ring().Get("a-0")
			return m.LostBefore
		}
		w.eventually("peers see the loss", func() bool { return seen() == lost })
		h.kill()
		h.activate()
		require.Equal(t, lost, h.Self().LostBefore, "the loss must survive a restart")
		for _, name := range []string{"b-0", "c-0"} {
			w.at(name).Update(func(m *ring.Member) { m.ShippedUpTo = lost + (4 * time.Hour).Milliseconds() })
		}
		w.eventually("the loss is cleared", func() bool { return h.Self().LostBefore == 0 && seen() == 0 })
		require.Equal(t, lost, h.Self().Floor, "the cleared loss must become the floor")
		w.advance(2 * saveInterval)
		h.kill()
		h.activate()
		require.Zero(t, h.Self().LostBefore)
		require.Equal(t, lost, h.Self().Floor, "the floor must survive a restart")
	})
}

// TestReportedLossIsAnnounced checks that ReportLoss is handled like the loss of a disk.
func TestReportedLossIsAnnounced(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h, lost := w.at("a-0"), time.Now().UnixMilli()
		require.NoError(t, h.ReportLoss(lost))
		require.NoError(t, h.ReportLoss(lost-1))
		require.Equal(t, lost, h.Self().LostBefore)
		w.eventually("peers see the loss", func() bool {
			m, _ := w.at("b-0").Ring().Get("a-0")
			return m.LostBefore == lost
		})
		h.kill()
		h.activate()
		require.Equal(t, lost, h.Self().LostBefore, "the loss must survive a restart")
		for _, name := range []string{"b-0", "c-0"} {
			w.at(name).Update(func(m *ring.Member) { m.ShippedUpTo = lost + (4 * time.Hour).Milliseconds() })
		}
		w.eventually("the loss is cleared", func() bool { return h.Self().LostBefore == 0 })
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

// TestNothingIsLostWhenAllWasShipped checks that no loss is announced if the previous disk had
// uploaded all of its samples.
func TestNothingIsLostWhenAllWasShipped(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("a-0")
		floor := time.Now().UnixMilli()
		h.Update(func(m *ring.Member) { m.State, m.Floor = ring.Left, floor })
		w.eventually("it left", func() bool { return w.state("a-0", ring.Left) })
		h.stop()
		for _, disk := range []func(){func() {}, h.wipe} {
			disk()
			h.start()
			for done := w.runAsync(h.Activate); !done(); w.advance(50 * time.Millisecond) {
				require.Equal(t, floor, w.at("b-0").Ring().Floor(time.Now()),
					"the floor must apply throughout the rejoin")
			}
			w.eventually("it is back", func() bool { return w.agree(3) })
			require.Zero(t, h.Self().LostBefore)
			require.Equal(t, floor, w.at("b-0").Ring().Floor(time.Now()))
			h.Update(func(m *ring.Member) { m.State = ring.Left })
			w.eventually("it left again", func() bool { return w.state("a-0", ring.Left) })
			h.stop()
		}
	})
}

// TestLostDiskAfterPowerOff replaces a disk while all members are down. The ingester first joins a
// member that never saw the old disk.
func TestLostDiskAfterPowerOff(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0", "b-1")
		activateThreeZones(w)
		w.advance(2 * saveInterval)
		for _, name := range []string{"a-0", "b-0", "c-0"} {
			w.at(name).kill()
		}
		w.at("a-0").wipe()
		meet := func(c *Config, _ *Instance) { c.Join = []string{"127.0.0.1:1", "127.0.0.1:4"} }
		w.at("b-1").activate(meet)
		w.at("a-0").activate(meet)
		w.eventually("the two members meet", func() bool { return w.agree(2) })
		require.Zero(t, w.at("a-0").Self().LostBefore, "no running member knows the old disk")
		// The new entry has the same epoch as the old entry, and may supersede it before the
		// ingester learns of the old disk.
		w.at("a-0").Update(func(*ring.Member) {})
		w.at("b-0").activate(meet)
		w.eventually("the ingester learns of the old disk", func() bool {
			return w.agree(3) && w.at("a-0").Self().LostBefore > 0
		})
		w.eventually("the loss is announced", func() bool {
			m, _ := w.at("b-1").Ring().Get("a-0")
			return m.LostBefore > 0
		})
	})
}

// TestReplacedDiskNotificationIsRetried covers an ingester that is unreachable when a peer notices
// its replaced disk.
func TestReplacedDiskNotificationIsRetried(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h, b := w.at("a-0"), w.at("b-0")
		w.partition(1, "a-0")
		b.mtx.Lock()
		current, _ := b.table.Get("a-0")
		m := current.Member
		m.StorageID = "lost"
		lost := ring.MemberEntry(m)
		b.noteReplaced(&lost, &current)
		b.mtx.Unlock()
		w.advance(time.Minute)
		require.Zero(t, h.Self().LostBefore)
		w.partition(0, "a-0")
		w.eventually("the ingester learns of the loss", func() bool { return h.Self().LostBefore > 0 })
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
			require.Zero(t, m.LostBefore)
		}
		done := make(chan error, 1)
		go func() { done <- twin.Activate(t.Context()) }()
		w.at("a-0").stop()
		w.eventually("the twin takes over", func() bool { return twin.Self().State == ring.Active })
		require.NoError(t, <-done)
		require.Positive(t, twin.Self().LostBefore, "the samples of the stopped process must be reported as lost")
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

// TestForgottenMemberRejoins checks that a tombstone ends only an epoch, so the instance can
// rejoin.
func TestForgottenMemberRejoins(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		w.partition(1, "a-0")
		w.advance(time.Minute)
		require.NoError(t, w.at("b-0").Forget(t.Context(), "a-0", true))
		w.eventually("forgotten", func() bool { return len(w.at("c-0").Ring().Ingesters()) == 2 })
		w.partition(0, "a-0")
		w.eventually("back", func() bool { return w.agree(3) })
		require.Equal(t, uint64(2), w.at("a-0").Self().Epoch)
		require.Equal(t, ring.Active, w.at("a-0").Self().State)

		// An old tombstone that arrives again after a machine crash must not clear the loss from
		// that crash.
		h := w.at("a-0")
		h.mtx.Lock()
		defer h.mtx.Unlock()
		h.id.addLoss(time.Now().UnixMilli(), true)
		old := ring.ForgetEntry(ring.Tombstone{ID: "a-0", Epoch: 1})
		h.learnFromOwnEntry(&old)
		require.Positive(t, h.id.LostBefore)
	})
}

// TestDiskRollbackIsDetected restores a snapshot that was taken during the previous run.
func TestDiskRollbackIsDetected(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("a-0")
		w.advance(time.Minute)
		h.kill()
		h.activate()
		w.advance(time.Minute)
		snapshot := h.disk()
		require.Zero(t, h.Self().LostBefore, "a crash loses nothing")
		w.advance(10 * time.Minute)
		h.stop()
		h.restore(snapshot)
		h.activate()
		w.eventually("the loss is announced", func() bool {
			return h.Self().LostBefore >= time.Now().UnixMilli() && !h.Self().SoftLoss
		})
	})
}

// TestDiskRollbackIsDetectedAfterEntryWasReplaced covers peers that receive the entry of the new run
// before the restored ingester receives the entry of its previous run.
func TestDiskRollbackIsDetectedAfterEntryWasReplaced(t *testing.T) {
	if testing.Short() {
		t.Skip("takes several CPU-seconds")
	}

	snapshots := map[string]func(h *host) map[string][]byte{
		"snapshot of a running ingester": (*host).disk,
		"snapshot of a stopped ingester": func(h *host) map[string][]byte {
			h.stop()
			defer h.activate()
			return h.disk()
		},
	}
	deliveries := map[string]func(w *testNetwork){
		"ring exchange": func(w *testNetwork) { w.at("a-0").MergeRemoteState(w.at("b-0").LocalState()) },
		"gossip after restarts of the ingester": func(w *testNetwork) {
			for range 3 {
				w.at("a-0").kill()
				w.at("a-0").activate()
				w.advance(20 * time.Second)
			}
			w.partition(0, "a-0")
			w.advance(time.Minute)
		},
		"gossip after a restart of the peers": func(w *testNetwork) {
			for _, peer := range []*host{w.at("b-0"), w.at("c-0")} {
				peer.kill()
				peer.activate()
			}
			w.partition(0, "a-0")
			w.eventually("the old entries are delivered", func() bool {
				return w.all(func(h *host) bool { return len(h.StaleIngesters()) == 0 })
			})
		},
	}
	for snapshotName, takeSnapshot := range snapshots {
		for deliveryName, deliver := range deliveries {
			t.Run(snapshotName+"/"+deliveryName, func(t *testing.T) {
				faketime.Test(t, func(t *testing.T) {
					w := newTestNetwork(t, "a-0", "b-0", "c-0")
					activateThreeZones(w)
					h := w.at("a-0")
					w.advance(time.Minute)
					snapshot := takeSnapshot(h)
					w.advance(time.Minute)
					h.kill()
					h.restore(snapshot)
					w.partition(1, "a-0")
					h.activate()
					w.advance(3 * time.Minute) // If the epoch is reused, the new run's counter gets ahead.

					w.at("b-0").MergeRemoteState(h.LocalState())
					w.advance(time.Minute)
					require.Zero(t, h.Self().LostBefore)
					require.Len(t, w.at("b-0").StaleIngesters(), 1)
					deliver(w)
					require.Greater(t, h.Self().LostBefore, time.Now().UnixMilli())
				})
			})
		}
	}
}

// TestReplacedEntriesInFullState checks which replaced entry of an unreachable ingester a peer keeps.
func TestReplacedEntriesInFullState(t *testing.T) {
	run := func(id, storage string, epoch, previous uint64, state ring.State) ring.Member {
		return ring.Member{
			ID: "a-0", Roles: []ring.Role{ring.RoleIngester}, RunID: id, StorageID: storage, State: state,
			Epoch: epoch, SavedCounter: 10, PreviousRunID: "1", PreviousCounter: previous,
		}
	}
	first := run("1", "disk", 1, 0, ring.Active)
	for name, tc := range map[string]struct {
		runs []ring.Member
		want []string // run IDs in the full state
	}{
		"restart":      {[]ring.Member{first, run("2", "disk", 2, 10, ring.Active)}, []string{"2"}},
		"rollback":     {[]ring.Member{first, run("2", "disk", 2, 9, ring.Active)}, []string{"2", "1"}},
		"reused epoch": {[]ring.Member{first, run("2", "disk", 1, 10, ring.Active)}, []string{"2", "1"}},
		"left":         {[]ring.Member{first, run("2", "disk", 2, 9, ring.Left)}, []string{"2"}},
		"run unknown to the disk": {
			[]ring.Member{run("2", "disk", 2, 10, ring.Active), run("3", "disk", 3, 10, ring.Active)},
			[]string{"3", "2"},
		},
		"new disk, then rollback": {
			[]ring.Member{first, run("2", "new", 2, 0, ring.Active), run("3", "new", 3, 9, ring.Active)},
			[]string{"3", "1"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				peer := newTestNetwork(t, "b-0").at("b-0").start()
				for i, m := range tc.runs {
					m.Counter, m.Heartbeat = uint64(10+i), time.Now().UnixMilli()
					peer.receive(peer.encode(message{Entries: []receivedEntry{{Entry: ring.MemberEntry(m)}}}))
				}
				published, _ := peer.Ring().Get("a-0")
				require.Equal(t, tc.want[0], published.RunID)

				state, ok := peer.decode(peer.LocalState())
				require.True(t, ok)
				var got []string
				for _, e := range state.Entries {
					if e.ID() == "a-0" {
						got = append(got, e.Member.RunID)
					}
				}
				require.Equal(t, tc.want, got)
			})
		})
	}
}

// TestDiskRollbackIsReportedOnce delivers two heartbeats of the previous run at different times.
func TestDiskRollbackIsReportedOnce(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("a-0")
		w.advance(time.Minute)
		snapshot := h.disk()
		w.advance(time.Minute)
		earlier := h.LocalState()
		w.advance(time.Minute)
		later := h.LocalState()
		h.kill()
		h.restore(snapshot)
		w.partition(1, "a-0")

		h.activate().MergeRemoteState(earlier)
		reported := h.Self().LostBefore
		require.Positive(t, reported)
		w.advance(time.Minute)
		h.MergeRemoteState(later)
		h.kill()
		h.activate().MergeRemoteState(later)
		require.Equal(t, reported, h.Self().LostBefore)
	})
}

// TestEntriesOfEarlierRunsAreNoRollback delivers the last entries of all earlier runs after each restart.
func TestEntriesOfEarlierRunsAreNoRollback(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("a-0")
		var states [][]byte
		for i := range maxRuns + 5 {
			w.advance(time.Duration(i%5) * 3 * time.Second)
			n := h.Node
			if i%2 == 0 {
				h.kill()
			} else {
				h.stop()
			}
			states = append(states, n.LocalState())
			h.activate()
			for _, state := range states {
				h.MergeRemoteState(state)
			}
			require.Zero(t, h.Self().LostBefore, "restart %d", i)
		}
		saved, err := readFile[identity](h.Node, identityName)
		require.NoError(t, err)
		require.Len(t, saved.Runs, maxRuns)
	})
}

// TestRollbackToDiskWithoutHistory restores a snapshot of release 0.1.0, which recorded no run history.
func TestRollbackToDiskWithoutHistory(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("a-0")
		w.advance(time.Minute)
		snapshot := h.disk()
		require.Contains(t, string(snapshot[identityName]), `"runs"`)
		snapshot[identityName] = bytes.ReplaceAll(snapshot[identityName], []byte(`"runs"`), []byte(`"ignored"`))
		w.advance(time.Minute)
		h.kill()
		h.restore(snapshot)
		h.activate()
		w.eventually("the loss is announced", func() bool { return h.Self().LostBefore > 0 })
	})
}

// TestQuerierReportsNoLoss crashes and restores a member that has no samples and does not save its
// heartbeats.
func TestQuerierReportsNoLoss(t *testing.T) {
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
		require.False(t, h.log.has("rolled back"))
		require.Zero(t, h.Self().LostBefore)
	})
}

// TestPowerFailureIsDetected checks that a reboot is announced as a loss of the WAL tail, unless
// the process had stopped cleanly.
func TestPowerFailureIsDetected(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		h := w.at("a-0")
		boot := func(id string) func(*Config, *Instance) { return func(_ *Config, s *Instance) { s.BootID = id } }
		h.stop()
		h.activate(boot("1"))
		require.Zero(t, h.Self().LostBefore)
		h.kill()
		h.activate(boot("1"))
		require.Zero(t, h.Self().LostBefore, "the machine did not reboot")
		h.stop()
		h.activate(boot("2"))
		require.Zero(t, h.Self().LostBefore, "the process had stopped before")
		before := w.at("b-0").Digest()
		h.kill()
		h.activate(boot("3"))
		require.GreaterOrEqual(t, h.Self().LostBefore, time.Now().UnixMilli())
		require.True(t, h.Self().SoftLoss)
		w.eventually("peers see the loss", func() bool {
			m, _ := w.at("b-0").Ring().Get("a-0")
			return m.SoftLoss
		})
		require.NotEqual(t, before, w.at("b-0").Digest())

		// WAL corruption is more than a tail loss, even if its time range is older.
		before = w.at("b-0").Digest()
		require.NoError(t, h.ReportLoss(time.Now().UnixMilli()))
		require.False(t, h.Self().SoftLoss)
		w.eventually("peers see the larger loss", func() bool { return w.at("b-0").Digest() != before })
	})
}

// TestReplacedHostReturns partitions a host, replaces it under the same instance ID, and reconnects
// it. The original host keeps the ID because its disk is older, and reports the replacement's
// samples as lost.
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
		w.eventually("the original host owns the ID", func() bool {
			m, _ := w.at("a-0").Ring().Get("c-0")
			return m.StorageID == "storage-c-0" && m.LostBefore >= time.Now().UnixMilli()
		})
		w.eventually("the replacement rejects writes", func() bool { return replacement.CheckWritable() != nil })
	})
}

// TestStaleIngesters checks that an ingester is contacted over gRPC long before it could be
// forgotten.
func TestStaleIngesters(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		a, b := w.at("a-0"), w.at("b-0")
		w.partition(1, "a-0")
		w.advance(staleHeartbeatAge - time.Minute)
		require.Empty(t, b.StaleIngesters())

		w.advance(2 * time.Minute)
		require.Len(t, b.StaleIngesters(), 1)
		require.Equal(t, "a-0", b.StaleIngesters()[0].ID)

		b.MergeRemoteState(a.LocalState())
		require.Empty(t, b.StaleIngesters())
	})
}

// TestForgottenIngesterIsActivatedAgain covers an ingester that was forgotten while it was READ_ONLY,
// and whose disk fails during the first attempt to become ACTIVE.
func TestForgottenIngesterIsActivatedAgain(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		a := w.at("a-0")
		a.Update(func(m *ring.Member) { m.State = ring.ReadOnly })
		w.partition(1, "a-0")
		w.advance(time.Minute)
		require.NoError(t, w.at("b-0").Forget(t.Context(), "a-0", true))
		w.partition(0, "a-0")
		w.eventually("it has rejoined", func() bool { return a.Self().Epoch == 2 })

		blocker := filepath.Join(a.dir, "."+identityName+".tmp")
		require.NoError(t, os.Mkdir(blocker, 0o755))
		a.Update(func(m *ring.Member) { m.State = ring.Active })
		w.advance(time.Minute)
		require.Equal(t, ring.Joining, a.Self().State)

		require.NoError(t, os.Remove(blocker))
		w.eventually("it is ACTIVE", func() bool { return w.state("a-0", ring.Active) })
	})
}

// TestAcceptedLossStaysCleared delivers a tombstone after the restart, followed by an echo of the
// member's own announcement, which still carries the loss.
func TestAcceptedLossStaysCleared(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newTestNetwork(t, "a-0", "b-0", "c-0")
		activateThreeZones(w)
		a, b := w.at("a-0"), w.at("b-0")
		require.NoError(t, a.ReportLoss(time.Now().Add(time.Minute).UnixMilli()))
		a.stop()
		w.advance(time.Minute)
		require.NoError(t, b.Forget(t.Context(), "a-0", true))

		w.partition(1, "a-0")
		a.start()
		w.advance(time.Second)
		echo := a.LocalState()
		a.MergeRemoteState(b.LocalState())
		a.MergeRemoteState(echo)
		w.partition(0, "a-0")
		w.eventually("it is ACTIVE", w.runAsync(a.Activate))
		w.advance(time.Minute)
		require.True(t, a.Self().SoftLoss, "only the soft loss of the tombstone remains")
	})
}

package simulation

import (
	"fmt"
	"slices"
	"time"
)

// fault changes the cluster. It returns a function that ends the fault, or nil if there is no such step.
// Faults overlap, so both must allow for members that are down.
type fault func(s *randomScenario) (end func())

// outages lose no data and change no member.
var outages = []fault{stopMember, killMember, partitionMembers, stopBucket, stopDNS, flushIngesters}

// changes lose no data.
var changes = []fault{
	addIngesters, changeShardSize, exchangeAddresses, giveAddressToOtherCluster, skewClock,
	stopUploads, loseMarker, retireIngester, drainIngester, changeFactor, joinWithoutOldMembers,
}

// evidentLosses must cause a warning even if they erase all replicas of a sample.
var evidentLosses = []fault{loseDisk, swapDisk, removeFiles, replaceHost, forgetIngester}

// rollbacks cannot be distinguished from a reboot. The protocol assumes that they leave one replica.
var rollbacks = []fault{cutPower, restoreDisk, restoreBackup}

// changeLossyZone lets another zone lose data as soon as the cluster reports a spare zone.
func changeLossyZone(s *randomScenario) func() {
	s.endFaults()
	s.lossyZone = pick(s, zones)
	return nil
}

// relaunch returns a function that starts m, unless m has been removed by then.
func (s *randomScenario) relaunch(m *member) func() {
	return func() {
		if slices.Contains(s.members, m) {
			s.launch(m)
		}
	}
}

func stopMember(s *randomScenario) func() {
	m := pick(s, s.members)
	m.stop()
	return s.relaunch(m)
}

func killMember(s *randomScenario) func() {
	m := pick(s, s.members)
	m.kill()
	return s.relaunch(m)
}

func partitionMembers(s *randomScenario) func() {
	ports := pick(s, [][]string{{gossipPort}, {grpcPort}, {gossipPort, grpcPort}})
	s.partition([]*member{pick(s, s.members), pick(s, s.members)}, ports...)
	return s.healNetwork
}

func stopBucket(s *randomScenario) func() {
	s.setBucketDown(true)
	return func() { s.setBucketDown(false) }
}

func stopDNS(s *randomScenario) func() {
	s.note("DNS fails")
	s.network.SetDNSDown(true)
	return func() {
		s.note("DNS recovers")
		s.network.SetDNSDown(false)
	}
}

func flushIngesters(s *randomScenario) func() {
	if err := s.flush(); err != nil {
		s.note("the flush fails: %.100s", err)
	}
	return nil
}

func addIngesters(s *randomScenario) func() {
	if len(s.members) < 6 {
		added := s.addPerZone()
		if s.rnd.IntN(3) == 0 {
			s.partition(added, gossipPort, grpcPort)
		}
		s.launch(added...)
	}
	return s.healNetwork
}

func changeShardSize(s *randomScenario) func() {
	limit := fmt.Sprint("ingestion_tenant_shard_size: ", 3*s.rnd.IntN(3))
	s.note("%s", limit)
	s.setLimits(limit)
	return nil
}

func exchangeAddresses(s *randomScenario) func() {
	a, b := pick(s, s.members), pick(s, s.members)
	a.kill()
	b.kill()
	a.ip, b.ip = b.ip, a.ip
	s.launch(a, b)
	return nil
}

func giveAddressToOtherCluster(s *randomScenario) func() {
	m := pick(s, s.members)
	m.kill()
	time.Sleep(requestTimeout) // Clients must not reach the other cluster.
	other := s.newCluster(factor(1)...)
	stranger := other.add(m.zone)
	stranger.ip, m.ip = m.ip, stranger.ip
	s.launch(m)
	other.launch(stranger)
	return stranger.kill
}

func skewClock(s *randomScenario) func() {
	m, skew := pick(s, s.members), pick(s, []time.Duration{-time.Hour, -time.Minute, time.Minute, time.Hour})
	s.note("the clock of %s is off by %s", m, skew)
	m.skew.Store(int64(skew))
	return func() {
		s.note("the clock of %s is corrected", m)
		m.skew.Store(0)
	}
}

func cutPower(s *randomScenario) func() {
	m := s.pickForLoss()
	if m.isUp() {
		m.cutPower()
	}
	return s.relaunch(m)
}

func loseDisk(s *randomScenario) func() {
	m := s.pickForLoss()
	m.loseDisk()
	return s.relaunch(m)
}

// swapDisk runs an ingester on an empty disk for a while, as after a failed mount.
func swapDisk(s *randomScenario) func() {
	m := s.pickForLoss()
	original := m.loseDisk()
	s.launch(m)
	return func() {
		m.replaceDisk("its earlier disk", original)
		s.relaunch(m)()
	}
}

func restoreDisk(s *randomScenario) func() {
	m := s.pickForLoss()
	snapshot := m.snapshot()
	return func() {
		m.replaceDisk("the snapshot", snapshot)
		s.relaunch(m)()
	}
}

// removeFiles removes up to three parts of a data directory.
func removeFiles(s *randomScenario) func() {
	parts := []string{
		"ingester", "ingester/" + tenantID, "ingester/*/wal", "inventory", "inventory/" + tenantID + ".json", "ring",
		"ring/disk.json", "ring/gossip.json", "ring/counter", "ha", "instance.json", "*/*",
	}
	m := s.pickForLoss()
	m.removeFiles(pick(s, parts), pick(s, parts), pick(s, parts))
	return s.relaunch(m)
}

// replaceHost starts a second process with the instance ID of an unreachable member.
func replaceHost(s *randomScenario) func() {
	m := s.pickForLoss()
	s.partition([]*member{m}, gossipPort, grpcPort)
	s.launch(s.addTwin(m))
	s.replaced = append(s.replaced, m)
	return func() {
		s.healNetwork()
		time.Sleep(10 * time.Second)
		s.remove(m)
	}
}

func forgetIngester(s *randomScenario) func() {
	m, through := s.pickForLoss(), pick(s, s.members)
	m.loseDisk()
	time.Sleep(deadAfter)
	if through.isUp() {
		s.note("%s forgets %s: %v", through, m, through.running().post("/ring/forget?data-loss=accept&instance="+m.id))
	}
	return s.relaunch(m)
}

func stopUploads(s *randomScenario) func() {
	s.setUploadsDown(true)
	return func() { s.setUploadsDown(false) }
}

// loseMarker recreates the pod of any member after a crash.
func loseMarker(s *randomScenario) func() {
	m := pick(s, s.members)
	m.kill()
	s.note("%s loses its marker", m)
	m.tmp = s.newDir()
	return s.relaunch(m)
}

func restoreBackup(s *randomScenario) func() {
	m := s.pickForLoss()
	m.stop()
	backup := m.snapshot()
	s.launch(m)
	return func() {
		m.replaceDisk("the backup", backup)
		s.relaunch(m)()
	}
}

// retireIngester removes a member that still runs, or that returns later.
func retireIngester(s *randomScenario) func() {
	m := pick(s, s.members)
	s.partition([]*member{m}, gossipPort, grpcPort)
	time.Sleep(deadAfter)
	s.tryPost(pick(s, s.members), "/ring/forget?instance="+m.id)
	return s.healNetwork
}

// drainIngester begins a scale-down, which may be interrupted. The member returns later.
func drainIngester(s *randomScenario) func() {
	m := pick(s, s.members)
	if s.tryPost(m, "/ingester/prepare-shutdown") {
		m.running().terminate()
		time.Sleep(time.Duration(s.rnd.Int64N(int64(3 * time.Second))))
		m.removeFiles("prepare-shutdown.json")
	}
	return s.relaunch(m)
}

// changeFactor alternates between the factors that keep two replicas of each sample.
func changeFactor(s *randomScenario) func() {
	m := pick(s, s.members)
	m.kill()
	s.flags = factor(2)
	s.launch(m)
	s.flags = factor(3)
	time.Sleep(5 * time.Second)
	s.tryPost(m, "/ring/replication-factor?factor=2")
	return func() { s.tryPost(pick(s, s.members), "/ring/replication-factor?factor=3") }
}

// joinWithoutOldMembers starts new ingesters while all other members are down.
func joinWithoutOldMembers(s *randomScenario) func() {
	for _, m := range s.members {
		m.kill()
	}
	heal := addIngesters(s)
	return func() {
		heal()
		s.launch(s.members...)
	}
}

// tryPost sends the request of an operator, and reports whether it has succeeded.
func (s *randomScenario) tryPost(m *member, path string) bool {
	if !m.isUp() {
		return false
	}
	err := m.running().post(path)
	s.note("POST %s to %s: %.200v", path, m, err)
	return err == nil
}

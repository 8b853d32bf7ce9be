package gossip

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// scenarioCount is the default number of random scenarios. `make suites ONLY=membership` runs 200.
const scenarioCount = 8

// TestRandomFaultScenarios runs random fault scenarios on one cluster or on two adjacent clusters. The faults
// affect addresses, instance IDs, disks, clocks, gossip and zones. No query may miss an
// acknowledged sample without a warning, or return a sample of the other cluster.
func TestRandomFaultScenarios(t *testing.T) {
	for seed := range testseed.Each(t, scenarioCount, 3908879822, 945604373, 4532) {
		t.Run(fmt.Sprint("TEST_SEED=", seed), func(t *testing.T) {
			t.Parallel()
			faketime.Test(t, func(t *testing.T) { runScenario(newScenario(t, seed)) })
		})
	}
}

// runScenario injects random faults and then reverts them, except for lost data. Afterwards every
// member must be able to serve queries, unless several zones have lost data.
func runScenario(s *scenario) {
	began := time.Now().UnixMilli()
	defer func() {
		for _, c := range s.clusters {
			for _, m := range c.running() {
				s.stop(m, false)
			}
		}
	}()
	s.runTraffic(began, 20)
	var undos []func()
	for range 3 + s.rnd.IntN(6) {
		c := s.clusters[s.rnd.IntN(len(s.clusters))]
		event := events[s.rnd.IntN(len(events))]
		if undo := event(s, c); undo != nil {
			undos = append(undos, undo)
		}
		s.runTraffic(began, 1+s.rnd.IntN(40))
		if len(undos) > 0 && s.rnd.IntN(2) == 0 {
			i := s.rnd.IntN(len(undos))
			undos[i]()
			undos = slices.Delete(undos, i, i+1)
			s.runTraffic(began, 1+s.rnd.IntN(20))
		}
	}
	for _, undo := range undos {
		undo()
	}
	s.note("all faults are reverted")
	s.runTraffic(began, 20)
	for _, c := range s.clusters {
		if len(c.lossyZones) > 1 {
			continue
		}
		for _, m := range c.running() {
			var err error
			for deadline := time.Now().Add(5 * time.Minute); time.Now().Before(deadline); s.advance(time.Second) {
				if err = s.query(m, began); err == nil {
					break
				}
			}
			if err != nil {
				s.t.Fatalf("%s of %s cannot serve queries: %v; after:\n%s",
					m.id, c.name, err, strings.Join(s.steps, "\n"))
			}
		}
	}
}

func (s *scenario) note(format string, args ...any) {
	s.steps = append(s.steps, time.Now().Format("04:05 ")+fmt.Sprintf(format, args...))
}

// runTraffic writes and queries through random members for the given number of seconds.
func (s *scenario) runTraffic(began int64, seconds int) {
	for range seconds {
		for range 2 {
			s.write()
			s.advance(500 * time.Millisecond)
		}
		s.wake = slices.DeleteFunc(s.wake, func(w networkStart) bool {
			due := !time.Now().Before(w.at)
			if due {
				s.partition(0, w.host.name)
				s.setRPCSide(w.host.address, 0)
			}
			return due
		})
		for _, c := range s.clusters {
			living := c.running()
			for _, m := range living {
				if m.at.Isolated() {
					// A failed exchange is retried in the next second.
					_ = s.exchange(m.at.Node, m.at.address, living[s.trafficRnd.IntN(len(living))].at.address)
				}
			}
			if len(living) > 0 {
				_ = s.query(living[s.trafficRnd.IntN(len(living))],
					[]int64{began, time.Now().UnixMilli() - 5000}[s.trafficRnd.IntN(2)])
			}
		}
	}
}

// pick returns a random running member of c, or nil if there is none.
func (s *scenario) pick(c *cluster) *member {
	if living := c.running(); len(living) > 0 {
		return living[s.rnd.IntN(len(living))]
	}
	return nil
}

// events are the faults that a scenario can inject. Each returns a function that reverts it, or
// nil.
var events = []func(s *scenario, c *cluster) (undo func()){
	restart, exchangeAddresses, moveAway, cutOff, grow, growWithoutGossip, newDisk, rollBackDisk, swapDiskTemporarily,
	replaceHost, powerCut, wrongClock,
}

func restart(s *scenario, c *cluster) func() {
	m := s.pick(c)
	if m == nil {
		return nil
	}
	sudden := s.rnd.IntN(2) == 0
	s.note("%s of %s stops, killed: %v", m.id, c.name, sudden)
	h := s.stop(m, sudden)
	return func() {
		s.note("%s of %s starts", m.id, c.name)
		s.start(m, h)
	}
}

// exchangeAddresses restarts two members, each at the address of the other.
func exchangeAddresses(s *scenario, c *cluster) func() {
	a, b := s.pick(c), s.pick(s.clusters[s.rnd.IntN(len(s.clusters))])
	if a == nil || b == nil || a == b {
		return nil
	}
	s.note("%s of %s and %s of %s exchange addresses", a.id, a.c.name, b.id, b.c.name)
	x, y := s.stop(a, true), s.stop(b, true)
	s.start(a, y)
	s.start(b, x)
	return nil
}

// moveAway restarts a member on another host and makes its old address the next one to be reused.
func moveAway(s *scenario, c *cluster) func() {
	m := s.pick(c)
	if m == nil || len(s.spare) == 0 {
		return nil
	}
	s.note("%s of %s moves", m.id, c.name)
	old := s.stop(m, true)
	s.start(m, s.takeSpare())
	s.spare = slices.Insert(s.spare, 0, old)
	return nil
}

// cutOff partitions some hosts from the rest for gossip, for RPCs, or for both.
func cutOff(s *scenario, c *cluster) func() {
	var hosts []*host
	zone := []string{"a", "b", "c", ""}[s.rnd.IntN(4)] // "" is any
	for _, m := range c.running() {
		if m.zone == zone || zone == "" && s.rnd.IntN(2) == 0 {
			hosts = append(hosts, m.at)
		}
	}
	mode, side := s.rnd.IntN(3), 1+s.rnd.IntN(3)
	var names []string
	for _, h := range hosts {
		names = append(names, h.name)
	}
	s.note("%v of %s are cut off, by %s", names, c.name, []string{"gossip", "calls", "both"}[mode])
	set := func(side int) {
		if mode != 1 {
			s.partition(side, names...)
		}
		for _, h := range hosts {
			if mode != 0 {
				s.setRPCSide(h.address, side)
			}
		}
	}
	set(side)
	return func() {
		s.note("%v are back", names)
		set(0)
	}
}

func (s *scenario) setRPCSide(address string, side int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.rpc[address] = side
}

func grow(s *scenario, c *cluster) func() {
	if len(s.spare) < 3 {
		return nil
	}
	s.note("%s gets three more ingesters", c.name)
	s.grow(c)
	return nil
}

// growWithoutGossip adds ingesters while one host is cut off from gossip but still reachable by
// RPC.
func growWithoutGossip(s *scenario, c *cluster) func() {
	m := s.pick(c)
	if m == nil || len(s.spare) < 3 {
		return nil
	}
	name := m.at.name
	s.note("gossip does not reach %s of %s, which gets three more ingesters", m.id, c.name)
	s.partition(8, name)
	s.runTraffic(time.Now().UnixMilli(), 1+s.rnd.IntN(40))
	s.grow(c)
	return func() {
		s.note("gossip reaches %s again", name)
		s.partition(0, name)
	}
}

// pickForDataLoss returns an ingester whose disk may lose data, or nil. It uses only one zone per
// cluster, because a loss in two zones is unrecoverable.
func (s *scenario) pickForDataLoss(c *cluster) *member {
	m := s.pick(c)
	if m == nil || m.zone == "" || len(c.lossyZones) > 0 && !c.lossyZones[m.zone] {
		return nil
	}
	c.lossyZones[m.zone] = true
	return m
}

func newDisk(s *scenario, c *cluster) func() {
	m := s.pickForDataLoss(c)
	if m == nil {
		return nil
	}
	s.note("%s of %s gets a new disk", m.id, c.name)
	h := s.stop(m, true)
	m.disk = s.newDisk()
	s.start(m, h)
	return nil
}

// rollBackDisk takes a snapshot of an ingester's disk. The returned function restores it.
func rollBackDisk(s *scenario, c *cluster) func() {
	m := s.pickForDataLoss(c)
	if m == nil {
		return nil
	}
	s.note("the disk of %s of %s is snapshotted", m.id, c.name)
	h := m.at
	stopped := s.rnd.IntN(2) == 0 // If stopped, the next epoch starts twice.
	if stopped {
		s.stop(m, true)
	} else {
		m.disk.files = h.disk()
	}
	s.mu.Lock()
	snapshot := m.disk.copied()
	s.mu.Unlock()
	if stopped {
		s.start(m, h)
	}
	return func() {
		if m.at == nil {
			return
		}
		s.note("the disk of %s of %s is rolled back", m.id, c.name)
		h := s.stop(m, s.rnd.IntN(2) == 0)
		m.disk = snapshot
		s.start(m, h)
	}
}

// swapDiskTemporarily gives an ingester an empty disk. The returned function restores the original
// disk.
func swapDiskTemporarily(s *scenario, c *cluster) func() {
	m := s.pickForDataLoss(c)
	if m == nil {
		return nil
	}
	s.note("%s of %s gets another disk for a time", m.id, c.name)
	h := s.stop(m, true)
	first := m.disk
	m.disk = s.newDisk()
	s.start(m, h)
	return func() {
		if m.at == nil {
			return
		}
		s.note("%s of %s has its first disk again", m.id, c.name)
		h := s.stop(m, true)
		m.disk = first
		s.start(m, h)
	}
}

// replaceHost partitions a host and starts a replacement with the same instance ID and an empty
// disk. The returned function reconnects the original.
func replaceHost(s *scenario, c *cluster) func() {
	if len(s.spare) == 0 {
		return nil
	}
	m := s.pickForDataLoss(c)
	if m == nil {
		return nil
	}
	name, address := m.at.name, m.at.address
	s.note("%s of %s is cut off, and replaced under its name", m.id, c.name)
	s.partition(9, name)
	s.setRPCSide(address, 9)
	s.runTraffic(time.Now().UnixMilli(), 35)
	twin := &member{s: s, c: c, id: m.id, zone: m.zone, boot: 1, disk: s.newDisk()}
	c.members = append(c.members, twin)
	s.start(twin, s.takeSpare())
	return func() {
		s.note("the replaced %s of %s is back", m.id, c.name)
		s.partition(0, name)
		s.setRPCSide(address, 0)
		s.runTraffic(time.Now().UnixMilli(), 40)
		if twin.at != nil {
			s.spare = append(s.spare, s.stop(twin, false))
		}
	}
}

// powerCut reboots a machine and drops the samples of its last second.
func powerCut(s *scenario, c *cluster) func() {
	m := s.pick(c)
	if m == nil {
		return nil
	}
	s.note("the machine of %s of %s has no power for a moment", m.id, c.name)
	h := s.stop(m, true)
	for i, at := range m.disk.samples {
		if at > time.Now().Add(-time.Second).UnixMilli() {
			delete(m.disk.samples, i)
		}
	}
	m.boot++
	s.start(m, h)
	return nil
}

func wrongClock(s *scenario, c *cluster) func() {
	m := s.pick(c)
	if m == nil {
		return nil
	}
	s.note("the clock of %s of %s is wrong", m.id, c.name)
	h := s.stop(m, false)
	h.clock.Store(int64(s.rnd.IntN(40)-20) * int64(time.Minute))
	s.start(m, h)
	return func() { h.clock.Store(0) }
}

package stalering

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/testseed"
)

// TestRandomScenarios combines the faults of the fixed scenarios in random order, including
// overlapping faults. The seed determines the faults and their targets, so only timing varies
// between runs. Disks are lost in only one zone, so every acknowledged sample survives in another
// zone. At the end, every querier must return complete results.
func TestRandomScenarios(t *testing.T) {
	if *scenarioCount == 0 {
		t.Skip("requires -e2e.stories; run it with make suites ONLY=membership")
	}
	for i := range *scenarioCount {
		seed := testseed.Value() + uint64(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			if enterNamespace(t) {
				newRandomScenario(newScenario(t, 20, seed)).run()
			}
		})
	}
}

// randomScenario is the state of a scenario that injects random faults.
type randomScenario struct {
	*scenario
	first, second *testCluster
	// diskLossZone is the only zone in which disks are lost.
	diskLossZone string
	freeHosts    []*cluster.Host
	// superseded lists the members whose name was given to a replacement. heal kills them.
	superseded []*cluster.Node
	ordinal    int // Ordinal of the next ingesters to add.
}

// action is one step of a random scenario. do returns false if the step is not possible in the
// current state.
type action struct {
	name string
	do   func() bool
}

func newRandomScenario(s *scenario) *randomScenario {
	m := &randomScenario{scenario: s, diskLossZone: zones[s.rnd.IntN(len(zones))], ordinal: 1}
	if s.rnd.IntN(4) == 0 {
		s.settings, s.deadAfter = nil, 35*time.Second
	}
	m.first = s.addCluster("first")
	// These two members are the gossip seeds. They keep their addresses, so that new members can
	// always join.
	members := []*cluster.Node{
		m.first.addMember("", 0, 6, "querier", "store-gateway"), m.first.addMember("", 0, 7, "distributor"),
	}
	members = append(members, m.first.addPerZone(0, 0)...)
	if s.rnd.IntN(2) == 0 {
		members = append(members, m.first.addPerZone(1, 3)...)
		m.ordinal = 2
	}
	m.first.start(members...)
	if s.rnd.IntN(2) == 0 {
		m.second = s.addCluster("second")
		m.second.start(m.second.addPerZone(0, 8)...)
	}
	for i := 11; i < 20; i++ {
		m.freeHosts = append(m.freeHosts, s.net.Host(i))
	}
	return m
}

func (m *randomScenario) run() {
	m.t.Helper()
	lasting := []action{
		{"gossip is lost", m.dropGossip},
		{"a zone is partitioned", m.partitionZone},
		{"a zone is killed", func() bool { m.killZone(zones...); return true }},
	}
	changes := []action{
		{"two members exchange their addresses", m.swapAddresses},
		{"the address of a member is reused by a new member of the same cluster", m.reuseAddress},
		{"the address of a member is reused by the other cluster", m.giveAddressToOtherCluster},
		{"a host is disconnected, its member is replaced, and the host is reconnected", m.duplicateName},
		{"a disk is rolled back", m.rollBackDisk},
		{"a disk is lost", m.loseDisk},
		{"ingesters are added", m.scaleUp},
	}
	harmless := []action{
		{"a member is restarted", m.restart},
		{"all ingesters are flushed", m.flushAll},
	}
	rounds := 3 + m.rnd.IntN(3)
	if m.settings == nil {
		rounds = 2
	}
	for range rounds {
		if m.rnd.IntN(3) > 0 {
			m.runOne(lasting)
		}
		m.runOne(changes)
		if m.rnd.IntN(3) == 0 {
			m.runOne(harmless)
		}
		m.sleepUpTo(5 * time.Second)
		if m.rnd.IntN(3) > 0 {
			m.heal()
			m.sleepUpTo(5 * time.Second)
		}
	}
	m.heal()
	for _, f := range m.clusters {
		f.awaitReady(f.present...)
		f.awaitComplete()
	}
	m.first.queryWithoutZone(zones[m.rnd.IntN(len(zones))])
	m.first.awaitComplete()
}

// runOne runs a random action. If that action is not possible, it picks another.
func (m *randomScenario) runOne(actions []action) {
	for {
		b := actions[m.rnd.IntN(len(actions))]
		m.logf("%s", b.name)
		if b.do() {
			return
		}
		m.logf("not possible in the current state")
	}
}

// sleepUpTo sleeps for a random duration below limit.
func (m *randomScenario) sleepUpTo(limit time.Duration) {
	m.sleep(time.Duration(m.rnd.Int64N(int64(limit))))
}

// heal reverts all lasting faults. It restores the network, kills superseded members, and restarts
// stopped members.
func (m *randomScenario) heal() {
	m.t.Helper()
	m.logf("restore the network and restart all stopped members")
	for i := range 20 {
		require.NoError(m.t, m.net.Host(i).RestoreGossip())
		require.NoError(m.t, m.net.Host(i).Reconnect())
	}
	m.first.remove(m.superseded...)
	m.superseded = nil
	for _, f := range m.clusters {
		for _, n := range f.present {
			if !n.Running() {
				f.launch(n)
			}
		}
	}
}

// start starts members and waits up to 5 seconds for each to become ready. It does not require
// readiness, because an ongoing fault may prevent it until heal is called.
func (m *randomScenario) start(f *testCluster, nodes ...*cluster.Node) {
	m.t.Helper()
	f.launch(nodes...)
	for _, n := range nodes {
		for deadline := time.Now().Add(5 * time.Second); time.Now().Before(deadline) && !f.isReady(n); {
			m.sleep(20 * time.Millisecond)
		}
	}
}

// pickIngester returns a random ingester from the given zones, or nil if there is none.
func (m *randomScenario) pickIngester(f *testCluster, inZones ...string) *cluster.Node {
	nodes := slices.DeleteFunc(f.presentWithRole("ingester"), func(n *cluster.Node) bool {
		return !slices.Contains(inZones, n.Zone) || slices.Contains(m.superseded, n)
	})
	if len(nodes) == 0 {
		return nil
	}
	return nodes[m.rnd.IntN(len(nodes))]
}

// takeHost removes a random host from the free hosts and returns it.
func (m *randomScenario) takeHost() *cluster.Host {
	i := m.rnd.IntN(len(m.freeHosts))
	h := m.freeHosts[i]
	m.freeHosts = slices.Delete(m.freeHosts, i, i+1)
	return h
}

func (m *randomScenario) swapAddresses() bool {
	x := m.pickIngester(m.first, zones...)
	y := m.pickIngester(m.first, slices.DeleteFunc(slices.Clone(zones), func(z string) bool { return z == x.Zone })...)
	if y == nil {
		return false
	}
	m.first.remove(x, y)
	m.start(m.first, m.first.addMoved(x, y.Host), m.first.addMoved(y, x.Host))
	return true
}

// reuseAddress moves an ingester to a free host and gives its old address to one of three new
// ingesters.
func (m *randomScenario) reuseAddress() bool {
	if len(m.freeHosts) < 3 || m.ordinal > 3 {
		return false
	}
	x := m.pickIngester(m.first, zones...)
	m.first.remove(x)
	hosts := []*cluster.Host{x.Host, m.takeHost(), m.takeHost()}
	m.rnd.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	m.start(m.first, m.addIngesters(hosts)...)
	m.start(m.first, m.first.addMoved(x, m.takeHost()))
	return true
}

// addIngesters adds one ingester per zone to the first cluster, on the given hosts. It does not
// start them.
func (m *randomScenario) addIngesters(hosts []*cluster.Host) []*cluster.Node {
	nodes := make([]*cluster.Node, len(zones))
	for i, zone := range zones {
		nodes[i] = m.first.addMemberAt(zone, m.ordinal, hosts[i])
	}
	m.ordinal++
	return nodes
}

// giveAddressToOtherCluster moves an ingester of either cluster to a free host, and gives its old
// address to a new member of the other cluster. It never picks an address that is in a join list.
func (m *randomScenario) giveAddressToOtherCluster() bool {
	if m.second == nil || len(m.freeHosts) == 0 {
		return false
	}
	from, to := m.first, m.second
	if m.rnd.IntN(2) == 0 {
		from, to = to, from
	}
	x := m.pickIngester(from, zones...)
	if from.isSeed(x.Host) {
		return false
	}
	from.remove(x)
	zone := zones[m.rnd.IntN(len(zones))]
	m.start(to, to.addMemberAt(zone, 10+len(to.Nodes), x.Host))
	m.sleepUpTo(5 * time.Second)
	m.start(from, from.addMoved(x, m.takeHost()))
	return true
}

// duplicateName disconnects an ingester, starts a replacement with the same name, and reconnects
// the original.
func (m *randomScenario) duplicateName() bool {
	x := m.pickIngester(m.first, m.diskLossZone)
	if x == nil || len(m.freeHosts) == 0 {
		return false
	}
	require.NoError(m.t, x.Host.Disconnect())
	m.sleep(m.deadAfter)
	m.superseded = append(m.superseded, x)
	m.start(m.first, m.first.addReplacement(x, m.takeHost()))
	m.writeBeforeDiskLoss()
	require.NoError(m.t, x.Host.Reconnect())
	m.sleepUpTo(5 * time.Second)
	return true
}

// writeBeforeDiskLoss lets the load write for a few seconds before a disk is lost. In three of four
// cases another zone is down during that time, so that the samples are stored in only two zones.
func (m *randomScenario) writeBeforeDiskLoss() {
	if m.rnd.IntN(4) > 0 {
		m.killZone(slices.DeleteFunc(slices.Clone(zones), func(z string) bool { return z == m.diskLossZone })...)
	}
	m.sleep(time.Second)
	m.sleepUpTo(3 * time.Second)
	for _, n := range m.first.present {
		if !n.Running() {
			m.start(m.first, n)
		}
	}
}

// rollBackDisk restores an earlier state of a random ingester's disk.
func (m *randomScenario) rollBackDisk() bool {
	x := m.pickIngester(m.first, m.diskLossZone)
	if x == nil {
		return false
	}
	m.first.rollBackDisk(x, func() {
		m.start(m.first, x)
		m.writeBeforeDiskLoss()
	})
	return true
}

// loseDisk restarts a random ingester with an empty disk. In half of the cases, it later restores
// the original disk.
func (m *randomScenario) loseDisk() bool {
	x := m.pickIngester(m.first, m.diskLossZone)
	if x == nil {
		return false
	}
	m.first.kill(x)
	lost := fmt.Sprintf("%s-lost-%d", x.Data(), m.rnd.IntN(1e9))
	require.NoError(m.t, os.Rename(x.Data(), lost))
	m.start(m.first, x)
	if m.rnd.IntN(2) == 0 {
		m.writeBeforeDiskLoss()
		m.first.kill(x)
		require.NoError(m.t, os.RemoveAll(x.Data()))
		require.NoError(m.t, os.Rename(lost, x.Data()))
		m.logf("the original disk of %s is restored", x.Name)
		m.start(m.first, x)
	}
	return true
}

// dropGossip drops the gossip between a random subset of members and all other hosts, in one or
// both directions.
func (m *randomScenario) dropGossip() bool {
	nodes := slices.Clone(m.first.present)
	m.rnd.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	count := 1 + m.rnd.IntN(len(nodes)/2)
	here, there := hosts(nodes[:count]...), append(hosts(nodes[count:]...), m.freeHosts...)
	direction := m.rnd.IntN(3)
	names := make([]string, count)
	for i, n := range nodes[:count] {
		names[i] = n.Name
	}
	m.logf("%s %s", []string{"from", "to", "from and to"}[direction], strings.Join(names, ", "))
	if direction != 1 {
		m.forEachHost(here, func(h *cluster.Host) error { return h.DropGossip(there...) })
	}
	if direction != 0 {
		m.forEachHost(there, func(h *cluster.Host) error { return h.DropGossip(here...) })
	}
	return true
}

func (m *randomScenario) partitionZone() bool {
	zone := zones[m.rnd.IntN(len(zones))]
	far := slices.DeleteFunc(slices.Clone(m.first.present), func(n *cluster.Node) bool {
		return n.Zone != zone && (n.Zone != "" || m.rnd.IntN(2) == 0)
	})
	m.logf("zone %s, with %d members", zone, len(far))
	m.forEachHost(hosts(far...), (*cluster.Host).Partition)
	m.sleep(m.deadAfter)
	return true
}

func (m *randomScenario) killZone(candidates ...string) {
	zone := candidates[m.rnd.IntN(len(candidates))]
	m.first.kill(slices.DeleteFunc(m.first.presentWithRole("ingester"),
		func(n *cluster.Node) bool { return n.Zone != zone })...)
}

func (m *randomScenario) scaleUp() bool {
	if len(m.freeHosts) < 3 || m.ordinal > 3 {
		return false
	}
	m.start(m.first, m.addIngesters([]*cluster.Host{m.takeHost(), m.takeHost(), m.takeHost()})...)
	return true
}

func (m *randomScenario) restart() bool {
	f := m.clusters[m.rnd.IntN(len(m.clusters))]
	n := f.present[m.rnd.IntN(len(f.present))]
	if n.Running() {
		m.logf("stop %s", n.Name)
		require.NoError(m.t, n.Terminate(startTimeout))
	}
	m.start(f, n)
	return true
}

func (m *randomScenario) flushAll() bool {
	for _, n := range m.first.presentWithRole("ingester") {
		if n.Running() {
			flushed, err := m.first.client(n).TryPost(m.t.Context(), "/ingester/flush?wait=true")
			require.NoError(m.t, err)
			m.logf("%s is flushed: %t", n.Name, flushed)
		}
	}
	return true
}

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
)

// TestRandomScenarios combines the faults of the fixed scenarios in random order, including
// overlapping faults. The seed determines the faults and their targets, so only timing varies
// between runs. Disks are lost in only one zone, so every acknowledged sample survives in another
// zone. At the end, every querier must return complete results.
func TestRandomStories(t *testing.T) {
	if *stories == 0 {
		t.Skip("requires -e2e.stories; run it with make chaos")
	}
	for i := range *stories {
		seed := *seedFlag + uint64(i)
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) {
			if alone(t) {
				random(newStory(t, 20, seed)).tell()
			}
		})
	}
}

// randomScenario is the state of a scenario that injects random faults.
type mixup struct {
	*story
	first, second *fleet
	// diskLossZone is the only zone in which disks are lost.
	frail string
	free  []*cluster.Host
	// superseded lists the members whose name was given to a replacement. heal kills them.
	ousted  []*cluster.Node
	ordinal int // Ordinal of the next ingesters to add.
}

// action is one step of a random scenario. do returns false if the step is not possible in the
// current state.
type block struct {
	name string
	do   func() bool
}

func random(s *story) *mixup {
	m := &mixup{story: s, frail: zones[s.rnd.IntN(len(zones))], ordinal: 1}
	if s.rnd.IntN(4) == 0 {
		s.settings, s.deadAfter = nil, 35*time.Second
	}
	m.first = s.fleet("first")
	// These two members are the gossip seeds. They keep their addresses, so that new members can
	// always join.
	members := []*cluster.Node{m.first.member("", 0, 6, "querier", "store-gateway"), m.first.member("", 0, 7, "distributor")}
	members = append(members, m.first.three(0, 0)...)
	if s.rnd.IntN(2) == 0 {
		members = append(members, m.first.three(1, 3)...)
		m.ordinal = 2
	}
	m.first.start(members...)
	if s.rnd.IntN(2) == 0 {
		m.second = s.fleet("second")
		m.second.start(m.second.three(0, 8)...)
	}
	for i := 11; i < 20; i++ {
		m.free = append(m.free, s.net.Host(i))
	}
	return m
}

func (m *mixup) tell() {
	m.t.Helper()
	lasting := []block{
		{"gossip is lost", m.loseGossip},
		{"a zone is partitioned", m.cutOff},
		{"a zone is killed", func() bool { m.killZone(zones...); return true }},
	}
	changes := []block{
		{"two members exchange their addresses", m.exchange},
		{"the address of a member is reused by a new member of the same cluster", m.inherit},
		{"the address of a member is reused by the other cluster", m.giveAway},
		{"a host is disconnected, its member is replaced, and the host is reconnected", m.nameTwice},
		{"a disk is rolled back", m.setBack},
		{"a disk is lost", m.loseDisk},
		{"ingesters are added", m.grow},
	}
	harmless := []block{
		{"a member is restarted", m.restart},
		{"all ingesters are flushed", m.ship},
	}
	rounds := 3 + m.rnd.IntN(3)
	if m.settings == nil {
		rounds = 2
	}
	for range rounds {
		if m.rnd.IntN(3) > 0 {
			m.one(lasting)
		}
		m.one(changes)
		if m.rnd.IntN(3) == 0 {
			m.one(harmless)
		}
		m.some(5 * time.Second)
		if m.rnd.IntN(3) > 0 {
			m.heal()
			m.some(5 * time.Second)
		}
	}
	m.heal()
	for _, f := range m.fleets {
		f.ready(f.present...)
		f.whole()
	}
	m.first.without(zones[m.rnd.IntN(len(zones))])
	m.first.whole()
}

// runOne runs a random action. If that action is not possible, it picks another.
func (m *mixup) one(of []block) {
	for {
		b := of[m.rnd.IntN(len(of))]
		m.say("%s", b.name)
		if b.do() {
			return
		}
		m.say("not possible in the current state")
	}
}

// sleepUpTo sleeps for a random duration below limit.
func (m *mixup) some(limit time.Duration) { m.pass(time.Duration(m.rnd.Int64N(int64(limit)))) }

// heal reverts all lasting faults. It restores the network, kills superseded members, and restarts
// stopped members.
func (m *mixup) heal() {
	m.t.Helper()
	m.say("restore the network and restart all stopped members")
	for i := range 20 {
		require.NoError(m.t, m.net.Host(i).LoseNothing())
		require.NoError(m.t, m.net.Host(i).Reconnect())
	}
	m.first.gone(m.ousted...)
	m.ousted = nil
	for _, f := range m.fleets {
		for _, n := range f.present {
			if !n.Running() {
				f.launch(n)
			}
		}
	}
}

// start starts members and waits up to 5 seconds for each to become ready. It does not require
// readiness, because an ongoing fault may prevent it until heal is called.
func (m *mixup) start(f *fleet, nodes ...*cluster.Node) {
	m.t.Helper()
	f.launch(nodes...)
	for _, n := range nodes {
		for deadline := time.Now().Add(5 * time.Second); time.Now().Before(deadline) && !f.isReady(n); {
			m.pass(20 * time.Millisecond)
		}
	}
}

// pickIngester returns a random ingester from the given zones, or nil if there is none.
func (m *mixup) ingester(f *fleet, of ...string) *cluster.Node {
	nodes := slices.DeleteFunc(f.having("ingester"), func(n *cluster.Node) bool {
		return !slices.Contains(of, n.Zone) || slices.Contains(m.ousted, n)
	})
	if len(nodes) == 0 {
		return nil
	}
	return nodes[m.rnd.IntN(len(nodes))]
}

// takeHost removes a random host from the free hosts and returns it.
func (m *mixup) host() *cluster.Host {
	i := m.rnd.IntN(len(m.free))
	h := m.free[i]
	m.free = slices.Delete(m.free, i, i+1)
	return h
}

func (m *mixup) exchange() bool {
	x := m.ingester(m.first, zones...)
	y := m.ingester(m.first, slices.DeleteFunc(slices.Clone(zones), func(z string) bool { return z == x.Zone })...)
	if y == nil {
		return false
	}
	m.first.gone(x, y)
	m.start(m.first, m.first.moved(x, y.Host), m.first.moved(y, x.Host))
	return true
}

// reuseAddress moves an ingester to a free host and gives its old address to one of three new
// ingesters.
func (m *mixup) inherit() bool {
	if len(m.free) < 3 || m.ordinal > 3 {
		return false
	}
	x := m.ingester(m.first, zones...)
	m.first.gone(x)
	hosts := []*cluster.Host{x.Host, m.host(), m.host()}
	m.rnd.Shuffle(len(hosts), func(i, j int) { hosts[i], hosts[j] = hosts[j], hosts[i] })
	m.start(m.first, m.ingesters(hosts)...)
	m.start(m.first, m.first.moved(x, m.host()))
	return true
}

// addIngesters adds one ingester per zone to the first cluster, on the given hosts. It does not
// start them.
func (m *mixup) ingesters(hosts []*cluster.Host) []*cluster.Node {
	nodes := make([]*cluster.Node, len(zones))
	for i, zone := range zones {
		nodes[i] = m.first.memberAt(zone, m.ordinal, hosts[i])
	}
	m.ordinal++
	return nodes
}

// giveAddressToOtherCluster moves an ingester of either cluster to a free host, and gives its old
// address to a new member of the other cluster. It never picks an address that is in a join list.
func (m *mixup) giveAway() bool {
	if m.second == nil || len(m.free) == 0 {
		return false
	}
	from, to := m.first, m.second
	if m.rnd.IntN(2) == 0 {
		from, to = to, from
	}
	x := m.ingester(from, zones...)
	if from.joined(x.Host) {
		return false
	}
	from.gone(x)
	zone := zones[m.rnd.IntN(len(zones))]
	m.start(to, to.memberAt(zone, 10+len(to.Nodes), x.Host))
	m.some(5 * time.Second)
	m.start(from, from.moved(x, m.host()))
	return true
}

// duplicateName disconnects an ingester, starts a replacement with the same name, and reconnects
// the original.
func (m *mixup) nameTwice() bool {
	x := m.ingester(m.first, m.frail)
	if x == nil || len(m.free) == 0 {
		return false
	}
	require.NoError(m.t, x.Host.Silence())
	m.pass(m.deadAfter)
	m.ousted = append(m.ousted, x)
	m.start(m.first, m.first.replaced(x, m.host()))
	m.meanwhile()
	require.NoError(m.t, x.Host.Reconnect())
	m.some(5 * time.Second)
	return true
}

// writeBeforeDiskLoss lets the load write for a few seconds before a disk is lost. In three of four
// cases another zone is down during that time, so that the samples are stored in only two zones.
func (m *mixup) meanwhile() {
	if m.rnd.IntN(4) > 0 {
		m.killZone(slices.DeleteFunc(slices.Clone(zones), func(z string) bool { return z == m.frail })...)
	}
	m.pass(time.Second)
	m.some(3 * time.Second)
	for _, n := range m.first.present {
		if !n.Running() {
			m.start(m.first, n)
		}
	}
}

// rollBackDisk restores an earlier state of a random ingester's disk.
func (m *mixup) setBack() bool {
	x := m.ingester(m.first, m.frail)
	if x == nil {
		return false
	}
	m.first.setBack(x, m.meanwhile)
	return true
}

// loseDisk restarts a random ingester with an empty disk. In half of the cases, it later restores
// the original disk.
func (m *mixup) loseDisk() bool {
	x := m.ingester(m.first, m.frail)
	if x == nil {
		return false
	}
	m.first.kill(x)
	lost := fmt.Sprintf("%s-lost-%d", x.Data(), m.rnd.IntN(1e9))
	require.NoError(m.t, os.Rename(x.Data(), lost))
	m.start(m.first, x)
	if m.rnd.IntN(2) == 0 {
		m.meanwhile()
		m.first.kill(x)
		require.NoError(m.t, os.RemoveAll(x.Data()))
		require.NoError(m.t, os.Rename(lost, x.Data()))
		m.say("the original disk of %s is restored", x.Name)
		m.start(m.first, x)
	}
	return true
}

// dropGossip drops the gossip between a random subset of members and all other hosts, in one or
// both directions.
func (m *mixup) loseGossip() bool {
	nodes := slices.Clone(m.first.present)
	m.rnd.Shuffle(len(nodes), func(i, j int) { nodes[i], nodes[j] = nodes[j], nodes[i] })
	some := 1 + m.rnd.IntN(len(nodes)/2)
	here, there := hosts(nodes[:some]...), append(hosts(nodes[some:]...), m.free...)
	direction := m.rnd.IntN(3)
	names := make([]string, some)
	for i, n := range nodes[:some] {
		names[i] = n.Name
	}
	m.say("%s %s", []string{"from", "to", "from and to"}[direction], strings.Join(names, ", "))
	if direction != 1 {
		m.each(here, func(h *cluster.Host) error { return h.LoseGossip(there...) })
	}
	if direction != 0 {
		m.each(there, func(h *cluster.Host) error { return h.LoseGossip(here...) })
	}
	return true
}

func (m *mixup) cutOff() bool {
	zone := zones[m.rnd.IntN(len(zones))]
	far := slices.DeleteFunc(slices.Clone(m.first.present), func(n *cluster.Node) bool {
		return n.Zone != zone && (n.Zone != "" || m.rnd.IntN(2) == 0)
	})
	m.say("zone %s, with %d members", zone, len(far))
	m.each(hosts(far...), (*cluster.Host).Apart)
	m.pass(m.deadAfter)
	return true
}

func (m *mixup) killZone(of ...string) {
	zone := of[m.rnd.IntN(len(of))]
	m.first.kill(slices.DeleteFunc(m.first.having("ingester"), func(n *cluster.Node) bool { return n.Zone != zone })...)
}

func (m *mixup) grow() bool {
	if len(m.free) < 3 || m.ordinal > 3 {
		return false
	}
	m.start(m.first, m.ingesters([]*cluster.Host{m.host(), m.host(), m.host()})...)
	return true
}

func (m *mixup) restart() bool {
	f := m.fleets[m.rnd.IntN(len(m.fleets))]
	n := f.present[m.rnd.IntN(len(f.present))]
	if n.Running() {
		m.say("stop %s", n.Name)
		require.NoError(m.t, n.Terminate(startTime))
	}
	m.start(f, n)
	return true
}

func (m *mixup) ship() bool {
	for _, n := range m.first.having("ingester") {
		if n.Running() {
			_, err := m.first.client(n).Post(m.t.Context(), "/ingester/flush?wait=true")
			m.say("%s: %v", n.Name, err)
		}
	}
	return true
}

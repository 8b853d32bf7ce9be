package simulation

import (
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/admin"
	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/fsutil"
	"github.com/duramendb/duramen/ring"
	"github.com/duramendb/duramen/test/faultbucket"
)

var zones = []string{"a", "b", "c"}

// unsharded spreads the tenant over all ingesters, so that each new ingester receives samples.
const unsharded = "-limits.ingestion-tenant-shard-size=0"

// factor returns the flags of a cluster with the replication factor n.
func factor(n int) []string { return []string{fmt.Sprint("-ring.replication-factor=", n), unsharded} }

// cluster is a set of members with their bucket and their clients.
type cluster struct {
	*world
	traffic

	name      string // resolves to the addresses of the members
	flags     []string
	overrides string // path of the overrides file
	members   []*member
	ordinals  map[string]int // the next number of each zone or role

	alerting alerting

	bucket      bucket.Bucket
	bucketDown  atomic.Bool
	bucketDelay atomic.Int64 // in nanoseconds
	uploadsDown atomic.Bool
	bucketPlan  atomic.Pointer[faultbucket.Plan] // selects further faults, unless it is nil
	// lostResponses makes each put of the membership record fail after it has taken effect.
	lostResponses atomic.Bool
}

// newCluster returns a cluster without members. Its clients send requests to all members that are up.
func (w *world) newCluster(flags ...string) *cluster {
	c := &cluster{
		world: w, name: fmt.Sprint("cluster", len(w.clusters)), flags: flags, ordinals: map[string]int{},
		overrides: filepath.Join(w.newDir(), "overrides.yaml"), bucket: bucket.NewInMemory(),
	}
	w.clusters = append(w.clusters, c)
	c.setLimits("")
	c.startTraffic()
	return c
}

// threeZones returns a running cluster with one member per zone, which has acknowledged some samples.
func (w *world) threeZones(flags ...string) (_ *cluster, a, b, c *member) {
	cl := w.newCluster(flags...)
	cl.start(cl.addPerZone()...)
	cl.awaitComplete()
	return cl, cl.members[0], cl.members[1], cl.members[2]
}

// add returns a new member with all roles, which is not started.
func (c *cluster) add(zone string) *member { return c.addMember(zone, zone, "all") }

// addStateless is like add, for a member without an ingester.
func (c *cluster) addStateless(roles ...string) *member {
	return c.addMember(roles[0], "", strings.Join(roles, ","))
}

func (c *cluster) addMember(prefix, zone, target string) *member {
	m := &member{
		cluster: c, id: fmt.Sprint(prefix, "-", c.ordinals[prefix]), zone: zone, target: target,
		ip: c.newIP(), dir: c.newDir(), tmp: c.newDir(),
	}
	c.ordinals[prefix]++
	c.setMembers(append(c.members, m))
	return m
}

// addTwin returns a new member with the instance ID of m, on another host and with an empty disk.
func (c *cluster) addTwin(m *member) *member {
	twin := c.addMember("twin", m.zone, m.target)
	twin.id = m.id
	return twin
}

func (c *cluster) addPerZone() (members []*member) {
	for _, zone := range zones {
		members = append(members, c.add(zone))
	}
	return members
}

// remove kills a member, and removes it from DNS. The member stays in the ring.
func (c *cluster) remove(m *member) {
	m.kill()
	c.setMembers(slices.DeleteFunc(slices.Clone(c.members), func(other *member) bool { return other == m }))
}

// setMembers also updates DNS and the targets of the clients.
func (c *cluster) setMembers(members []*member) {
	c.members = members
	c.sendTo(members, members)
	c.publishAddresses()
}

func (c *cluster) publishAddresses() {
	var ips []string
	for _, m := range c.members {
		ips = append(ips, m.ip)
	}
	c.network.SetName(c.name, ips...)
}

// launch starts the given members that are down.
func (c *cluster) launch(members ...*member) {
	c.publishAddresses()
	for _, m := range members {
		if !m.isUp() {
			require.NoError(c.t, m.launch())
		}
	}
}

// start is like launch, and waits until the members are ready.
func (c *cluster) start(members ...*member) {
	c.t.Helper()
	c.launch(members...)
	for _, m := range members {
		c.await(m.running().checkReady)
	}
}

// partition separates the members from all other hosts, on the given ports. Clients still reach them.
func (c *cluster) partition(members []*member, ports ...string) {
	c.note("%v are partitioned on the ports %v", members, ports)
	for _, m := range members {
		c.network.Move(m.ip, 1, ports...)
	}
}

func (c *cluster) healNetwork() {
	c.note("the network heals")
	c.network.Heal()
}

func (c *cluster) setBucketDown(down bool) {
	c.note("bucket down: %v", down)
	c.bucketDown.Store(down)
}

// setLimits replaces the overrides of the tenant with the entries of a YAML flow mapping.
func (c *cluster) setLimits(limits string) {
	require.NoError(c.t, fsutil.WriteFile(c.overrides, fmt.Appendf(nil, "overrides: {%s: {%s}}", tenantID, limits)))
}

// missWrites restarts a member, so that some acknowledged samples exist only in the other zones.
func (c *cluster) missWrites(m *member) {
	c.t.Helper()
	m.kill()
	c.awaitWrite()
	time.Sleep(10 * time.Second)
	c.start(m)
	time.Sleep(5 * time.Second)
}

// forceForget removes a dead member from the ring with data-loss=accept.
func (c *cluster) forceForget(m, through *member) {
	c.t.Helper()
	c.await(func() error { return through.running().post("/ring/forget?data-loss=accept&instance=" + m.id) })
	c.note("%s is forgotten", m)
}

// drain makes the ingesters upload all samples, leave the ring and stop.
func (c *cluster) drain(members ...*member) {
	c.t.Helper()
	for _, m := range members {
		c.note("%s prepares its shutdown", m)
		c.await(func() error { return m.running().post("/ingester/prepare-shutdown") })
	}
	time.Sleep(10 * time.Second)
	for _, m := range members {
		m.stop()
	}
}

// flush makes all running ingesters upload their samples.
func (c *cluster) flush() (err error) {
	c.note("all ingesters flush")
	for _, m := range c.members {
		if m.isUp() && m.has("ingester") {
			err = errors.Join(err, m.running().post("/ingester/flush?wait=true"))
		}
	}
	return err
}

// clusterPage returns the content of the Cluster page.
func (p *process) clusterPage() (page admin.ClusterHealth, err error) {
	body, err := p.get("/api/v1/cluster")
	if err == nil {
		err = json.Unmarshal(body, &page)
	}
	return page, err
}

// checkSpareZone returns an error unless each running member allows the restart of a zone.
func (c *cluster) checkSpareZone() error {
	for _, p := range processes(c.members, "") {
		page, err := p.clusterPage()
		if err != nil {
			return err
		}
		if page.Level == ring.LevelBad || page.SpareZones == 0 {
			return fmt.Errorf("%s: %s", p.name, page.Summary)
		}
	}
	return nil
}

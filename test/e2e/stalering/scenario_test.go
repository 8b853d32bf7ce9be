package stalering

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/cluster"
	"github.com/duramendb/duramen/test/poll"
)

const (
	// healTimeout is the time within which all members must return complete results after the last
	// fault has ended.
	healTimeout = time.Minute
	// startTimeout is the time within which a member must become ready if no fault prevents it.
	startTimeout = time.Minute
)

// fastDetectionArgs are flags that make members detect failures within seconds, instead of the
// default half minute.
var fastDetectionArgs = []string{
	"-ring.heartbeat-timeout=6s", "-memberlist.heartbeat-interval=1s", "-memberlist.rejoin-interval=6s",
}

// scenario is a simulated network and the clusters that run in it.
type scenario struct {
	t        *testing.T
	rnd      *rand.Rand
	net      *cluster.Network
	dir      string
	begin    time.Time
	clusters []*testCluster

	// settings are the flags of all members. deadAfter is a duration that exceeds their heartbeat
	// timeout.
	settings  []string
	deadAfter time.Duration
}

// testCluster is one cluster in a scenario, together with its load. Each cluster has a separate
// bucket, but all have the same cluster label. The first two members that are added are the gossip
// seeds.
type testCluster struct {
	*cluster.Cluster
	*load

	s       *scenario
	present []*cluster.Node // Members that were started and not removed. They may currently be down.
}

func newScenario(t *testing.T, hosts int, seed uint64) *scenario {
	t.Helper()
	s := &scenario{
		t:         t,
		rnd:       rand.New(rand.NewPCG(seed, 0)),
		dir:       t.TempDir(),
		begin:     time.Now(),
		settings:  fastDetectionArgs,
		deadAfter: 8 * time.Second,
	}
	if *keep != "" {
		s.dir = filepath.Join(*keep, strings.ReplaceAll(t.Name(), "/", "-"))
		require.NoError(t, os.RemoveAll(s.dir))
		require.NoError(t, os.MkdirAll(s.dir, 0o755))
	}
	var err error
	s.net, err = cluster.NewNetwork(hosts)
	require.NoError(t, err)
	t.Cleanup(s.close)
	return s
}

func (s *scenario) close() {
	for _, f := range s.clusters {
		f.stop()
		s.logf("%s", f.load)
		f.Close()
		for _, fault := range f.FaultsInLogs() {
			s.t.Error(fault)
		}
		for _, n := range f.Nodes {
			if s.t.Failed() && n.Process != nil {
				s.t.Logf("log tail of %s at %s:\n%s", n.Name, n.Host.Address, n.LogTail(2000))
			}
		}
	}
	s.net.Close()
}

// logf logs a message with the time since the start of the scenario.
func (s *scenario) logf(format string, args ...any) {
	s.t.Logf("%6.1f s  %s", time.Since(s.begin).Seconds(), fmt.Sprintf(format, args...))
}

// addCluster creates a cluster without members and starts its load.
func (s *scenario) addCluster(name string, args ...string) *testCluster {
	s.t.Helper()
	c, err := cluster.New(cluster.Config{
		Binary: duramenBinary, Dir: filepath.Join(s.dir, name), Args: append(slices.Clone(s.settings), args...),
	})
	require.NoError(s.t, err)
	f := &testCluster{Cluster: c, s: s, load: startLoad(s.t, name, uint64(len(s.clusters)), s.rnd)}
	s.clusters = append(s.clusters, f)
	return f
}

// waitFor waits until cond returns true. It fails the test after limit, or as soon as the load
// detects a wrong response.
func (s *scenario) waitFor(name string, limit time.Duration, cond func() bool) {
	s.t.Helper()
	poll.Until(s.t, func() bool {
		s.sleep(0)
		return cond()
	}, limit, 20*time.Millisecond, name)
}

// sleep waits for d while the loads keep running. It fails the test as soon as a load detects a
// wrong response.
func (s *scenario) sleep(d time.Duration) {
	s.t.Helper()
	for deadline := time.Now().Add(d); ; {
		for _, f := range s.clusters {
			select {
			case text := <-f.firstWrong:
				s.logf("wrong response")
				require.FailNow(s.t, "wrong response", text)
			default:
			}
		}
		left := time.Until(deadline)
		if left <= 0 {
			return
		}
		wait(s.t.Context(), min(left, 20*time.Millisecond))
	}
}

// addMember adds a member on the host with the given index, without starting it. The member runs
// all roles unless target lists specific ones.
func (f *testCluster) addMember(zone string, ordinal int, host int, target ...string) *cluster.Node {
	return f.addMemberAt(zone, ordinal, f.s.net.Host(host), target...)
}

func (f *testCluster) addMemberAt(zone string, ordinal int, host *cluster.Host, target ...string) *cluster.Node {
	m := cluster.Member{Name: fmt.Sprintf("%s-%s-%d", f.cluster, zone, ordinal), Target: "all", Zone: zone, Host: host}
	if len(target) > 0 {
		m.Name, m.Target = fmt.Sprintf("%s-%s-%d", f.cluster, target[0], ordinal), strings.Join(target, ",")
	}
	return f.add(m)
}

func (f *testCluster) add(m cluster.Member) *cluster.Node {
	f.s.t.Helper()
	n, err := f.Add(m)
	require.NoError(f.s.t, err)
	return n
}

// addMoved adds a member with the name and disk of n on another host. n must have been stopped.
func (f *testCluster) addMoved(n *cluster.Node, to *cluster.Host) *cluster.Node {
	m := n.Member
	m.Host = to
	return f.add(m)
}

// addReplacement adds a member with the name of n and an empty disk.
func (f *testCluster) addReplacement(n *cluster.Node, to *cluster.Host) *cluster.Node {
	m := n.Member
	m.Host, m.Dir = to, fmt.Sprintf("%s-again-%d", n.Name, len(f.Nodes))
	return f.add(m)
}

// launch starts members without waiting for them to become ready.
func (f *testCluster) launch(nodes ...*cluster.Node) {
	f.s.t.Helper()
	for _, n := range nodes {
		f.s.logf("start %s at %s", n.Name, n.Host.Address)
		require.NoError(f.s.t, f.Launch(n))
		if !slices.Contains(f.present, n) {
			f.present = append(f.present, n)
		}
	}
	f.setTargets(f.presentWithRole("distributor"), f.presentWithRole("querier"))
}

// presentWithRole returns the members in f.present that run the given role.
func (f *testCluster) presentWithRole(role string) []*cluster.Node {
	return slices.DeleteFunc(f.With(role), func(n *cluster.Node) bool { return !slices.Contains(f.present, n) })
}

func (f *testCluster) start(nodes ...*cluster.Node) {
	f.s.t.Helper()
	f.launch(nodes...)
	f.awaitReady(nodes...)
}

// awaitReady waits until the members are ready. It fails the test if one of them exits.
func (f *testCluster) awaitReady(nodes ...*cluster.Node) {
	f.s.t.Helper()
	for _, n := range nodes {
		f.s.waitFor(n.Name+" is ready", startTimeout, func() bool {
			require.True(f.s.t, n.Running(), "%s exited:\n%s", n.Name, n.LogTail(1500))
			return f.isReady(n)
		})
	}
}

func (f *testCluster) isReady(n *cluster.Node) bool {
	a, err := f.client(n).Get(f.s.t.Context(), "/ready")
	return err == nil && a.OK()
}

// isSeed reports whether the address of h is in the cluster's join list.
func (f *testCluster) isSeed(h *cluster.Host) bool {
	return h == f.Nodes[0].Host || h == f.Nodes[1].Host
}

// kill sends SIGKILL to all given members at once, and then waits for them to exit.
func (f *testCluster) kill(nodes ...*cluster.Node) {
	for _, n := range nodes {
		f.s.logf("kill %s at %s", n.Name, n.Host.Address)
		n.SignalKill()
	}
	for _, n := range nodes {
		n.Kill()
	}
}

// remove kills members permanently and stops sending requests to them.
func (f *testCluster) remove(nodes ...*cluster.Node) {
	f.kill(nodes...)
	f.present = slices.DeleteFunc(f.present, func(n *cluster.Node) bool { return slices.Contains(nodes, n) })
	f.setTargets(f.presentWithRole("distributor"), f.presentWithRole("querier"))
}

// rollBackDisk takes a snapshot of a member's disk while the member is stopped. It calls meanwhile,
// which must start the member. It then restores the snapshot and launches the member again, without
// waiting for readiness.
func (f *testCluster) rollBackDisk(n *cluster.Node, meanwhile func()) {
	f.s.t.Helper()
	f.kill(n)
	earlier := n.Data() + "-earlier"
	require.NoError(f.s.t, os.CopyFS(earlier, os.DirFS(n.Data())))
	meanwhile()
	f.kill(n)
	require.NoError(f.s.t, os.RemoveAll(n.Data()))
	require.NoError(f.s.t, os.Rename(earlier, n.Data()))
	f.s.logf("the disk of %s is rolled back", n.Name)
	f.launch(n)
}

// hosts returns the hosts on which the nodes run.
func hosts(nodes ...*cluster.Node) []*cluster.Host {
	all := make([]*cluster.Host, len(nodes))
	for i, n := range nodes {
		all[i] = n.Host
	}
	return all
}

// forEachHost calls do for every host and fails the test on an error.
func (s *scenario) forEachHost(hosts []*cluster.Host, do func(*cluster.Host) error) {
	s.t.Helper()
	for _, h := range hosts {
		require.NoError(s.t, do(h))
	}
}

// writeFor lets the load write for at least d, and until a new write was acknowledged. A member that
// is down has then certainly missed samples.
func (f *testCluster) writeFor(d time.Duration) {
	f.s.t.Helper()
	earlier := f.ledger.Acknowledged() + writers // Each writer may have a request in flight.
	f.s.sleep(d)
	f.s.waitFor("new samples are acknowledged", healTimeout, func() bool { return f.ledger.Acknowledged() > earlier })
}

// awaitComplete waits until every present querier returns all acknowledged samples without a
// warning about missing data.
func (f *testCluster) awaitComplete() {
	f.s.t.Helper()
	// Without samples, every result would be complete.
	f.s.waitFor("samples are acknowledged", healTimeout, func() bool { return f.ledger.Acknowledged() > 0 })
	begin := time.Now()
	for _, n := range f.presentWithRole("querier") {
		poll.Until(f.s.t, func() error {
			problem := f.checkComplete(n)
			f.s.sleep(0)
			if problem != "" {
				return fmt.Errorf("%s still returns incomplete results: %s", f.cluster, problem)
			}
			return nil
		}, healTimeout-time.Since(begin), 50*time.Millisecond)
	}
	f.s.logf("%s returns complete results after %s", f.cluster, time.Since(begin).Round(100*time.Millisecond))
}

// checkComplete queries all samples from a member. It returns "" if the results are complete, and
// otherwise the reason why they are not.
func (f *testCluster) checkComplete(n *cluster.Node) string {
	now := client.Now()
	for w := range writers {
		if text := f.check(f.s.t.Context(), n, f.newQuery(w, now, now-f.begin+1000)); text != "" {
			return text
		}
	}
	return ""
}

// queryWithoutZone kills the ingesters of a zone, queries all running queriers, and restarts the
// ingesters. Every acknowledged sample is stored in two zones, so each query must return a complete
// result, a warning or an error.
func (f *testCluster) queryWithoutZone(zone string) {
	f.s.t.Helper()
	stopped := slices.DeleteFunc(f.presentWithRole("ingester"), func(n *cluster.Node) bool { return n.Zone != zone })
	f.kill(stopped...)
	for _, n := range f.presentWithRole("querier") {
		if n.Running() {
			f.s.logf("without zone %s: %s", zone, cmp.Or(f.checkComplete(n), n.Name+" returns complete results"))
		}
		f.s.sleep(0)
	}
	f.start(stopped...)
}

// zones lists the availability zones of the ingesters.
var zones = []string{"a", "b", "c"}

package cluster

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// reconnectWrites is the number of writes that defaultLoad sends in two seconds. That is long
// enough for other members to reconnect to a recovered member, which takes at most one second.
const reconnectWrites = 160

// TestIngesterOutage runs one ingester in each of three zones. Under load, one ingester is killed,
// then one is paused, and then one loses its disk. No write or query may fail in these phases. If a
// second zone goes down after the disk loss, queries for the lost time range may fail or warn, but must not
// return wrong results.
func TestIngesterOutage(t *testing.T) {
	s := newScenario(t, nil, append(append(ingesters(1), frontends(2)...), backend())...)
	a, b, c := s.Node("ingester-a-0"), s.Node("ingester-b-0"), s.Node("ingester-c-0")
	s.startLoad(defaultLoad)
	s.lenientPhase("warm-up", nil, 40, 20)
	before := s.strictPhase("baseline", nil, 80, 40)

	killed := s.strictPhase("one ingester is killed", func() { s.kill(b) }, 100, 50)
	s.requireGap(maxGapOnKill, before, killed)
	s.strictPhase("the ingester is restarted", func() { s.start(b) }, reconnectWrites, 20)

	stopped := s.strictPhase("one ingester is paused", func() { require.NoError(t, c.Pause()) }, 100, 50)
	s.requireGap(maxGapOnHang, before, stopped)
	s.strictPhase("the ingester is resumed", func() { require.NoError(t, c.Resume()) }, reconnectWrites, 20)

	s.strictPhase("one ingester loses its disk", func() {
		s.kill(a)
		s.wipe(a)
		s.start(a)
	}, reconnectWrites, 20)
	lost := s.lenientPhase("a second zone is down", func() { s.kill(c) }, 80, 0)
	require.Empty(t, lost.writes.Failed, lost.writes.First())
	s.lenientPhase("the second zone is restarted", func() { s.start(c) }, 1, 10)
	s.strictPhase("recovered", nil, 40, 20)
	s.stopAndVerify()
}

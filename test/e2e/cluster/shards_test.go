package cluster

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/fsutil"
)

// TestChaosShardSizes changes a tenant's shard size under load, while ingesters join, crash
// -e2e.faults times and leave. Each process has its own overrides file, so the processes
// disagree about the size. No request may fail, although the tenant uses 80% of its series limit.
func TestChaosShardSizes(t *testing.T) {
	if *faultCount == 0 {
		t.Skip("requires -e2e.faults")
	}
	dir := t.TempDir()
	setSize := func(name string, size int) {
		text := fmt.Appendf(nil, "overrides: {%s: {ingestion_tenant_shard_size: %d}}", defaultLoad.Tenant, size)
		require.NoError(t, fsutil.WriteFile(filepath.Join(dir, name), text))
	}
	members := append(append(frontends(2), backend()), ingesters(3)...)
	for i, m := range members {
		setSize(m.Name, -1)
		members[i].Args = []string{"-limits.overrides-file=" + filepath.Join(dir, m.Name)}
	}
	initial := len(members) - len(zones)
	s := newScenario(t, []string{"-limits.max-global-series-per-user=1000", "-limits.reload-period=100ms"},
		members[:initial]...)
	cfg := defaultLoad
	cfg.Scrapes += *faultCount * int(loadPerFault/cfg.Interval)
	s.startLoad(cfg)
	s.lenientPhase("warm-up", nil, 40, 20)
	s.strictPhase("automatic shard", nil, 40, 20)
	require.Positive(t, s.sumMetric("querier", "duramen_fanout_tenant_list_calls_total"))

	rnd := forkRand(newRand(t))
	resize := func() {
		for _, m := range members {
			setSize(m.Name, []int{-1, 0, 3, 6}[rnd.IntN(4)])
		}
	}
	for _, m := range members[initial:] {
		n, err := s.Add(m)
		require.NoError(t, err)
		s.strictPhase(n.Name+" joins", func() { s.start(n) }, 40, 20)
		s.strictPhase("shard sizes change", resize, 40, 20)
	}
	all := s.With("ingester")
	for range *faultCount {
		n := all[rnd.IntN(len(all))]
		s.strictPhase(n.Name+" is killed", func() { s.kill(n) }, 40, 20)
		s.strictPhase("shard sizes change", resize, 40, 20)
		s.strictPhase(n.Name+" restarts", func() { s.start(n) }, reconnectWrites, 20)
		s.strictPhase("shard sizes change", resize, 40, 20)
	}
	s.strictPhase(all[0].Name+" leaves", func() { s.decommission(all[0]) }, 40, 20)
	s.stopAndVerify()
}

// sumMetric returns the sum of a metric over all nodes with the given role.
func (s *scenario) sumMetric(role, name string) (sum float64) {
	s.t.Helper()
	for _, n := range s.With(role) {
		value, err := s.client(n).Metric(s.t.Context(), name)
		require.NoError(s.t, err)
		sum += value
	}
	return sum
}

package cluster

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/poll"
)

// TestThreeZones runs one ingester in each of three zones, and kills one of them. No write or query may
// fail, and all acknowledged samples must be present.
func TestThreeZones(t *testing.T) {
	s := newScenario(t, nil, append(append(ingesters(1), frontends(1)...), backend())...)
	s.startLoad(defaultLoad)
	s.lenientPhase("warm-up", nil, 40, 20)
	s.strictPhase("a zone is killed", func() { s.kill(s.InZone("b", "ingester")...) }, 40, 20)
	s.stopAndVerify()
}

// TestZoneOutageAndFullRestart runs two ingesters in each of three zones. It kills one zone and
// then performs a rolling restart of all processes. No write or query may fail, and a real
// Prometheus that writes to the cluster must lose no samples. Finally, all processes are killed at
// once. All acknowledged samples must be present at the end.
func TestZoneOutageAndFullRestart(t *testing.T) {
	s := newScenario(t, nil, append(append(ingesters(2), frontends(2)...), backend())...)
	prom := s.startPrometheus()
	s.startLoad(defaultLoad)
	s.lenientPhase("warm-up", nil, 40, 20)
	before := s.strictPhase("baseline", nil, 80, 40)

	zone := s.InZone("b", "ingester")
	lost := s.strictPhase("a zone is killed", func() { s.kill(zone...) }, 100, 50)
	s.requireGap(maxGapOnKill, before, lost)
	s.strictPhase("the zone is restarted", func() { s.start(zone...) }, reconnectWrites, 20)

	s.strictPhase("rolling restart", func() {
		for _, n := range s.Nodes {
			ctx, cancel := context.WithTimeout(t.Context(), startTimeout)
			require.NoError(t, s.Restart(ctx, n, startTimeout))
			cancel()
		}
	}, 40, 20)

	s.lenientPhase("all processes are killed and restarted", func() {
		s.kill(s.Nodes...)
		s.start(s.Nodes...)
	}, 10, 10)
	s.strictPhase("recovered", nil, 40, 20)
	s.stopAndVerify()
	prom.verify()
}

// prometheusWriter is a real Prometheus that scrapes itself and writes the samples to the cluster.
// It writes through every distributor, each time to a different tenant.
type prometheusWriter struct {
	s          *scenario
	promClient *client.Client
	begin      int64
}

func (s *scenario) startPrometheus() *prometheusWriter {
	s.t.Helper()
	config := "global: {scrape_interval: 1s}\nscrape_configs:\n  - job_name: prometheus\n    static_configs: " +
		"[{targets: ['" +
		process.SelfAddress + "']}]\nremote_write:\n"
	for i, n := range s.With("distributor") {
		config += fmt.Sprintf(
			"  - url: %s/api/v1/push\n    headers: {X-Scope-OrgID: prometheus-%d}\n    protobuf_message: %s\n"+
				"    queue_config: {batch_send_deadline: 500ms, max_backoff: 1s}\n", n.URL(), i,
			[]string{"prometheus.WriteRequest", "io.prometheus.write.v2.Request"}[i%2])
	}
	promClient := client.Prometheus(processtest.Prometheus(s.t, s.t.TempDir(), config).URL)
	s.t.Cleanup(promClient.CloseIdle)
	return &prometheusWriter{s: s, promClient: promClient, begin: client.Now()}
}

// verify waits until every tenant returns exactly the samples in Prometheus' local storage.
func (p *prometheusWriter) verify() {
	t := p.s.t
	t.Helper()
	const selector = `{job="prometheus"}`
	end := client.Now() - 1500 // All scrapes up to this time have completed.
	want, err := p.promClient.Samples(t.Context(), selector, end, end-p.begin)
	require.NoError(t, err)
	require.NotEmpty(t, want)
	client.Sort(want)
	for i, n := range p.s.With("querier") {
		c := client.Duramen(n.URL(), fmt.Sprintf("prometheus-%d", i))
		defer c.CloseIdle()
		poll.Until(t, func() error {
			got, err := c.Samples(t.Context(), selector, end, end-p.begin)
			if err != nil {
				return err
			}
			client.Sort(got)
			if difference := client.Difference(want, got); difference != "" {
				return fmt.Errorf("%s %s: %s", c.Tenant, selector, difference)
			}
			return nil
		}, awaitTimeout, 100*time.Millisecond)
	}
	for _, name := range []string{
		"prometheus_remote_storage_samples_failed_total", "prometheus_remote_storage_histograms_failed_total",
	} {
		v, err := p.promClient.Metric(t.Context(), name)
		require.NoError(t, err)
		require.Zero(t, v, name)
	}
	t.Logf("%d series match Prometheus", len(want))
}

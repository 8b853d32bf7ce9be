package main

import (
	"bufio"
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadgen"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/process"
)

const (
	spikeMemory  = 1024 * mib
	steadySeries = 20_000
	// The spike lasts from spikeStart to spikeEnd. The steady target ends at spikeRun, and the sender then has
	// spikeCatchUp to deliver its samples.
	spikeStart, spikeEnd, spikeRun, spikeCatchUp = 20 * time.Second, 65 * time.Second, 3 * time.Minute, 20 * time.Second
	steadyInterval                               = 10 * time.Second
)

const agentConfig = `
scrape_configs:
  - {job_name: steady, scrape_interval: 10s, metrics_path: /steady, static_configs: [{targets: ["%[1]s"]}]}
  - {job_name: spike, scrape_interval: 30s, scrape_timeout: 30s, metrics_path: /spike,
     static_configs: [{targets: ["%[1]s"]}]}
remote_write:
  - {url: "%[2]s", headers: {X-Scope-OrgID: %[3]s}}
`

// measureSpike lets a real Prometheus send steady series, and for a while more series than the server has memory for.
// Another tenant replaces 5% of its series at each scrape.
func measureSpike(ctx context.Context, s *server, size sizes) error {
	if err := s.start(ctx, spikeMemory); err != nil {
		return err
	}
	began := time.Now()
	var scrapes atomic.Int64
	targets := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch since := time.Since(began); {
		case r.URL.Path == "/steady" && since < spikeRun:
			expose(w, "steady_total", steadySeries, scrapes.Add(1))
		case r.URL.Path == "/spike" && since >= spikeStart && since < spikeEnd:
			expose(w, "spike_total", size.spikeSeries, 1)
		}
	}))
	defer targets.Close()
	agent, err := startAgent(ctx, filepath.Join(s.dir, "agent"),
		fmt.Sprintf(agentConfig, targets.Listener.Addr(), s.client(tenantID).PushURL, tenantID))
	if err != nil {
		return err
	}
	defer agent.Kill()

	other := pods(steadySeries, int(spikeRun/steadyInterval), steadyInterval, began.Add(spikeRun))
	other.Tenants, other.Churn = []string{"other"}, 0.05*float64(time.Hour/steadyInterval)
	var report loadgen.Report
	var g errgroup.Group
	g.Go(func() (err error) {
		report, err = s.send(ctx, other, steadySeries/steadyInterval.Seconds())
		return err
	})
	g.Go(func() error { return service.Wait(ctx, time.Until(began.Add(spikeRun+spikeCatchUp))) })
	if err := g.Wait(); err != nil {
		return err
	}

	stored, err := s.value(ctx, tenantID, "min(count_over_time(steady_total[1h]))", time.Now())
	s.report("Spike at 1 GiB: steady scrapes stored", "%.0f of %d", stored, scrapes.Load())
	s.report("Spike at 1 GiB: failed requests of another tenant", "%d",
		report.Requests+report.Retries-report.Statuses[http.StatusOK]-report.Statuses[http.StatusNoContent])
	s.report("Spike at 1 GiB: peak RSS, MiB", "%d", s.usage().Peak/mib)
	return err
}

// expose writes the series of one metric in the text format.
func expose(w http.ResponseWriter, metric string, series int, value int64) {
	w.Header().Set("Content-Type", "text/plain; version=0.0.4")
	text := bufio.NewWriter(w)
	for i := range series {
		fmt.Fprintf(text, "%s{namespace=\"team-%d\",pod=\"api-7d9c6b5f4-%05d\",path=\"/api/v1/orders/%d\"} %d\n",
			metric, i%12, i/100, i, value)
	}
	_ = text.Flush() // Prometheus reports a failed scrape.
}

func startAgent(ctx context.Context, dir, config string) (*process.Process, error) {
	binary, err := process.Tool("prometheus")
	if err != nil {
		return nil, err
	}
	spec, err := process.Prometheus(binary, dir, config, "--agent", "--storage.agent.path="+filepath.Join(dir, "wal"))
	if err != nil {
		return nil, err
	}
	spec.Args = slices.DeleteFunc(spec.Args, func(arg string) bool { return strings.HasPrefix(arg, "--storage.tsdb.") })
	agent, _, err := process.StartReady(ctx, spec)
	return agent, err
}

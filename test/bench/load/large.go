package main

import (
	"context"
	"fmt"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/test/e2e/client"
)

const (
	// The large tenant has 30 minutes of samples, which queries read in 61 steps.
	largeInterval, largeScrapes = 150 * time.Second, 13
	dashboardClients            = 16
	// writeRate and writeSeries define the writes beside the dashboards. Each scrape takes a second.
	writeRate, writeSeries, writeScrapes = 36_000, 36_000, 20
)

// largeQueries each hold a fifth of the tenant's series or more.
var largeQueries = [][2]string{
	{"Join", `rate(http_request_duration_seconds_bucket[10m]) * on (pod) group_left (phase) kube_pod_status_phase`},
	{"Per-series quantile", `histogram_quantile(0.99, rate(http_request_duration_seconds_bucket[10m]))`},
}

var dashboardQueries = []string{
	`sum by (service) (rate(http_requests_total{namespace="$ns"}[10m]))`,
	`histogram_quantile(0.99, sum by (le) (rate(http_request_duration_seconds_bucket{namespace="$ns"}[10m])))`,
	`sum by (container) (rate(container_cpu_usage_seconds_total{namespace="$ns"}[10m]))`,
	`topk(10, container_memory_working_set_bytes{namespace="$ns"})`,
}

func measureLargeTenant(ctx context.Context, s *server, size sizes) error {
	if err := s.start(ctx, defaultMemory); err != nil {
		return err
	}
	end := lastBlockEnd().Add(-time.Hour)
	cfg := pods(size.largeSeries, largeScrapes, largeInterval, end)
	if _, err := s.store(ctx, cfg); err != nil {
		return err
	}
	if !s.isDuramen() {
		if err := s.flush(ctx); err != nil {
			return err
		}
	}
	if err := s.settle(ctx); err != nil {
		return err
	}

	for _, q := range largeQueries {
		before, figure := s.usage().CPU, fmt.Sprintf("%s in a tenant with %d series: CPU, s", q[0], size.largeSeries)
		r, err := s.queryRange(ctx, q[1], end)
		if err != nil {
			return err
		}
		if s.report(figure, "%.1f", (s.usage().CPU - before).Seconds()); !r.OK() || !hasSeries(r) {
			s.report(figure, "no result, status %d", r.Status)
		}
	}
	if err := s.measureWriteLatency(ctx, cfg, end); err != nil {
		return err
	}

	_, err := s.restart(ctx)
	s.report(fmt.Sprintf("Start with %d series: CPU, s", size.largeSeries), "%.1f", s.usage().CPU.Seconds())
	return err
}

func hasSeries(r client.Response) bool { return strings.Contains(r.Body, `"values"`) }

func (s *server) queryRange(ctx context.Context, query string, end time.Time) (client.Response, error) {
	c := s.client(tenantID)
	return c.Get(ctx, fmt.Sprintf("%s/api/v1/query_range?nocache=1&step=30&start=%d&end=%d&query=%s",
		strings.TrimPrefix(c.QueryURL, c.BaseURL), end.Add(-30*time.Minute).Unix(), end.Unix(), url.QueryEscape(query)))
}

// measureWriteLatency continues some series of the loaded tenant, first alone and then beside dashboard clients.
func (s *server) measureWriteLatency(ctx context.Context, loaded loadplan.Config, end time.Time) error {
	cfg := after(loaded, writeScrapes)
	cfg.Series, cfg.Interval = min(cfg.Series, writeSeries), time.Second
	alone, err := s.send(ctx, cfg, writeRate)
	if err != nil {
		return err
	}

	var namespaces []string
	if err := s.client(tenantID).GetAPI(ctx, fmt.Sprintf("/api/v1/label/namespace/values?start=%d&end=%d",
		loaded.Start/1000, end.Unix()), &namespaces); err != nil || len(namespaces) == 0 {
		return fmt.Errorf("list %d namespaces: %w", len(namespaces), err)
	}
	var clients sync.WaitGroup
	var sent, answered atomic.Int64
	querying, cancel := context.WithCancel(ctx)
	for range dashboardClients {
		clients.Go(func() {
			for querying.Err() == nil {
				n := int(sent.Add(1))
				query := strings.ReplaceAll(dashboardQueries[n%len(dashboardQueries)], "$ns",
					namespaces[n/len(dashboardQueries)%len(namespaces)])
				if r, err := s.queryRange(querying, query, end); err == nil && hasSeries(r) {
					answered.Add(1)
				}
			}
		})
	}
	beside, err := s.send(ctx, after(cfg, writeScrapes), writeRate)
	cancel()
	clients.Wait()

	s.report("Median write latency without queries, ms", "%.1f", alone.Latency.Quantile(0.5).Seconds()*1000)
	s.report(fmt.Sprintf("Median write latency beside %d dashboard clients, ms", dashboardClients), "%.1f",
		beside.Latency.Quantile(0.5).Seconds()*1000)
	s.report("Dashboard queries per second meanwhile", "%.1f", float64(answered.Load())/beside.Took.Seconds())
	return err
}

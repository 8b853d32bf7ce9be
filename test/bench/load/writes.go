package main

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
)

// lastBlockEnd returns the start of the current block range. Loads end there, so that each run has the same blocks.
func lastBlockEnd() time.Time { return time.Now().Truncate(2 * time.Hour) }

// churnLoad is a backlog of 4 hours, with one sample every 5 minutes.
func churnLoad(size sizes) loadplan.Config {
	cfg := pods(size.series, 48, 5*time.Minute, lastBlockEnd())
	cfg.Churn = size.churn
	return cfg
}

func measureChurn(ctx context.Context, s *server, size sizes) error {
	if err := s.start(ctx, defaultMemory); err != nil {
		return err
	}
	var most float64
	var watching sync.WaitGroup
	watch, cancel := context.WithCancel(ctx)
	if s.isDuramen() {
		watching.Go(func() {
			for range service.Ticks(watch, service.Schedule{Interval: 250 * time.Millisecond}) {
				series, _ := s.client(tenantID).Metric(watch, "duramen_ingester_memory_series")
				most = max(most, series)
			}
		})
	}
	_, err := s.store(ctx, churnLoad(size))
	if err == nil {
		err = s.settle(ctx)
	}
	cancel()
	watching.Wait()

	if s.isDuramen() {
		s.report("Churn: most series in memory per active series", "%.1f", most/float64(size.series))
	}
	s.report("Churn: peak RSS, MiB", "%d", s.usage().Peak/mib)
	s.report("Churn: CPU, s", "%.0f", s.usage().CPU.Seconds())
	return err
}

// settle waits until the server has finished its background work.
func (s *server) settle(ctx context.Context) error {
	const period = 3 * time.Second
	for {
		before := s.usage().CPU
		if err := service.Wait(ctx, period); err != nil || s.usage().CPU-before < period/10 {
			return err
		}
	}
}

func measureChurnAtLimit(ctx context.Context, s *server, size sizes) error {
	if !s.isDuramen() {
		return nil // VictoriaMetrics has no limit on active series.
	}
	limit := fmt.Sprint("-limits.max-global-series-per-user=", 2*size.series)
	if err := s.start(ctx, defaultMemory, limit); err != nil {
		return err
	}
	r, err := s.send(ctx, churnLoad(size), 0)
	if err != nil {
		return err
	}
	discarded, err := s.client(tenantID).Metric(ctx, "duramen_ingester_discarded_samples_total")
	s.report("Churn at a limit of twice the active series: discarded", "%.0f%%",
		100*(discarded+float64(r.Unknown))/float64(r.Acknowledged+r.Rejected+r.Unknown))
	return err
}

// measureOverlap sends a backlog of 10 minutes whose samples lie between those of a block.
func measureOverlap(ctx context.Context, s *server, size sizes) error {
	if err := s.start(ctx, defaultMemory); err != nil {
		return err
	}
	cfg := pods(size.series, 41, 15*time.Second, lastBlockEnd())
	if _, err := s.store(ctx, cfg); err != nil {
		return err
	}
	if err := s.flush(ctx); err != nil {
		return err
	}

	cfg.Start, cfg.Scrapes = cfg.Start+7000, cfg.Scrapes-1
	before := s.usage().CPU
	r, err := s.store(ctx, cfg)
	s.report("Backlog that overlaps a block: samples per CPU-second", "%.0f",
		float64(r.Acknowledged)/(s.usage().CPU-before).Seconds())
	return err
}

func measureTenants(ctx context.Context, s *server, size sizes) error {
	if err := s.start(ctx, defaultMemory); err != nil {
		return err
	}
	cfg, empty := pods(100, 6, 15*time.Second, lastBlockEnd().Add(-time.Hour)), s.usage().RSS
	cfg.Tenants = tenantIDs(size.tenants)
	if _, err := s.store(ctx, cfg); err != nil {
		return err
	}
	s.report("RSS per tenant with 100 series, MiB", "%.2f", float64(s.usage().RSS-empty)/mib/float64(size.tenants))

	stop, err := s.restart(ctx)
	if err != nil {
		return err
	}
	_, err = s.store(ctx, after(cfg, 1))
	s.report(fmt.Sprintf("Stop, start and one write for each of %d tenants: CPU, s", size.tenants), "%.1f",
		(stop + s.usage().CPU).Seconds())
	return err
}

// measureRequest sends one request with one sample for each of its series.
func measureRequest(ctx context.Context, s *server, size sizes) error {
	const bytesPerSample = 300 // a lower bound
	cfg := pods(size.requestMiB*mib/bytesPerSample/2000*2000+2000, 1, 15*time.Second, time.Now())
	plan, err := loadplan.New(cfg)
	if err != nil {
		return err
	}
	var body []byte // Concatenated requests form one request.
	for chunk := range plan.Chunks() {
		longer := plan.AppendRequest(body, 0, chunk, 0)
		if len(longer) > size.requestMiB*mib {
			break
		}
		body = longer
	}

	if err := s.start(ctx, defaultMemory); err != nil {
		return err
	}
	before := s.usage().RSS
	r, err := s.client(tenantID).Push(ctx, client.V1, body)
	figure := fmt.Sprintf("RSS for a request of %d MiB, to its size", size.requestMiB)
	if r.OK() {
		s.report(figure, "%.1f", float64(s.usage().Peak-before)/float64(len(body)))
	} else {
		s.report(figure, "status %d", r.Status)
	}
	return err
}

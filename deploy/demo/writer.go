package main

import (
	"context"
	"fmt"
	"time"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/test/e2e/client"
)

// scenarioWriter writes the simulated metrics of package shop to Duramen in time order, starting 24
// hours ago.
type scenarioWriter struct {
	url        string
	scenario   shop.Scenario
	firstWrite time.Time // backfillYear adds the samples before this time.
	written    time.Time // All samples before this time have been written.
}

func newScenarioWriter(url string, now time.Time) *scenarioWriter {
	begin := now.Add(-24 * time.Hour)
	return &scenarioWriter{
		url: url, firstWrite: begin, written: begin,
		scenario: shop.Scenario{Begin: begin.Add(-371 * 24 * time.Hour), IncidentStart: now.Add(-25 * time.Minute)},
	}
}

// write sends the unwritten samples before until for both tenants, with one sample per series and
// interval.
func (w *scenarioWriter) write(ctx context.Context, until time.Time, interval time.Duration) error {
	for _, tenant := range []string{shop.Shop, shop.Games} {
		requests, err := w.scenario.Requests(tenant, w.written, until, interval)
		if err != nil {
			return err
		}
		if err := w.send(ctx, tenant, requests); err != nil {
			return fmt.Errorf("write for tenant %s: %w", tenant, err)
		}
	}
	w.written = until
	return nil
}

// storeRules uploads the shop tenant's rule group through the ruler API.
func (w *scenarioWriter) storeRules(ctx context.Context) error {
	c := client.Duramen(w.url, shop.Shop)
	defer c.CloseIdle()
	// The default offset would delay the first alert by a minute.
	group := fmt.Sprintf("query_offset: %s\n%s", scrapeInterval, shop.Rules)
	resp, err := c.Post(ctx, "/prometheus/config/v1/rules/demo", group)
	if err == nil && !resp.OK() {
		err = fmt.Errorf("status %d: %s", resp.Status, resp.Body)
	}
	return err
}

func (w *scenarioWriter) send(ctx context.Context, tenant string, requests [][]byte) error {
	c := client.Duramen(w.url, tenant)
	defer c.CloseIdle()
	for _, raw := range requests {
		resp, err := c.Push(ctx, client.V1, raw)
		if err != nil {
			return err
		}
		if !resp.OK() {
			return fmt.Errorf("status %d: %s", resp.Status, resp.Body)
		}
	}
	return nil
}

// writeHistory writes all samples from before the incident. It flushes all but the last hour to
// blocks in the bucket.
func (w *scenarioWriter) writeHistory(ctx context.Context) error {
	if err := w.write(ctx, w.scenario.IncidentStart.Add(-time.Hour), time.Minute); err != nil {
		return err
	}

	c := client.Duramen(w.url, "")
	defer c.CloseIdle()
	resp, err := c.Post(ctx, "/ingester/flush?wait=true")
	if err != nil {
		return fmt.Errorf("flush: %w", err)
	}
	if !resp.OK() {
		return fmt.Errorf("flush: status %d: %s", resp.Status, resp.Body)
	}
	return w.write(ctx, w.scenario.IncidentStart, scrapeInterval)
}

// writeContinuously writes new samples every scrapeInterval until ctx is done. The samples of a
// failed write are sent again with the next write. It returns an error if writes have been failing
// for more than a minute.
func (w *scenarioWriter) writeContinuously(ctx context.Context) error {
	for now := range service.Ticks(ctx, service.Schedule{Interval: scrapeInterval}) {
		if err := w.write(ctx, now, scrapeInterval); err != nil && now.Sub(w.written) > time.Minute {
			return err
		}
	}
	return context.Cause(ctx)
}

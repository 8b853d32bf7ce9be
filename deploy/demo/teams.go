package main

import (
	"context"
	"fmt"
	"time"

	"github.com/duramendb/duramen/deploy/demo/shop"
	"github.com/duramendb/duramen/test/e2e/client"
)

// scenarioWriter writes the simulated metrics of package shop to Duramen in time order, starting 24
// hours ago.
type teams struct {
	url     string
	day     shop.Day
	written time.Time // All samples before this time have been written.
}

func newTeams(url string, now time.Time) *teams {
	begin := now.Add(-24 * time.Hour)
	return &teams{url: url, day: shop.Day{Begin: begin, Trouble: now.Add(-25 * time.Minute)}, written: begin}
}

// write sends the unwritten samples before until for both tenants, with one sample per series and
// interval.
func (w *teams) write(ctx context.Context, until time.Time, every time.Duration) error {
	for _, tenant := range []string{shop.Shop, shop.Games} {
		requests, err := w.day.Requests(tenant, w.written, until, every)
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
func (w *teams) watch(ctx context.Context) error {
	c := client.Duramen(w.url, shop.Shop)
	defer c.CloseIdle()
	answer, err := c.Post(ctx, "/prometheus/config/v1/rules/demo", shop.Rules)
	if err == nil && !answer.OK() {
		err = fmt.Errorf("status %d: %s", answer.Status, answer.Body)
	}
	return err
}

func (w *teams) send(ctx context.Context, tenant string, requests [][]byte) error {
	c := client.Duramen(w.url, tenant)
	defer c.CloseIdle()
	for _, raw := range requests {
		answer, err := c.Push(ctx, client.V1, raw)
		if err != nil {
			return err
		}
		if !answer.OK() {
			return fmt.Errorf("status %d: %s", answer.Status, answer.Body)
		}
	}
	return nil
}

// writeHistory writes all samples from before the incident. It flushes all but the last hour to
// blocks in the bucket.
func (w *teams) past(ctx context.Context) error {
	if err := w.write(ctx, w.day.Trouble.Add(-time.Hour), time.Minute); err != nil {
		return err
	}

	c := client.Duramen(w.url, "")
	defer c.CloseIdle()
	if answer, err := c.Post(ctx, "/ingester/flush?wait=true"); err != nil || !answer.OK() {
		return fmt.Errorf("flush: %w, %d %s", err, answer.Status, answer.Body)
	}
	return w.write(ctx, w.day.Trouble, scrapeEvery)
}

// writeContinuously writes new samples every scrapeInterval until ctx is done. The samples of a
// failed write are sent again with the next write. It returns an error if writes have been failing
// for more than a minute.
func (w *teams) live(ctx context.Context) error {
	tick := time.NewTicker(scrapeEvery)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case now := <-tick.C:
			if err := w.write(ctx, now, scrapeEvery); err != nil && now.Sub(w.written) > time.Minute {
				return err
			}
		}
	}
}

package soak

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
	"github.com/duramendb/duramen/cmd/duramenctl/load/loadverify"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
)

// scrapeInterval is the interval between the samples of a series. Like all durations in this file,
// it refers to the simulated clock unless noted otherwise.
const scrapeInterval = time.Minute

// Indexes of the tenants: one with a short retention, one with a long retention, and one that is
// deleted.
const (
	shortRetentionTenant = iota
	longRetentionTenant
	deletedTenant
)

// soakRun holds a server that runs on the simulated clock, and the outcomes of all write requests
// sent to it.
type soakRun struct {
	t         *testing.T
	clock     fastClock
	plan      *loadplan.Plan
	retention [deletedTenant + 1]time.Duration
	spec      process.Spec
	server    *process.Process
	clients   []*client.Client
	history   *history

	tenantDeleted atomic.Bool // Set when deletedTenant is deleted, to stop writes to it.
	queryRetries  atomic.Int64

	outcomes loadledger.Memory
}

// request identifies a write request: one scrape of one chunk (a group of series) of a tenant.
type request struct{ tenant, chunk, scrape int }

// start starts the server. A restarted server reuses its data directory.
func (l *soakRun) start() {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), 2*time.Minute)
	defer cancel()
	var err error
	l.server, _, err = process.StartReady(ctx, l.spec)
	require.NoError(l.t, err)
}

// delayedRequest is a write request that is held back so that its samples arrive out of order.
type delayedRequest struct {
	request
	until int // Scrape at which the request is sent.
}

// send sends every scrape at its scheduled time. One in ten requests is delayed by 30 to 120
// minutes.
func (l *soakRun) send(ctx context.Context, rnd *rand.Rand) error {
	var held []delayedRequest
	for scrape := range l.plan.Config().Scrapes {
		due := time.UnixMilli(l.plan.Begin(scrape + 1))
		if err := l.wait(ctx, due.Sub(l.clock.now())); err != nil {
			return err
		}
		var now []request
		from, to := l.plan.AliveChunks(scrape)
		for chunk := from; chunk < to; chunk++ {
			for tenant := range l.plan.Tenants() {
				r := request{tenant, chunk, scrape}
				if rnd.IntN(10) == 0 {
					held = append(held, delayedRequest{r, scrape + 30 + rnd.IntN(90)})
				} else {
					now = append(now, r)
				}
			}
		}
		held = slices.DeleteFunc(held, func(h delayedRequest) bool {
			if h.until > scrape {
				return false
			}
			now = append(now, h.request)
			return true
		})
		for _, r := range now {
			if err := l.push(ctx, r); err != nil {
				return err
			}
		}
	}
	return nil
}

// push retries a request until it is acknowledged. Requests fail while the server restarts, and
// resending them is safe.
func (l *soakRun) push(ctx context.Context, r request) error {
	raw, version := l.plan.AppendRequest(nil, r.tenant, r.chunk, r.scrape), l.plan.Version(r.chunk, r.scrape)
	for r.tenant != deletedTenant || !l.tenantDeleted.Load() {
		l.outcomes.Record(r.tenant, r.chunk, r.scrape, loadledger.Unknown)
		a, err := l.clients[r.tenant].Push(ctx, version, raw)
		switch {
		case err == nil && a.OK():
			l.outcomes.Record(r.tenant, r.chunk, r.scrape, loadledger.Acknowledged)
			return nil
		case err == nil && a.Status == http.StatusGone && l.tenantDeleted.Load():
			return nil
		case err == nil && !a.Retryable():
			return fmt.Errorf("%s, chunk %d, scrape %d: unexpected status %d: %s",
				l.plan.Tenants()[r.tenant], r.chunk, r.scrape, a.Status, a.Body)
		}
		if err := l.wait(ctx, 10*time.Second); err != nil {
			return err
		}
	}
	return nil
}

// wait sleeps for a duration of the simulated clock, or until ctx is done.
func (l *soakRun) wait(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(l.clock.realDuration(d)):
		return nil
	}
}

// retainedOutcomes adjusts the recorded write outcomes for retention. A query must not return
// samples that are older than the tenant's retention period.
type retainedOutcomes struct {
	*soakRun
	// Scrapes before expiredBefore must be hidden. Scrapes from retainedFrom on do not expire while
	// the query runs.
	expiredBefore, retainedFrom int
}

// Outcome implements loadverify.Outcomes.
func (s retainedOutcomes) Outcome(tenant, chunk, scrape int) loadledger.Outcome {
	switch {
	case scrape < s.expiredBefore:
		return loadledger.NeverSent
	case scrape < s.retainedFrom:
		return loadledger.Unknown
	}
	return s.outcomes.Outcome(tenant, chunk, scrape)
}

// scrapeAt returns the index of the scrape interval that contains the given time.
func (l *soakRun) scrapeAt(at time.Time) int {
	return int(at.Sub(time.UnixMilli(l.plan.Begin(0))) / scrapeInterval)
}

// queryTimeout is the longest time that a query may take and still be verified. It bounds how far
// the retention cutoff moves during the query.
const queryTimeout = time.Hour

// verifyPart queries all samples of a part and compares them with the recorded write outcomes. It
// retries if the query gets no response, fails with 503, or exceeds queryTimeout.
func (l *soakRun) verifyPart(part loadverify.Part) error {
	server := &loadverify.Server{URL: l.server.URL + "/prometheus", HTTP: l.clients[part.Tenant].HTTP}
	var last error
	for range 20 {
		begin := l.clock.now()
		cutoff := begin.Add(-l.retention[part.Tenant])
		outcomes := retainedOutcomes{l, l.scrapeAt(cutoff.Add(-scrapeInterval)), l.scrapeAt(cutoff.Add(queryTimeout))}
		found, warnings, err := loadverify.SpotCheck(l.t.Context(), l.plan, outcomes, server, part)
		var respErr *loadverify.StatusError
		switch {
		case errors.As(err, &respErr) && respErr.Status != http.StatusServiceUnavailable:
			return err
		case err == nil && l.clock.now().Sub(begin) < queryTimeout:
			if len(found) > 0 || len(warnings) > 0 {
				return fmt.Errorf("wrong result for %+v (retention cutoff between scrapes %d and %d): %d "+
					"differences, such as %v; warnings: %v", part, outcomes.expiredBefore, outcomes.retainedFrom,
					len(found), found[:min(3, len(found))], warnings)
			}
			return nil
		}
		last = err
		l.queryRetries.Add(1)
		if err := l.wait(l.t.Context(), time.Minute); err != nil {
			return err
		}
	}
	return fmt.Errorf("query %+v: all attempts failed: %w", part, last)
}

// verifyRandomParts verifies a few random pods of each tenant over a range of up to ten hours. Half
// of the ranges end at the current time.
func (l *soakRun) verifyRandomParts(rnd *rand.Rand) {
	l.t.Helper()
	now := l.scrapeAt(l.clock.now())
	for tenant := range l.tenants() {
		to := now
		if rnd.IntN(2) == 0 {
			to = 1 + rnd.IntN(now)
		}
		from := max(0, to-rnd.IntN(600)-1)
		chunk, _ := l.plan.AliveChunks(from)
		first := chunk * l.plan.Config().PerRequest / seriesgen.SeriesPerPod
		first += rnd.IntN(min(10, l.plan.Pods()-first))
		require.NoError(l.t, l.verifyPart(loadverify.Part{
			Tenant: tenant, FirstPod: first, LastPod: min(first+2, l.plan.Pods()), From: from, To: to,
		}))
	}
}

// verifyAll verifies all samples that were ever written to the remaining tenants, and returns their
// number.
func (l *soakRun) verifyAll() (samples int) {
	l.t.Helper()
	const pods, scrapes = 10, 720
	now := l.scrapeAt(l.clock.now())
	for tenant := range l.tenants() {
		for first := 0; first < l.plan.Pods(); first += pods {
			last := min(first+pods, l.plan.Pods())
			from, _ := l.plan.Alive(first)
			_, end := l.plan.Alive(last - 1)
			for end = min(end, now); from < end; from += scrapes {
				to := min(from+scrapes, end)
				require.NoError(l.t,
					l.verifyPart(loadverify.Part{Tenant: tenant, FirstPod: first, LastPod: last, From: from, To: to}))
				samples += (to - from) * (last - first) * seriesgen.SeriesPerPod
			}
		}
	}
	return samples
}

// tenants returns the tenants that have not been deleted.
func (l *soakRun) tenants() []string {
	if l.tenantDeleted.Load() {
		return l.plan.Tenants()[:deletedTenant]
	}
	return l.plan.Tenants()
}

package pushgateway

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
)

const (
	// interval is the time between two repetitions. Their timestamps are multiples of it, so two
	// rulers that both consider themselves the owner of a tenant write the same samples.
	interval = time.Minute
	// offset is the minimum age of a repetition's timestamp. It exceeds pushTimeout, so every push with
	// an earlier timestamp has ended before the repetition reads the values. A push with a later
	// timestamp is newer than the repeated sample. An old value can therefore never hide a push.
	offset = time.Minute
	// pollInterval is how often the Gateway retries failed repetitions and checks the ownership of tenants.
	pollInterval = 5 * time.Second
	// repeatTimeout bounds one repetition, including its waits for a slot and the rate limit. A slow
	// repetition can overlap with the next one, which is safe.
	repeatTimeout = 2 * interval
	// maxConcurrent is the number of tenants whose values are read or written concurrently. A repetition
	// holds no slot while it waits for the rate limit of its tenant.
	maxConcurrent = 16
)

// Run repeats the pushed values of the tenants that this ruler owns, until ctx is done.
//
// Unlike rule groups, the repetition does not wait for remote-write clients after an outage. Pushes
// have no backlog, because they get their timestamp on arrival.
func (g *Gateway) Run(ctx context.Context) error {
	var running errgroup.Group
	running.Go(func() error { return g.watchTenants(ctx) })
	for service.Wait(ctx, pollInterval) == nil {
		// Missed repetitions are skipped, because the latest repetition makes the values visible again.
		t := time.Now().Add(-offset).Truncate(interval).UnixMilli()
		for id, state := range *g.tenants.Load() {
			if g.owns(markerPrefix+id) && state.started.Swap(t) != t {
				running.Go(func() error { g.attempt(ctx, id, state, t); return nil })
			}
		}
	}
	return running.Wait()
}

// watchTenants lists the tenants periodically. It has its own goroutine, so that the repetition
// continues while the bucket is slow. Failures are only logged, because the bucket has its own alert.
func (g *Gateway) watchTenants(ctx context.Context) error {
	for wait := time.Duration(0); service.Wait(ctx, wait) == nil; wait = interval {
		if err := g.refreshTenants(ctx); err != nil && ctx.Err() == nil {
			g.log.Warn("failed to list the tenants with pushed values", "err", err)
		}
	}
	return ctx.Err()
}

// attempt runs one repetition and reports its failure. Run retries it after a temporary error.
func (g *Gateway) attempt(ctx context.Context, tenantID string, state *tenantState, t int64) {
	err := g.repeat(ctx, tenantID, state, t)
	if errkind.Of(err).Retry() {
		state.started.CompareAndSwap(t, 0)
	}
	if err != nil && errkind.Of(err) != errkind.Gone && ctx.Err() == nil {
		g.failures.Inc()
		g.log.Warn("failed to repeat pushed values", "tenant", tenantID, "err", err)
	}
}

// repeat writes the tenant's pushed values with the timestamp t. It then advances the checkpoint. If
// samples were discarded, the checkpoint stays, so that their values return once the cause is fixed.
func (g *Gateway) repeat(ctx context.Context, tenantID string, state *tenantState, t int64) error {
	ctx, cancel := context.WithTimeout(ctx, repeatTimeout)
	defer cancel()
	slot := admission.Request{Tenant: tenantID, Weight: 1}
	release, err := g.slots.Acquire(ctx, slot)
	if err != nil {
		return fmt.Errorf("wait for a repetition slot: %w", err)
	}
	defer func() { release() }()
	waitWithoutSlot := func(ctx context.Context, d time.Duration) error {
		release()
		if err := service.Wait(ctx, d); err != nil {
			return err
		}
		next, err := g.slots.Acquire(ctx, slot)
		if err == nil {
			release = next
		}
		return err
	}

	p, pushed := newPart(g.accounts, tenantID), labels.MustNewMatcher(labels.MatchNotEqual, groupLabel, "")
	defer p.reset()
	var discarded error
	idle := true
	for more := true; more; more = p.next() {
		if err := g.readPushed(ctx, tenantID, pushed, p); err != nil {
			return err
		}
		idle = idle && len(p.samples) == 0

		limits := g.limits.For(tenantID)
		samples := repetition(p.samples, t, limits.PushgatewayKeep, limits.DropSeries)
		err := g.write(ctx, tenantID, t, slices.DeleteFunc(samples, p.excludes), waitWithoutSlot)
		if errkind.Of(err).Retry() {
			return err
		}
		discarded = cmp.Or(discarded, err)
	}
	if discarded != nil {
		return discarded
	}
	state.checkpoint.Store(t)

	if idle {
		return nil // Without writes, the ingesters can close the TSDB of an idle tenant.
	}
	return g.write(ctx, tenantID, t, []sample{timeSample(checkpointMetric, t)}, waitWithoutSlot)
}

// repetition returns the samples to write at time t, given the latest samples of the pushed series.
// Groups whose last push is older than keep get stale markers. So do series that match drop, because
// they receive no new values. drop may be nil.
func repetition(stored []sample, t int64, keep time.Duration, drop *tenant.DropList) (samples []sample) {
	expired := map[string]bool{} // has an entry for each group that has a push time
	for _, s := range stored {
		if nameOf(s) == pushTimeMetric && !value.IsStaleNaN(s.V) {
			expired[s.Labels.Get(groupLabel)] = keep > 0 && float64(t)/1000-s.V > keep.Seconds()
		}
	}

	for _, s := range stored {
		isExpired, exists := expired[s.Labels.Get(groupLabel)]
		switch {
		case !exists || value.IsStaleNaN(s.V):
		case isExpired || isDropped(s, drop):
			samples = append(samples, staleMarker(s))
		default:
			samples = append(samples, s)
		}
	}
	return samples
}

// isDropped reports whether the limit drop_series applies to a sample. It never applies to the push
// time, without which the whole group would end.
func isDropped(s sample, drop *tenant.DropList) bool {
	if drop == nil || nameOf(s) == pushTimeMetric {
		return false
	}
	var list []labels.Label
	s.Labels.Range(func(l labels.Label) { list = append(list, l) })
	return drop.DropsSeries(list)
}

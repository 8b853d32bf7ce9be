package ingester

import (
	"context"
	"errors"
	"time"

	"github.com/duramendb/duramen/internal/health"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// Push stores a batch of samples for one tenant, and writes the outcome to r. The content of r is
// valid only if Push returns nil. Push keeps references to the label sets and histograms in b, but
// the caller may reuse the rest of b afterwards.
//
// After an error, the caller must treat the whole batch as failed, even though some samples may
// have been stored. A retry is always safe, because a sample that is already stored counts as a
// success. Errors include:
//   - errkind.Unavailable if the ingester is starting, stopping or out of disk space, or if a write
//     to the tenant's WAL has failed, or if old samples must wait for the deletion of local blocks.
//   - errkind.Invalid if the tenant ID is invalid, or if the batch alone exceeds the limit on local
//     blocks.
//   - errkind.Gone if the tenant is marked for deletion.
//
// Push is safe for concurrent use. Pushes for the same tenant are serialized.
func (i *Ingester) Push(ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	ctx, span := tracing.Start(ctx, "ingester.push")
	err := i.push(ctx, tenantID, b, r)
	endPushSpan(span, tenantID, r, err)
	return err
}

func (i *Ingester) push(
	ctx context.Context, tenantID string, b *ingesterapi.Batch, r *ingesterapi.PushResult,
) (err error) {
	r.Reset()
	begin := time.Now()
	if err := i.tenants.checkServing(); err != nil {
		return err
	}
	if err := i.beginPush(); err != nil {
		return err
	}
	defer i.endPush()

	// Track the write only from here on, because starting, stopping and draining are not faults.
	write := i.writes.Begin()
	defer func() {
		if errors.Is(err, errSwitchingST) || errors.Is(err, errDeletedSamples) || errors.Is(err, errNoDescriptors) {
			write.Pause() // One tenant's limit is not a fault of this ingester.
			return
		}
		write.End(tenantID, err)
	}()
	if err := i.free.check(); err != nil {
		return err
	}
	if err := i.tenantDeletions.checkNotDeleted(tenantID); err != nil {
		return err
	}

	t, err := i.tenants.getOrCreate(tenantID)
	if errors.Is(err, errTenantLimit) {
		i.metrics.tenantLimitRejections.Inc()
		i.raise(health.TenantLimited, tenantID, 0, err.Error())
	}
	if err != nil {
		return err
	}
	t.startTimestamps.apply(ctx)
	err = i.pushTo(ctx, t, b, r)
	if errors.Is(err, errFutureSamples) {
		t.waitReopened(ctx)
		err = i.pushTo(ctx, t, b, r)
	}
	if errors.Is(err, errDeletedSamples) {
		t.mu.Lock()
		_ = t.awaitSeal(ctx) // The next attempt reports any error.
		t.mu.Unlock()
		err = i.pushTo(ctx, t, b, r)
	}
	if errors.Is(err, errBlockLimit) {
		i.raise(health.BlockLimited, tenantID, 0, err.Error())
	}
	if err != nil {
		return err
	}

	rate := &t.rate
	if b.InOrderOnly {
		rate = &t.ruleRate
	}
	rate.Add(r.Floats+r.Histograms, i.now())
	if len(r.Rejected) > 0 {
		t.rejected.add(b, r.Rejected, i.now())
		i.recordDeferred(tenantID, r)
	}
	i.metrics.observePush(b, r, i.limits.For(tenantID).StartTimestamps)
	i.metrics.pushSeconds.Observe(time.Since(begin).Seconds())
	return nil
}

// pushTo appends a batch to the TSDB of t, and waits until it is as durable as Config.WALSync
// requires.
func (i *Ingester) pushTo(ctx context.Context, t *tenantDB, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	inst, err := t.acquire(ctx)
	if err != nil {
		return err
	}
	defer inst.release()

	if t.empty.Load() != nil { // Queriers must call this ingester again before the write is acknowledged.
		i.tenants.setEmpty(t, nil)
	}
	if n := t.metadata.Put(b.Metadata, i.limits.For(t.id).MaxMetadataPerUser, i.now()); n > 0 {
		i.metrics.metadataDropped.Add(float64(n))
	}

	if err := inst.corrections.learnBefore(ctx, b); err != nil {
		return err
	}
	inst.compactor.paceBacklog(ctx)
	err = inst.appender.append(ctx, b, r)
	if blockedByCompaction(err) {
		err = inst.appender.appendAgain(ctx, b, r, err)
	}
	if err != nil {
		return err
	}

	// Sync even if all samples were duplicates, because their first copies may not be on disk yet.
	if err := i.wal.Committed(ctx, t.dir); err != nil {
		return err
	}

	inst.compactor.notice()
	inst.trackDescriptors()
	return nil
}

// recordDeferred counts and reports the deferred samples of a push.
func (i *Ingester) recordDeferred(tenantID string, r *ingesterapi.PushResult) {
	samples, cause := 0, ""
	for n := range r.Rejected {
		if f := &r.Rejected[n]; f.Reason == ingesterapi.ReasonDeferred {
			samples, cause = samples+len(f.Samples), f.Detail
		}
	}
	if samples > 0 {
		i.metrics.deferred.Add(float64(samples))
		i.raise(health.SamplesDeferred, tenantID, samples, cause)
	}
}

// observePush updates the metrics for a successful push. storesST is true if start timestamps are
// stored.
func (m *metrics) observePush(b *ingesterapi.Batch, r *ingesterapi.PushResult, storesST bool) {
	m.samples.WithLabelValues("float").Add(float64(r.Floats))
	m.samples.WithLabelValues("histogram").Add(float64(r.Histograms))
	m.exemplars.Add(float64(r.Exemplars))
	for i := range r.Rejected {
		if f := &r.Rejected[i]; f.Reason != ingesterapi.ReasonDeferred {
			m.rejected.WithLabelValues(string(f.Reason)).Add(float64(f.Floats + f.Histograms))
		}
	}

	if storesST {
		return
	}
	n := 0
	for i := range b.Floats {
		if b.Floats[i].ST != 0 {
			n++
		}
	}
	for i := range b.Histograms {
		if b.Histograms[i].ST != 0 {
			n++
		}
	}
	m.startTimestampsDropped.Add(float64(n))
}

package distributor

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// maxPooledBytes is the size above which a request is not returned to the pool. This keeps a single
// huge request from holding memory indefinitely.
const maxPooledBytes = 8 << 20

// internalClient is the client that the memory of writes from within the process is charged to. It
// is separate from the tenant, so that a tenant's uploads cannot block its rule results.
const internalClient = "internal:writes"

// request passes one write through its stages. Each stage owns its state and its buffers, and has pointers to the
// earlier stages that it uses.
//
// Requests are pooled: newRequest and takeBuffers use the pool, and release returns a request to it after the
// response is written.
type request struct {
	payload
	stages

	reusable bool // true if release may return the request to the pool
}

// stages lists the stages that follow the payload. A stage uses only the stages before it.
type stages struct {
	labeler   labeler
	tally     tally
	rate      rateCharge
	resolver  resolver
	dedup     deduplicator
	filter    sampleFilter
	forwarder forwarder
}

// newRequest returns an empty request for a write from within the process. The caller must call
// release on it.
func (d *Distributor) newRequest(f format) *request {
	r, _ := d.requests.Get().(*request)
	if r == nil {
		r = &request{}
	}
	r.d, r.format = d, f
	r.memory = d.inflight.NewAccount(internalClient)
	r.reusable = true
	r.connect()
	return r
}

// connect gives each stage its inputs.
func (r *request) connect() {
	p, lb, t, res := &r.payload, &r.labeler, &r.tally, &r.resolver
	lb.payload = p
	t.payload, t.labeler = p, lb
	res.payload, res.labeler, res.tally = p, lb, t
	r.rate = rateCharge{payload: p, tally: t}
	r.dedup = deduplicator{payload: p, labeler: lb, resolver: res, tally: t, rate: &r.rate}
	r.filter = sampleFilter{payload: p, labeler: lb, resolver: res, dedup: &r.dedup, tally: t, origin: r.filter.origin}
	fw := &r.forwarder
	fw.payload, fw.labeler, fw.resolver, fw.filter, fw.tally = p, lb, res, &r.filter, t
}

// takeBuffers moves the buffers of a pooled request to r, which must not come from the pool. No stage
// but the payload may have run.
func (r *request) takeBuffers() {
	if pooled, ok := r.d.requests.Get().(*request); ok {
		r.Request, r.bodyBuffers, r.stages = pooled.Request, pooled.bodyBuffers, pooled.stages
		r.connect()
	}
	r.reusable = true
}

// release returns r to the pool, and stops counting its memory against the limit for in-flight
// requests. Afterwards, r and its data must not be used. Only label sets and histograms that were
// passed on to a Pusher remain valid.
func (r *request) release() {
	d := r.d
	reusable := r.reusable && r.memory.Bytes() <= maxPooledBytes
	r.peakBytes = max(r.peakBytes, r.memory.Bytes())
	r.memory.Close()
	// Overwrite the buffers in race builds, so that tests detect code that retains a slice of the
	// body.
	if raceEnabled {
		for _, b := range [][]byte{r.body, r.Buf} {
			b = b[:cap(b)]
			for i := range b {
				b[i] = 0xDB
			}
		}
	}

	if !reusable {
		return
	}
	r.reset()
	d.requests.Put(r)
}

// reset clears r, except for the buffers that it and the stages name. A new field or stage is therefore
// cleared by default, and cannot pass data to the request of another tenant.
func (r *request) reset() {
	r.Request.Reset(nil, 0, nil)
	r.labeler.reset()
	r.tally.reset()
	r.resolver.reset()
	r.forwarder.reset()
	*r = request{
		payload: payload{Request: r.Request, bodyBuffers: r.bodyBuffers},
		stages: stages{
			labeler: r.labeler, tally: r.tally, resolver: r.resolver, forwarder: r.forwarder,
			filter: sampleFilter{origin: r.filter.origin},
		},
	}
}

// begin prepares r for a write request of the tenant with the given ID. It does not apply the
// ingestion rate limit. That limit is normally applied after decoding, when the number of samples
// is known.
func (r *request) begin(id string, now time.Time) {
	// The tenant lookup takes locks and can stall, so the write health check tracks it. Reading the
	// body is not tracked, because a slow client is not a server failure.
	defer r.d.writes.Begin().Pause()
	r.minute = uint32(now.Unix() / 60)
	r.tenant = r.d.tenants.Get(id, r.minute)
	r.tenant.current.Load().conversions.Expire(r.tenant.bytes, r.minute)
	r.limits = r.d.limits.For(id)

	r.maxBytes = hardMaxRequestBytes
	if n := r.limits.MaxRequestBytes; n > 0 {
		r.maxBytes = min(n, hardMaxRequestBytes)
	}
}

// write decodes a request by calling decode, then validates and pushes it. Remote write and
// in-process writes share this method.
//
// write is on the hot path. If all series are cached, it neither allocates memory nor parses
// labels.
func (r *request) write(ctx context.Context, decode func() error) (WriteResult, error) {
	ctx, span := tracing.Start(ctx, "distributor.push")
	r.ctx = ctx
	now := r.d.now()
	r.labeler.rules = seriesRules{r.limits.MetricRelabelConfigs, r.limits.DropSeries}
	if r.fromRules {
		// Rule results derive from relabeled series. Dropping {env="dev"} would also remove the state of alerts.
		r.labeler.rules = seriesRules{}
	}
	err := decode()
	if err == nil {
		write := r.d.writes.Begin()
		err = r.push(ctx, now)
		if r.dedup.standby || errors.Is(err, ingesterapi.ErrDeferred) { // Neither is a fault of the write path.
			write.Pause()
		} else {
			write.End(r.tenant.id, err)
		}
	}
	r.d.metrics.seconds.Observe((r.d.now().Sub(now) - r.dedup.waited).Seconds())
	r.endSpan(span, err)
	return r.tally.result(err), err
}

// push applies the rate limit to a decoded request, validates it, and sends it to the ingesters. It
// counts the samples in r.tally. After an error, these counts omit the samples whose
// outcome is unknown.
func (r *request) push(ctx context.Context, now time.Time) error {
	r.tally.countSent()
	if err := r.rate.take(now, r.tally.sent.Samples()); err != nil {
		return err
	}
	err := r.process(ctx, now)
	r.rate.chargeDropped(now, r.tally.listed.Samples()+r.tally.deduplicated.Samples(), len(r.resolver.uncached))
	if deferred := r.tally.takeDeferred(); err == nil && deferred != nil {
		// The stored samples stay charged. One new series per request would otherwise lift the rate limit.
		unstored := r.rate.chargedSamples() - r.tally.stored.Samples()
		r.rate.bucket().refund(unstored)
		r.rate.chargeDropped(now, unstored-r.tally.deduplicated.Samples(), len(r.resolver.uncached))
		return deferred
	}
	if err == nil {
		err = r.checkFuture(now)
	}
	if err != nil && errkind.Of(err).Retry() {
		r.rate.bucket().refund(r.rate.chargedSamples())
		return err
	}

	if n := r.tally.listed.Samples(); n > 0 {
		r.d.metrics.listed.WithLabelValues(r.tenant.id).Add(float64(n))
	}
	if n := r.tally.deduplicated.Samples(); n > 0 {
		r.rate.bucket().refund(n)
		r.d.metrics.deduplicated.WithLabelValues(r.tenant.id).Add(float64(n))
	}
	return err
}

// process validates the series and samples of a decoded request and pushes the valid ones.
func (r *request) process(ctx context.Context, now time.Time) error {
	r.minT, r.maxT = oldestTimestamp, r.maxTime(now)
	if r.timeUnit != "" {
		r.minT = oldestUploadTimestamp
	}
	if r.d.opts.HATracker != nil && !r.fromRules {
		r.labeler.haLabels = haLabels{r.limits.HAClusterLabel, r.limits.HAReplicaLabel}
	}

	err := r.resolver.run()
	if n := r.tally.listed.Samples(); n > 0 { // Refund before the push, so that concurrent requests are not rejected.
		r.rate.bucket().refund(n)
	}
	if err != nil {
		return err
	}
	if len(r.resolver.replicas.sources) > 0 {
		if err := r.dedup.run(ctx); err != nil {
			return err
		}
	}
	if err := r.resolver.addMetadata(); err != nil {
		return err
	}
	if r.filter.isNeeded() {
		if err := r.filter.run(); err != nil {
			return err
		}
	}

	if err := ctx.Err(); err != nil {
		return err
	}
	if len(r.Batch.Series) == 0 && len(r.Batch.Metadata) == 0 {
		return nil
	}
	return r.forwarder.run(ctx)
}

// endSpan records the size and result of the request in span, and ends the span.
func (r *request) endSpan(span tracing.Span, err error) {
	if !span.Recording() {
		return
	}
	span.String("tenant", r.tenant.id)
	span.String("format", r.format.String())
	span.Int("bytes.compressed", int64(len(r.compressed)))
	span.Int("bytes", int64(len(r.body)))
	span.Int("series", int64(len(r.Labels)))
	span.Int("series.cached", int64(r.resolver.cacheHits))
	span.Int("samples", int64(r.tally.sent.Samples()))
	span.Int("samples.stored", int64(r.tally.stored.Samples()))
	span.Int("samples.deduplicated", int64(r.tally.deduplicated.Samples()))
	span.Int("samples.rejected", int64(r.tally.rejected.samples()))
	span.Int("exemplars", int64(r.tally.sent.Exemplars))
	span.Fail(err)
	span.End()
}

// recordResult updates the metrics and the tenant's rejection log for a finished request.
func (r *request) recordResult(format string, v *WriteResult, err error) {
	result := "ok"
	switch {
	case r.dedup.standby:
		result = "ha_standby"
	case err != nil:
		result = errkind.Of(err).String()
		if r.tenant != nil && errkind.Of(err) == errkind.Limited && !r.fromRules {
			r.d.recordRateLimited(r.tenant, v.Sent.Samples(), err)
		}
	case len(v.Rejected) > 0:
		result = "rejected"
		rejected := v.Rejected
		// The results of a repeated evaluation are not lost samples. Only the ruler can recognize
		// repetitions, so it counts the remaining superseded results itself.
		if r.fromRules {
			rejected = slices.DeleteFunc(slices.Clone(rejected), Rejection.Superseded)
		}
		r.d.recordDiscarded(r.tenant, rejected)
	}
	if err == nil || v.Stored.Samples() > 0 { // The retry of a stored sample may not repeat its warning.
		r.d.recordWarnings(r.tenant, v.Warnings)
	}
	r.d.metrics.requests.WithLabelValues(format, result).Inc()
}

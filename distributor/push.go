package distributor

import (
	"context"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// forwarder is the last stage of a write. It pushes the filtered batch, and caches the references that the
// ingesters return.
type forwarder struct {
	*payload

	labeler  *labeler
	resolver *resolver
	filter   *sampleFilter
	tally    *tally

	forwarderBuffers
}

// forwarderBuffers may hold the data of an earlier request.
type forwarderBuffers struct {
	result      ingesterapi.PushResult
	retryBatch  ingesterapi.Batch // the stale series of the batch, with labels
	retryOrigin []int32           // index in Batch of each series of retryBatch
	retryResult ingesterapi.PushResult
}

// reset clears fw and keeps its buffers.
func (fw *forwarder) reset() {
	fw.retryBatch.Reset()
	*fw = forwarder{forwarderBuffers: fw.forwarderBuffers}
}

// run sends the request's samples to the ingester. Known series are sent with a cached numeric ID
// instead of their labels. If the ingester no longer recognizes an ID, run resends that series
// once with its labels.
func (fw *forwarder) run(ctx context.Context) error {
	if err := fw.pushBatch(ctx, &fw.Batch, &fw.result, nil); err != nil {
		return err
	}
	if len(fw.result.Stale) == 0 {
		return nil
	}

	fw.d.metrics.stale.Add(float64(len(fw.result.Stale)))
	if err := fw.buildRetryBatch(); err != nil {
		return err
	}
	if err := fw.pushBatch(ctx, &fw.retryBatch, &fw.retryResult, fw.retryOrigin); err != nil {
		return err
	}
	if n := len(fw.retryResult.Stale); n > 0 {
		return overloaded("ingester did not recognize the cached series references, even after a retry with labels; "+
			"%d series were not stored", n)
	}
	return nil
}

// pushBatch sends the samples in b to the ingesters, and adds the numbers of stored and rejected
// samples to the totals of the write request.
//
// On the first attempt, positions is nil. On a retry, b contains only some of the series, and
// positions[i] is the index that series i had in the first attempt.
func (fw *forwarder) pushBatch(
	ctx context.Context, b *ingesterapi.Batch, res *ingesterapi.PushResult, positions []int32,
) error {
	res.Reset()
	b.InOrderOnly = fw.fromRules
	b.HasOrigins = fw.Batch.HasOrigins
	var err error
	if len(b.Floats)+len(b.Histograms) > partSamples {
		err = pushInParts(ctx, fw.pushChecked, b, res)
	} else {
		err = fw.pushChecked(ctx, b, res)
	}
	if err != nil {
		return err
	}

	series := func(j int) int {
		if positions != nil {
			j = int(positions[j])
		}
		return fw.filter.originOf(j)
	}
	fw.tally.stored.Floats += res.Floats
	fw.tally.stored.Histograms += res.Histograms
	fw.tally.stored.Exemplars += res.Exemplars
	fw.tally.unconfirmedExemplars += res.UnconfirmedExemplars
	for i := range res.Rejected {
		f := &res.Rejected[i]
		fw.tally.reject(f.Reason, f.Floats+f.Histograms, series(f.Series), func() string {
			return fw.labeler.describe(series(f.Series)) + " at " + formatTimestamp(f.Timestamp) + ": " + f.Detail
		})
	}
	for _, w := range res.Warnings {
		fw.tally.warnAbout(series(w.Series), w.Reason)
	}
	fw.cacheRefs(b, res, series)
	return nil
}

// pushChecked passes b to the Pusher, and verifies that the result accounts for every sample.
func (fw *forwarder) pushChecked(ctx context.Context, b *ingesterapi.Batch, res *ingesterapi.PushResult) error {
	if err := fw.d.pusher.Push(ctx, fw.tenant.id, b, res); err != nil {
		// The client did not cancel the request. Clients do not retry on the status of a
		// cancellation.
		if errkind.Of(err) == errkind.Canceled && ctx.Err() == nil {
			return errkind.Wrap(errkind.Unavailable, err)
		}
		return err
	}

	if err := res.Check(b); err != nil {
		fw.d.metrics.unaccounted.Inc()
		fw.d.log.ErrorContext(ctx, "push result does not account for every sample", "tenant", fw.tenant.id,
			"floats", len(b.Floats), "stored", res.Floats, "histograms", len(b.Histograms),
			"stored_histograms", res.Histograms, "rejections", len(res.Rejected))
		return errkind.Wrap(errkind.Internal, err)
	}
	return nil
}

// cacheRefs caches the numeric series IDs that an ingester returned in res, so that later writes
// can send the IDs instead of the labels. It also records which metric metadata the ingester has
// received. The "series" callback maps an index in b.Series to the index of that series in the
// request.
func (fw *forwarder) cacheRefs(b *ingesterapi.Batch, res *ingesterapi.PushResult, series func(int) int) {
	fw.tenant.restarts.Store(res.Restarts)
	if len(fw.resolver.uncached)+len(fw.resolver.displaced)+fw.resolver.newMetadata == 0 && b == &fw.Batch {
		return
	}

	c := fw.tenant.cacheForResult(fw.resolver.cache, res.TSDBEpoch)
	if c == nil || len(res.Refs) != len(b.Series) {
		return
	}
	for j := range b.Series {
		i, ref := series(j), b.Series[j].Ref
		if ref == 0 {
			ref = res.Refs[j]
		} else if fw.resolver.dispositions[i] != byRefNewMetadata || c != fw.resolver.cache {
			continue
		}
		metadata := uint32(0)
		if fw.format == format2 {
			metadata = fw.resolver.metadataHashes[i]
		}
		switch {
		case fw.resolver.keys[i] == (key{}):
		case ref != 0:
			fw.resolver.cacheSeries(c, i, ref, metadata)
		case b == &fw.retryBatch && c == fw.resolver.cache:
			// The old reference is stale and there is no new one. Without the mark, every later
			// request would push the series twice.
			fw.resolver.cacheSeries(c, i, 0, tagStale)
		}
	}
	fw.findMerges(c, b, series)
}

// buildRetryBatch fills fw.retryBatch with the series that must be resent with their labels, because
// the ingester did not recognize their cached numeric IDs. The series keep their order.
func (fw *forwarder) buildRetryBatch() error {
	limits := fw.labelLimits()
	b, retry := &fw.Batch, &fw.retryBatch
	fw.retryOrigin = fw.retryOrigin[:0]
	retry.Previous.TSDBEpoch = b.TSDBEpoch
	for _, j := range fw.result.Stale {
		i := fw.filter.originOf(j)
		s := b.Series[j]
		f, h, e := b.Start(j)
		lset, p, err := fw.resolver.buildLabels(i, limits)
		if err != nil {
			return err
		}
		if p != nil { // The limits have changed since the series was cached.
			fw.tally.reject(p.reason, s.FloatsEnd-f+s.HistogramsEnd-h,
				i, func() string { return fw.labeler.describe(i) + ": " + p.text })
			continue
		}

		retry.Add(0, lset, b.Floats[f:s.FloatsEnd], b.Histograms[h:s.HistogramsEnd], b.Exemplars[e:s.ExemplarsEnd])
		retry.Previous.Refs = append(retry.Previous.Refs, s.Ref)
		fw.retryOrigin = append(fw.retryOrigin, int32(j))
		if fw.format == format2 {
			if err := fw.resolver.addSeriesMetadata(retry, i, lset); err != nil {
				return err
			}
		}
	}
	return nil
}

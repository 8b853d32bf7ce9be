package distributor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
)

// prefetchBlock is the number of series whose hash table slots are prefetched into the CPU cache
// together, before the series are looked up. It is large enough to hide memory latency, and small
// enough for the slots to stay in the L1 cache.
const prefetchBlock = 16

// minutesPerDay is metricmetadata.ResendInterval in minutes.
const minutesPerDay = 24 * 60

// process validates the series and samples of a decoded request and pushes the valid ones.
func (r *request) process(ctx context.Context, now time.Time) error {
	r.minT, r.maxT = oldestTimestamp, r.maxTime(now)
	if r.timeUnit != "" {
		r.minT = oldestUploadTimestamp
	}
	r.cache = r.tenant.cache(r.limits.Epoch)
	if r.d.opts.HATracker != nil && !r.fromRules {
		r.ha.clusterLabel, r.ha.replicaLabel = r.limits.HAClusterLabel, r.limits.HAReplicaLabel
	}

	r.makeKeys()
	r.lookup()
	for _, c := range r.invalid { // Describing a rejection relabels the series, so the cache must not be locked.
		r.rejectSeries(int(c.series), labelReasons[c.tag])
	}
	err := r.buildMissing()
	if n := r.listed.Samples(); n > 0 { // Refund before the push, so that concurrent requests are not rejected.
		r.rate().refund(n)
	}
	if err != nil {
		return err
	}
	if len(r.ha.sources) > 0 {
		if err := r.deduplicate(ctx); err != nil {
			return err
		}
	}
	if err := r.addMetadata(); err != nil {
		return err
	}
	if r.needsFilter() {
		if err := r.filter(); err != nil {
			return err
		}
	}

	if err := ctx.Err(); err != nil {
		return err
	}
	if len(r.Batch.Series) == 0 && len(r.Batch.Metadata) == 0 {
		return nil
	}
	return r.store(ctx)
}

// maxTime returns the latest accepted sample timestamp, in milliseconds since the Unix epoch.
func (r *request) maxTime(now time.Time) int64 {
	return now.Add(min(r.limits.CreationGracePeriod, tenant.MaxFutureTolerance)).UnixMilli()
}

// rateLimit returns this instance's part of a tenant's ingestion rate limit, or 0 for no limit. The equal division
// assumes that the load of the writers is spread evenly.
func (d *Distributor) rateLimit(limits *tenant.Limits) float64 {
	if limits.IngestionRate == 0 || d.opts.Writers == nil {
		return limits.IngestionRate
	}
	return limits.IngestionRate / float64(max(1, d.opts.Writers()))
}

// takeRate counts n samples against the tenant's ingestion rate limit. It returns an
// errkind.Limited error if the limit is exceeded.
func (r *request) takeRate(now time.Time, n int) error {
	rate := r.d.rateLimit(r.limits)
	wait := r.rate().take(now, rate, float64(r.limits.IngestionBurstSize), n)
	if wait == 0 {
		return nil
	}
	return r.rateLimited(rate, wait)
}

// chargedSamples returns the number of samples that the request holds against the rate limit, after its
// series were looked up.
func (r *request) chargedSamples() int { return r.sent.Samples() - r.listed.Samples() }

func (r *request) rate() *rateBucket {
	if r.fromRules {
		return &r.tenant.ruleRate
	}
	return &r.tenant.rate
}

// decode decompresses and decodes the body.
func (r *request) decode() error {
	if err := r.decompress(); err != nil {
		return err
	}

	r.Request.Reset(r.body, len(r.body)+64<<10, r)
	var err error
	if r.format == format2 {
		err = remotewrite.Decode2(&r.Request)
	} else {
		err = remotewrite.Decode1(&r.Request)
	}
	if err != nil {
		return r.decodeError(err)
	}

	if len(r.body) > 0 && len(r.Labels)+len(r.Metadata)+len(r.Symbols) == 0 {
		return errkind.New(errkind.Invalid,
			"request body contains no remote write %s data; check the Content-Type header", r.format)
	}
	return nil
}

// makeKeys hashes the labels of each series in the request to get its key in the series cache. For
// remote write 2.0, it also hashes the metadata of each series.
func (r *request) makeKeys() {
	if r.format == format1 {
		r.keys = r.d.hasher.labelKeys(r.keys[:0], &r.Request)
		if r.fromRules {
			separateKeys(r.keys, ruleKeyMask)
		} else if r.relabeling.keepLabel != "" {
			separateKeys(r.keys, keepLabelKeyMask)
		}
		return
	}

	r.symbols = r.d.hasher.symbolHashes(r.symbols[:0], &r.Request)
	r.keys = r.d.hasher.refKeys(r.keys[:0], &r.Request, r.symbols)
	r.metadataHashes = r.metadataHashes[:0]
	restarts := uint32(r.tenant.restarts.Load())
	for _, m := range r.SeriesMetadata {
		hash := metadataHash(m, r.symbols)
		if hash != 0 {
			// A changed hash resends the metadata. That is needed after a replica has restarted, and
			// once per day so that the metadata does not expire. The hash spreads the time of day.
			day := (r.minute + hash%minutesPerDay) / minutesPerDay
			hash ^= (restarts + day) << 1 // keeps the lowest bit, which marks that metadata is present
		} else if m != (remotewrite.SeriesMetadata{}) && r.badReference == "" {
			r.badReference = fmt.Sprintf("metadata was skipped: reference %d is outside the table of %d symbols",
				max(m.Help, m.Unit), len(r.symbols))
		}
		r.metadataHashes = append(r.metadataHashes, hash)
	}
}

// lookup looks up each series of the request in the series cache. It records whether the series is
// sent to the ingester by its cached numeric ID, sent with its full labels, or dropped. Cache
// misses are collected in r.uncached.
func (r *request) lookup() {
	r.cache.rlock()
	defer r.cache.runlock()
	r.dispositions = slices.Grow(r.dispositions[:0], len(r.keys))[:len(r.keys)]
	r.uncached, r.displaced, r.invalid = r.uncached[:0], r.displaced[:0], r.invalid[:0]
	for from := 0; from < len(r.keys); from += prefetchBlock {
		to := min(from+prefetchBlock, len(r.keys))
		for _, k := range r.keys[from:to] {
			r.prefetched += r.cache.prefetch(k)
		}
		for i := from; i < to; i++ {
			r.dispositions[i] = r.lookupOne(i)
		}
	}
}

// lookupOne looks up series i of a write request in the cache of recently written series. The
// result states whether to drop the series, send its labels, or send only its cached numeric ID.
// The caller must hold the cache's read locks.
func (r *request) lookupOne(i int) disposition {
	e := r.cache.find(r.keys[i])
	if e == nil || r.keys[i] == (key{}) {
		r.uncached = append(r.uncached, int32(i))
		return byLabels
	}
	seen := e.seen.Load()
	source := uint16(seen >> sourceShift)
	if uint16(seen) != uint16(r.minute&seenMinute) {
		e.seen.CompareAndSwap(seen, packSeen(r.minute, source)|seen&seenDisplaced)
		if seen&seenDisplaced != 0 {
			r.displaced = append(r.displaced, int32(i))
		}
	}
	if source != 0 {
		r.ha.setSource(i, len(r.keys), uint32(source))
	}

	if e.ref == 0 {
		return r.lookupWithoutRef(i, e.tag, source)
	}
	r.Batch.Series[i].Ref = e.ref
	r.cacheHits++
	if r.format == format2 && r.metadataHashes[i] != e.tag && r.metadataHashes[i] != 0 {
		r.newMetadata++
		return byRefNewMetadata
	}
	return byRef
}

// lookupWithoutRef completes lookupOne for a cached series that has no reference.
func (r *request) lookupWithoutRef(i int, tag uint32, source uint16) disposition {
	switch {
	case tag == tagDropped:
		r.countListed(i)
		return dropped
	case tag != tagStale:
		r.invalid = append(r.invalid, cachedRejection{int32(i), tag})
		return dropped
	case source != 0:
		r.ha.deferred = append(r.ha.deferred, int32(i))
	default:
		r.uncached = append(r.uncached, int32(i))
	}
	return byLabels
}

// buildMissing parses the labels of the request's series that were not found in the cache of
// recently written series. It rejects series with invalid labels and caches the rejection.
func (r *request) buildMissing() error {
	r.d.metrics.hits.Add(float64(r.cacheHits))
	if r.cacheHits > 0 {
		r.Batch.TSDBEpoch = r.cache.tsdbEpoch
	}
	return r.buildSeries(r.uncached)
}

// buildSeries builds the labels of the series with the given indexes, or drops or rejects these series.
func (r *request) buildSeries(indexes []int32) error {
	if len(indexes) == 0 {
		return nil
	}

	r.d.metrics.misses.Add(float64(len(indexes)))
	r.d.reclaimCaches(r.minute)
	limits := r.labelLimits()
	for _, i := range indexes {
		if err := r.canceled(); err != nil {
			return err
		}
		lset, p, err := r.buildLabels(int(i), limits)
		switch {
		case err != nil:
			return err
		case p != nil:
			r.rejectSeries(int(i), p.reason)
			r.dispositions[i] = dropped
			if reason := slices.Index(labelReasons, p.reason); reason >= 0 && r.keys[i] != (key{}) {
				r.cache.put(r.keys[i], 0, uint32(reason), r.minute)
			}
		case lset.IsEmpty():
			r.dropSeries(int(i))
		default:
			r.Batch.Series[i].Labels = lset
		}
	}
	return nil
}

func (r *request) labelLimits() labelLimits {
	l := r.limits
	return labelLimits{l.MaxLabelNamesPerSeries, l.MaxLabelNameLength, l.MaxLabelValueLength, l.MaxLabelBytesPerSeries}
}

// store sends the request's samples to the ingester. Known series are sent with a cached numeric ID
// instead of their labels. If the ingester no longer recognizes an ID, store resends that series
// once with its labels.
func (r *request) store(ctx context.Context) error {
	if err := r.pushBatch(ctx, &r.Batch, &r.result, nil); err != nil {
		return err
	}
	if len(r.result.Stale) == 0 {
		return nil
	}

	r.d.metrics.stale.Add(float64(len(r.result.Stale)))
	if err := r.buildRetryBatch(); err != nil {
		return err
	}
	if err := r.pushBatch(ctx, &r.retryBatch, &r.retryResult, r.retryOrigin); err != nil {
		return err
	}
	if n := len(r.retryResult.Stale); n > 0 {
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
func (r *request) pushBatch(
	ctx context.Context, b *ingesterapi.Batch, res *ingesterapi.PushResult, positions []int32,
) error {
	res.Reset()
	b.InOrderOnly = r.fromRules
	b.HasOrigins = r.Batch.HasOrigins
	var err error
	if len(b.Floats)+len(b.Histograms) > partSamples {
		err = pushInParts(ctx, r.pushChecked, b, res)
	} else {
		err = r.pushChecked(ctx, b, res)
	}
	if err != nil {
		return err
	}

	series := func(j int) int {
		if positions != nil {
			j = int(positions[j])
		}
		return r.originOf(j)
	}
	r.stored.Floats += res.Floats
	r.stored.Histograms += res.Histograms
	r.stored.Exemplars += res.Exemplars
	r.unconfirmedExemplars += res.UnconfirmedExemplars
	for i := range res.Rejected {
		f := &res.Rejected[i]
		r.reject(f.Reason, f.Floats+f.Histograms, series(f.Series), func() string {
			return r.describe(series(f.Series)) + " at " + formatTimestamp(f.Timestamp) + ": " + f.Detail
		})
	}
	for _, w := range res.Warnings {
		r.warnAbout(series(w.Series), w.Reason)
	}
	r.cacheRefs(b, res, series)
	return nil
}

// pushChecked passes b to the Pusher, and verifies that the result accounts for every sample.
func (r *request) pushChecked(ctx context.Context, b *ingesterapi.Batch, res *ingesterapi.PushResult) error {
	if err := r.d.pusher.Push(ctx, r.tenant.id, b, res); err != nil {
		// The client did not cancel the request. Clients do not retry on the status of a
		// cancellation.
		if errkind.Of(err) == errkind.Canceled && ctx.Err() == nil {
			return errkind.Wrap(errkind.Unavailable, err)
		}
		return err
	}

	if err := res.Check(b); err != nil {
		r.d.metrics.unaccounted.Inc()
		r.d.log.ErrorContext(ctx, "push result does not account for every sample", "tenant", r.tenant.id,
			"floats", len(b.Floats), "stored", res.Floats, "histograms", len(b.Histograms),
			"stored_histograms", res.Histograms, "rejections", len(res.Rejected))
		return errkind.Wrap(errkind.Internal, err)
	}
	return nil
}

// warnAbout adds an ingester's warning about series i to the request.
func (r *request) warnAbout(i int, reason string) {
	switch reason {
	case ingesterapi.WarningMergedStreams:
		r.WarnMerged(func() string { return r.describe(i) })
	case ingesterapi.WarningUnverifiedRetry:
		r.Warn(reason, func() string {
			return r.describe(i) + " already has an equal sample in the same millisecond; unless this request " +
				"is a retry, one of the points is lost"
		})
	}
}

// cacheRefs caches the numeric series IDs that an ingester returned in res, so that later writes
// can send the IDs instead of the labels. It also records which metric metadata the ingester has
// received. The "series" callback maps an index in b.Series to the index of that series in the
// request.
func (r *request) cacheRefs(b *ingesterapi.Batch, res *ingesterapi.PushResult, series func(int) int) {
	r.tenant.restarts.Store(res.Restarts)
	if len(r.uncached)+len(r.displaced)+r.newMetadata == 0 && b == &r.Batch {
		return
	}

	c := r.tenant.cacheForResult(r.cache, res.TSDBEpoch)
	if c == nil || len(res.Refs) != len(b.Series) {
		return
	}
	for j := range b.Series {
		i, ref := series(j), b.Series[j].Ref
		if ref == 0 {
			ref = res.Refs[j]
		} else if r.dispositions[i] != byRefNewMetadata || c != r.cache {
			continue
		}
		metadata := uint32(0)
		if r.format == format2 {
			metadata = r.metadataHashes[i]
		}
		switch {
		case r.keys[i] == (key{}):
		case ref != 0:
			r.cacheSeries(c, i, ref, metadata)
		case b == &r.retryBatch && c == r.cache:
			// The old reference is stale and there is no new one. Without the mark, every later
			// request would push the series twice.
			r.cacheSeries(c, i, 0, tagStale)
		}
	}
	r.findMerges(c, b, series)
}

// buildRetryBatch fills r.retryBatch with the series that must be resent with their labels, because
// the ingester did not recognize their cached numeric IDs. The series keep their order.
func (r *request) buildRetryBatch() error {
	limits := r.labelLimits()
	b, retry := &r.Batch, &r.retryBatch
	r.retryOrigin = r.retryOrigin[:0]
	retry.Previous.TSDBEpoch = b.TSDBEpoch
	for _, j := range r.result.Stale {
		i := r.originOf(j)
		s := b.Series[j]
		f, h, e := b.Start(j)
		lset, p, err := r.buildLabels(i, limits)
		if err != nil {
			return err
		}
		if p != nil { // The limits have changed since the series was cached.
			r.reject(p.reason, s.FloatsEnd-f+s.HistogramsEnd-h,
				i, func() string { return r.describe(i) + ": " + p.text })
			continue
		}

		retry.Add(0, lset, b.Floats[f:s.FloatsEnd], b.Histograms[h:s.HistogramsEnd], b.Exemplars[e:s.ExemplarsEnd])
		retry.Previous.Refs = append(retry.Previous.Refs, s.Ref)
		r.retryOrigin = append(r.retryOrigin, int32(j))
		if r.format == format2 {
			if err := r.addSeriesMetadata(retry, i, lset); err != nil {
				return err
			}
		}
	}
	return nil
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
	span.Int("series.cached", int64(r.cacheHits))
	span.Int("samples", int64(r.sent.Samples()))
	span.Int("samples.stored", int64(r.stored.Samples()))
	span.Int("samples.deduplicated", int64(r.deduplicated.Samples()))
	span.Int("samples.rejected", int64(r.rejected.samples()))
	span.Int("exemplars", int64(r.sent.Exemplars))
	span.Fail(err)
	span.End()
}

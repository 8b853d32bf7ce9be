package distributor

import (
	"fmt"
	"slices"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
)

// prefetchBlock is the number of series whose hash table slots are prefetched into the CPU cache
// together, before the series are looked up. It is large enough to hide memory latency, and small
// enough for the slots to stay in the L1 cache.
const prefetchBlock = 16

// minutesPerDay is metricmetadata.ResendInterval in minutes.
const minutesPerDay = 24 * 60

// disposition is the way in which one series of a write request is forwarded to the ingester. The
// series is sent with its full labels, is sent with a cached numeric ID in place of the labels, or
// is dropped.
type disposition uint8

const (
	byRef            disposition = iota // pushed with its cached reference
	byRefNewMetadata                    // like byRef, and its changed metadata is pushed too
	byLabels                            // not cached, so pushed with labels
	dropped                             // not pushed, because it was rejected or dropped, or is empty
)

// resolver decides the disposition of each series of a payload. It looks the series up in the tenant's cache,
// and builds the labels and the metadata that the ingesters do not know yet.
type resolver struct {
	*payload

	labeler *labeler
	tally   *tally

	cache       *cache
	prefetched  uint64
	cacheHits   int // number of series that are pushed by reference
	newMetadata int // number of series with the disposition byRefNewMetadata

	resolverBuffers
}

// resolverBuffers may hold the data of an earlier request, so code must truncate a slice before filling it.
type resolverBuffers struct {
	keys           []key
	symbols        []key    // hashes of the symbols, 2.0 only
	metadataHashes []uint32 // hashes of the series' metadata, 2.0 only
	dispositions   []disposition
	uncached       []int32 // indexes of the series that are not in the cache
	displaced      []int32 // sorted indexes of the cached series that have the mark seenDisplaced
	invalid        []cachedRejection
	replicas       replicaIndex
}

// cachedRejection is a series of a request whose labels are known to be invalid.
type cachedRejection struct {
	series int32
	tag    uint32 // see entry.tag
}

// reset clears r and keeps its buffers.
func (r *resolver) reset() {
	r.replicas.reset()
	*r = resolver{resolverBuffers: r.resolverBuffers}
}

// run gives each series a disposition, and either a reference or labels. It leaves the labels of
// replicaIndex.deferred to the deduplicator.
func (r *resolver) run() error {
	r.cache = r.tenant.cache(r.limits.Epoch)
	r.makeKeys()
	r.lookup()
	for _, c := range r.invalid { // Describing a rejection relabels the series, so the cache must not be locked.
		r.tally.rejectSeries(int(c.series), labelReasons[c.tag])
	}

	r.d.metrics.hits.Add(float64(r.cacheHits))
	if r.cacheHits > 0 {
		r.Batch.TSDBEpoch = r.cache.tsdbEpoch
	}
	return r.buildSeries(r.uncached)
}

// makeKeys hashes the labels of each series in the request to get its key in the series cache. For
// remote write 2.0, it also hashes the metadata of each series.
func (r *resolver) makeKeys() {
	if r.format == format1 {
		r.keys = r.d.hasher.labelKeys(r.keys[:0], &r.Request)
		if r.fromRules {
			separateKeys(r.keys, ruleKeyMask)
		} else if r.labeler.relabeling.keepLabel != "" {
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
		} else if m != (remotewrite.SeriesMetadata{}) && r.tally.badReference == "" {
			r.tally.badReference = fmt.Sprintf("metadata was skipped: reference %d is outside the table of %d symbols",
				max(m.Help, m.Unit), len(r.symbols))
		}
		r.metadataHashes = append(r.metadataHashes, hash)
	}
}

// lookup looks up each series of the request in the series cache. It records whether the series is
// sent to the ingester by its cached numeric ID, sent with its full labels, or dropped. Cache
// misses are collected in r.uncached.
func (r *resolver) lookup() {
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
func (r *resolver) lookupOne(i int) disposition {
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
		r.replicas.setSource(i, len(r.keys), uint32(source))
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
func (r *resolver) lookupWithoutRef(i int, tag uint32, source uint16) disposition {
	switch {
	case tag == tagDropped:
		r.tally.countListed(i)
		return dropped
	case tag != tagStale:
		r.invalid = append(r.invalid, cachedRejection{int32(i), tag})
		return dropped
	case source != 0:
		r.replicas.deferred = append(r.replicas.deferred, int32(i))
	default:
		r.uncached = append(r.uncached, int32(i))
	}
	return byLabels
}

// buildSeries builds the labels of the series with the given indexes, or drops or rejects these series.
func (r *resolver) buildSeries(indexes []int32) error {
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
			r.tally.rejectSeries(int(i), p.reason)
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

// buildLabels returns the stored labels of series i of the request. They are empty if the series is dropped.
// If the labels are invalid, p describes the problem, and only this series is rejected. A non-nil
// err means that the whole request is malformed or too large.
func (r *resolver) buildLabels(i int, limits labelLimits) (lset labels.Labels, p *violation, err error) {
	s, err := r.labeler.prepareSeries(i, limits)
	if err != nil || s.dropped || s.invalid != nil {
		return lset, s.invalid, err
	}
	if s.source.Replica != "" {
		if err := r.noteParsedSource(i, s.source); err != nil {
			return lset, nil, err
		}
	}
	lset, err = r.labeler.build(s.labels)
	return lset, nil, err
}

// dropSeries drops the uncached series i because of drop_series or metric_relabel_configs, and caches that verdict.
func (r *resolver) dropSeries(i int) {
	r.tally.countListed(i)
	r.dispositions[i] = dropped
	if r.keys[i] != (key{}) {
		r.cache.put(r.keys[i], 0, tagDropped, r.minute)
	}
}

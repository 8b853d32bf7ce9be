package engine

import (
	"cmp"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/codec/samplemerge"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// These sizes are used to estimate the memory of a query.
const (
	// sampleBytes is the cost of a sample in the Prometheus engine: 16 bytes, doubled for slice
	// growth and for encoding the response.
	sampleBytes = 32
	// seriesBytes is the cost of a selected series, without its labels. sourceBytes is the
	// additional cost of each block that contains the series. The blocks share one copy of the
	// labels.
	seriesBytes, sourceBytes = 200, 120
	// stringBytes is the estimated fixed memory of one string in a label names or label values
	// response. Its text is counted in addition, once as a stored string and once by TextBytes.
	stringBytes = 48
	// bucketBytes is the cost of a native histogram bucket in a response: about 60 bytes of JSON,
	// copied once. The Prometheus engine counts a bucket as only half a sample.
	bucketBytes = 120
	// readSampleBytes is the cost of a float sample in a non-streamed remote read: about 20 bytes in the
	// message, doubled for its growth, and as much in the body and in the compressed body.
	readSampleBytes = 100
	// readHistogramBytes is the fixed cost of a native histogram in a non-streamed remote read.
	// readBucketBytes is the cost of each of its spans and buckets.
	readHistogramBytes, readBucketBytes = 600, 40
	// minWorkingBytes is the memory for parsing and decoding that every query may use. A restart would cost more.
	minWorkingBytes = 1 << 20
)

// sampleLimit returns the number of samples that fit into bytes, between 1 and maxSamples. If bytes
// is 0, it returns maxSamples.
func sampleLimit(bytes int64, maxSamples int) int {
	if bytes == 0 {
		return maxSamples
	}
	return int(max(1, min(int64(maxSamples), bytes/sampleBytes)))
}

// memoryLimitError indicates that a query needs more memory than the per-query limit allows.
type memoryLimitError struct {
	needs, limit int64
	derived      int64 // the part of needs that is for created labels and group buffers
}

func (e memoryLimitError) Error() string {
	text := fmt.Sprintf("the query needs at least %d bytes of memory, which exceeds the limit of %d "+
		"(querier.memory_fraction)", e.needs, e.limit)
	if e.derived > e.needs/2 {
		text += fmt.Sprintf("; %d bytes are for labels that functions create and for the per-group buffers of topk "+
			"and similar operations", e.derived)
	}
	return text
}

// maxSamples returns the maximum number of samples that one query may hold in memory. API queries
// and rule queries have separate limits, and the argument selects which limit applies.
func (e *Engine) maxSamples(l *lane) int { return sampleLimit(l.memoryClasses.large, e.cfg.MaxSamples) }

// withinLimits reports whether the resource usage u is within the series, memory, sample and regex
// limits that apply to one API query of the tenant.
func (q *Query) withinLimits(tenantID string, u resultcache.Usage) bool {
	series, bytes := q.engine.limits.For(tenantID).MaxFetchedSeriesPerQuery, q.lane().memoryClasses.large
	seriesOK := series <= 0 || u.Series <= series
	bytesOK := bytes == 0 || u.Bytes <= bytes
	return seriesOK && bytesOK && u.Samples <= q.engine.maxSamples(q.lane()) && u.Matched <= maxMatchSteps
}

// isTooLarge reports whether a query failed because it exceeded its memory limit or sample limit.
func isTooLarge(err error) bool {
	return errors.As(Cause(err), new(memoryLimitError)) || errors.As(err, new(promql.ErrTooManySamples))
}

// rejectTooLarge returns the client-facing error for a query that exceeds the per-query memory
// limit, and counts the rejection in a metric. l identifies whether the query came from the API or
// from a rule.
func (e *Engine) rejectTooLarge(l *lane, err error) error {
	if !l.forPieces { // The query of a rejected piece is evaluated again without pieces.
		e.metrics.tooLarge.Inc()
	}
	limit := e.maxSamples(l)
	err = Cause(err)
	if errors.As(err, new(promql.ErrTooManySamples)) {
		// The Prometheus engine stops at the limit, so the number of samples is unknown.
		detail := fmt.Sprintf("the query needs more than querier.max_samples, which is %d", limit)
		if limit < e.cfg.MaxSamples {
			detail = fmt.Sprintf("querier.memory_fraction allows only %d samples, although querier.max_samples is %d",
				limit, e.cfg.MaxSamples)
		}
		err = fmt.Errorf("%w: %s", err, detail)
	}
	if l.isReduced {
		err = fmt.Errorf("%w; max_memory_bytes lowers the limit for this tenant", err)
	}
	return errkind.New(errkind.Unprocessable, "%w; the operator can raise this limit", err)
}

// memoryUse tracks the series and memory of one query, and enforces its limits. It implements
// tiered.Accountant and array.Budget. A series that two selectors select counts twice.
type memoryUse struct {
	tenantID          string
	series, maxSeries int   // a limit of 0 means no limit
	bytes, maxBytes   int64 // a limit of 0 means no limit
	growth            growth
	encodesLabels     bool          // true if the response lists all held series
	total             *atomic.Int64 // publishes the usage to the memoryGuard; may be nil
	cost              *readcost.Cost
	pace              func() // lets other queries and writes use the core; may be nil
}

// CountSeries counts one more series as selected by the query. It returns an errkind.Unprocessable
// error if the query now exceeds max_fetched_series_per_query.
func (u *memoryUse) CountSeries(storage.ChunkSeries) error {
	if u.pace != nil {
		u.pace()
	}
	u.cost.Add(readcost.Series, 1)
	if u.series++; u.maxSeries > 0 && u.series > u.maxSeries {
		return errkind.New(errkind.Unprocessable,
			"tenant %s: the query selects at least %d series, which exceeds the limit of %d "+
				"(max_fetched_series_per_query); %s", u.tenantID, u.series, u.maxSeries, tenant.RaiseHint)
	}
	return nil
}

// HoldSeries counts a series against the query's series limit, and its size against the query's
// memory limit. It returns an error if either limit is exceeded.
func (u *memoryUse) HoldSeries(series storage.ChunkSeries) error {
	if err := u.CountSeries(series); err != nil || u.maxBytes == 0 && u.total == nil {
		return err
	}
	sources, held := samplemerge.Cost(series)
	bytes := int64(sources)*sourceBytes + int64(held)
	if u.encodesLabels {
		bytes += LabelBytes(series.Labels())
	}
	return u.HoldRow(series.Labels(), bytes)
}

// HoldRow adds one series to the query's memory usage, counting its labels plus the given number of
// bytes. It enforces the memory limit but not the limit on fetched series, so it can also be used
// for series that the query computes.
func (u *memoryUse) HoldRow(lset labels.Labels, bytes int64) error {
	u.growth.add(lset)
	if err := u.growth.checkMatching(); err != nil {
		return err
	}
	return u.Spend(seriesBytes + int64(lset.ByteSize()) + bytes)
}

// checkGrowth enforces the limits after a change of u.growth.
func (u *memoryUse) checkGrowth() error { return cmp.Or(u.growth.checkMatching(), u.Spend(0)) }

// HoldStrings counts the result of a query for label names or values against the query's memory
// limit. The "recent" argument holds the strings from ingesters, and "store" holds the strings from
// blocks. If they would exceed the limit, HoldStrings counts nothing and returns a
// memoryLimitError.
func (u *memoryUse) HoldStrings(recent, store []string) error {
	needs := u.bytes
	for _, list := range [][]string{recent, store} {
		needs += int64(len(list)) * stringBytes
		for _, s := range list {
			needs += int64(len(s)) + TextBytes(s)
		}
	}
	if u.maxBytes > 0 && needs > u.maxBytes {
		return memoryLimitError{needs: needs, limit: u.maxBytes}
	}
	u.bytes = needs
	return nil
}

// Checkpoint implements tiered.Accountant.
func (u *memoryUse) Checkpoint() (restore func()) {
	series, bytes := u.series, u.bytes
	return func() { u.series, u.bytes = series, bytes }
}

// LimitLabelHints returns hints that limit the number of label names or values to about what fits
// in the query's remaining memory. The hints argument may be nil.
//
// The limit is deliberately one too high, so that an oversized list fails the query's memory check
// instead of being truncated silently.
func (u *memoryUse) LimitLabelHints(hints *storage.LabelHints) *storage.LabelHints {
	if u.maxBytes == 0 {
		return hints
	}
	var narrowed storage.LabelHints
	if hints != nil {
		narrowed = *hints
	}
	// Allow one string more than fits, so that HoldStrings rejects an oversized list.
	if limit := int(max(u.maxBytes-u.bytes, 0)/stringBytes) + 1; narrowed.Limit <= 0 || narrowed.Limit > limit {
		narrowed.Limit = limit
	}
	return &narrowed
}

// used returns the usage so far.
func (u *memoryUse) used() resultcache.Usage {
	return resultcache.Usage{Series: u.series, Bytes: u.bytes + u.growth.bytes(), Matched: u.growth.matchSteps()}
}

// Spend adds n bytes to the memory usage of a query. It returns a memoryLimitError if the query now
// exceeds its memory limit.
func (u *memoryUse) Spend(n int64) error {
	u.bytes += n
	derived := u.growth.bytes()
	needs := u.bytes + derived
	if u.total != nil {
		u.total.Store(needs)
	}
	if u.maxBytes > 0 && needs > u.maxBytes {
		return memoryLimitError{needs, u.maxBytes, derived}
	}
	return nil
}

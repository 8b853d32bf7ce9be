package engine

import (
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/readcost"
	"github.com/duramendb/duramen/internal/samplemerge"
	"github.com/duramendb/duramen/querier/resultcache"
)

// What a query holds is estimated with these numbers of bytes.
const (
	// sampleBytes is what a sample costs that the engine holds: 16 bytes, and as much again while lists grow and the
	// answer is written.
	sampleBytes = 32
	// seriesBytes and sourceBytes are what a series costs, beside its labels, that the engine or a list holds, and what
	// each block does that has a part of it; their labels are shared.
	seriesBytes, sourceBytes = 200, 120
	// stringBytes is what a name or value of a list costs, beside three times its length: where it lies, in the list of a
	// tier, of both, and in the answer.
	stringBytes = 48
	// bucketBytes is what a bucket of a native histogram takes in an answer, for which the engine counts half a sample: some
	// 60 bytes of text, which is copied once.
	bucketBytes = 120
	// readSampleBytes is what a float costs that an unstreamed remote read holds: 16 bytes, as much again while lists grow,
	// and some 20 each in the message, in the body and in what is compressed.
	readSampleBytes = 100
	// readHistogramBytes and readBucketBytes are the same of a native histogram, beside its spans and buckets, and of one of
	// these.
	readHistogramBytes, readBucketBytes = 600, 40
)

// samplesIn returns how many samples a query of so many bytes may hold.
func samplesIn(bytes int64, most int) int {
	if bytes == 0 {
		return most
	}
	return int(max(1, min(int64(most), bytes/sampleBytes)))
}

// errMemory means that a query holds more than its permit allows.
type errMemory struct {
	needs, most int64
	made        int64 // of needs, for what functions make of series
}

func (e errMemory) Error() string {
	text := fmt.Sprintf("the query needs %d bytes of memory or more; a query may have %d here, by querier.memory_share",
		e.needs, e.most)
	if e.made > e.needs/2 {
		text += fmt.Sprintf("; %d of them are for labels that functions make, and for what topk and its like keep for each group",
			e.made)
	}
	return text
}

// mostSamples returns how many samples the largest query of a lane may hold.
func (e *Engine) mostSamples(l *lane) int { return samplesIn(l.memoryClasses.large, e.cfg.MaxSamples) }

// mayUse reports whether so much is within all limits of a tenant's queries.
func (e *Engine) mayUse(tenantID string, u resultcache.Usage) bool {
	series, bytes := e.limits.MaxFetchedSeriesPerQuery(tenantID), e.memoryClasses.large
	return (series <= 0 || u.Series <= series) && (bytes == 0 || u.Bytes <= bytes) && u.Samples <= e.mostSamples(&e.lane) && u.Matched <= maxVisits
}

// tooLarge reports that a query ended because it holds too much for its permit.
func tooLarge(err error) bool {
	return errors.As(Cause(err), new(errMemory)) || errors.As(err, new(promql.ErrTooManySamples))
}

// errTooLarge is the answer to a query that is too large for any permit of its lane.
func (e *Engine) errTooLarge(l *lane, err error) error {
	e.metrics.tooLarge.Inc()
	most := e.mostSamples(l)
	if errors.As(err, new(promql.ErrTooManySamples)) && most < e.cfg.MaxSamples {
		err = fmt.Errorf("%w: more than %d, which is what a query may have here, by querier.memory_share; "+
			"querier.max_samples is %d", err, most, e.cfg.MaxSamples)
	}
	return errkind.Wrap(errkind.Unprocessable, Cause(err))
}

// answerFits reports by errMemory that histograms need more than a query may hold when they are written down. 0 is no bound.
func answerFits(result parser.Value, most int64) error {
	buckets := 0
	count := func(h *histogram.FloatHistogram) {
		if h != nil {
			buckets += len(h.PositiveBuckets) + len(h.NegativeBuckets)
		}
	}
	switch v := result.(type) {
	case promql.Vector:
		for i := range v {
			count(v[i].H)
		}
	case promql.Matrix:
		for _, s := range v {
			for _, p := range s.Histograms {
				count(p.H)
			}
		}
	}
	if needs := int64(buckets) * bucketBytes; most > 0 && needs > most {
		return errMemory{needs: needs, most: most}
	}
	return nil
}

// memoryUse adds up what the selectors of one query select, and what that takes. A series that two of them select counts twice.
type memoryUse struct {
	tenantID           string
	series, mostSeries int   // 0 is no limit
	bytes, most        int64 // 0 is no bound
	growth             growth
	total              *atomic.Int64 // for the guard; nil tells nobody
	cost               *readcost.Cost
}

// CountSeries counts a series. The error is of kind Unprocessable.
func (u *memoryUse) CountSeries(storage.ChunkSeries) error {
	u.cost.Add(readcost.Series, 1)
	if u.series++; u.mostSeries > 0 && u.series > u.mostSeries {
		return errkind.New(errkind.Unprocessable, "tenant %s: the query selects %d series or more; the limit "+
			"max_fetched_series_per_query is %d", u.tenantID, u.series, u.mostSeries)
	}
	return nil
}

// HoldSeries counts a series and its memory. The error is that of CountSeries, or errMemory.
func (u *memoryUse) HoldSeries(series storage.ChunkSeries) error {
	if err := u.CountSeries(series); err != nil || u.most == 0 && u.total == nil {
		return err
	}
	sources, held := samplemerge.Cost(series)
	return u.holdRow(series.Labels(), int64(sources)*sourceBytes+int64(held))
}

// holdRow counts the memory of a series that was made of others, beside bytes for its values. The error is that of HoldSeries.
func (u *memoryUse) holdRow(lset labels.Labels, bytes int64) error {
	u.growth.add(lset)
	if err := u.growth.matching(); err != nil {
		return err
	}
	return u.spend(seriesBytes + int64(lset.ByteSize()) + bytes)
}

// HoldStrings counts label names or values. If they do not fit, it counts nothing and returns errMemory.
func (u *memoryUse) HoldStrings(recent, store []string) error {
	needs := u.bytes
	for _, list := range [][]string{recent, store} {
		needs += int64(len(list)) * stringBytes
		for _, s := range list {
			needs += 3 * int64(len(s))
		}
	}
	if u.most > 0 && needs > u.most {
		return errMemory{needs: needs, most: u.most}
	}
	u.bytes = needs
	return nil
}

// Checkpoint implements tiered.Accountant.
func (u *memoryUse) Checkpoint() (restore func()) {
	series, bytes := u.series, u.bytes
	return func() { u.series, u.bytes = series, bytes }
}

// LimitLabelHints narrows the hints of a list, which may be nil, to one more than fits: that one is too many in the end, and neither
// tier makes a list of all that there is.
func (u *memoryUse) LimitLabelHints(hints *storage.LabelHints) *storage.LabelHints {
	if u.most == 0 {
		return hints
	}
	var narrowed storage.LabelHints
	if hints != nil {
		narrowed = *hints
	}
	if most := int(max(u.most-u.bytes, 0)/stringBytes) + 1; narrowed.Limit <= 0 || narrowed.Limit > most {
		narrowed.Limit = most
	}
	return &narrowed
}

// used is what has been counted.
func (u *memoryUse) used() resultcache.Usage {
	return resultcache.Usage{Series: u.series, Bytes: u.bytes + u.growth.bytes(), Matched: u.growth.matched()}
}

// spend counts so many bytes. The error is errMemory.
func (u *memoryUse) spend(n int64) error {
	u.bytes += n
	made := u.growth.bytes()
	needs := u.bytes + made
	if u.total != nil {
		u.total.Store(needs)
	}
	if u.most > 0 && needs > u.most {
		return errMemory{needs, u.most, made}
	}
	return nil
}

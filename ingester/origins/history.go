// Package origins distinguishes a retry from another data point that becomes an equal sample. It also finds
// the series into which several streams are merged.
//
// A History holds the ingesterapi.Origin of the stored samples of one TSDB. A run is a time range in which all
// samples of a series have one origin. Most series need only one run. See
// docs/concepts/write-path.md#retries-and-collisions.
package origins

import (
	"math"
	"unsafe"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// A series keeps minRuns without a charge, because the series limit bounds that memory.
	minRuns = 2
	// maxRuns limits the runs of a series, because a late sample moves all later runs.
	maxRuns = 4096
	// maxChargedBytes limits the further runs of all series.
	maxChargedBytes = 32 << 20
	runBytes        = int64(unsafe.Sizeof(run{}))
)

// Head provides the series of a tenant.
type Head interface {
	NumSeries() int
	// MinTime returns the oldest in-order timestamp. It increases when a compaction removes series.
	MinTime() int64
	// Labels returns empty labels if the series does not exist.
	Labels(ref uint64) labels.Labels
}

// Finding is the result of comparing a sample with a History.
type Finding struct {
	// Lost is true if another point has taken the millisecond of the sample.
	Lost bool
	// Warning is a value of ingesterapi.Warning.Reason, or empty.
	Warning string
}

// History holds the origins of samples. If they do not fit, it forgets the oldest runs of the series that have the
// most runs. It is not safe for concurrent use.
type History struct {
	head      Head
	charge    memaccount.Charge
	available func() int64

	// unknownThrough is the initial value of series.unknownThrough.
	unknownThrough int64

	table   table
	journal journal
	minTime int64 // of the head, after the previous batch
	excess  int64 // capacity of all series beyond minRuns
	budget  int64 // limit of excess
}

// New returns a History, which must be closed. maxTime is the newest timestamp that the TSDB already has.
// dir is an existing directory for the files of the History. accounts may be nil.
func New(head Head, dir string, maxTime int64, accounts *memaccount.Accounts, tenantID string) *History {
	h := &History{
		head: head, unknownThrough: maxTime, charge: accounts.NewCharge(tenantID, memaccount.Audits),
		journal:   journal{dir: dir},
		available: func() int64 { return accounts.Available(tenantID, memaccount.Audits) },
	}
	h.updateBudget()
	h.journal.load()
	h.save()
	return h
}

// Close releases the charged memory.
func (h *History) Close() { h.charge.Release() }

// Err returns the error of the last access to the files. h is still usable, but forgets streams at a restart.
func (h *History) Err() error { return h.journal.err }

// IsEmpty reports whether h knows no series. Samples without an origin then need not be recorded.
func (h *History) IsEmpty() bool {
	return len(h.table.entries)+len(h.journal.current)+len(h.journal.previous) == 0
}

// WasConverted reports whether a series has had samples with an origin, even before a restart.
func (h *History) WasConverted(lset labels.Labels) bool {
	return h.journal.get(labels.StableHash(lset)).stream != 0
}

// Has reports whether h has the series.
func (h *History) Has(ref uint64) bool { return h.table.find(ref) != nil }

// Adopt adds a series that h does not have. newest is the timestamp of its newest in-order sample. None of its
// samples in the head is later than maxTime. Both are math.MinInt64 if there is no such sample.
func (h *History) Adopt(ref uint64, newest, maxTime int64) {
	maxTime = max(maxTime, h.head.MinTime()-1) // Blocks may have earlier samples of the series.
	s := series{
		ref: ref, newest: newest, unknownThrough: max(h.unknownThrough, maxTime),
		mergedAt: math.MinInt64, forgottenThrough: math.MinInt64, generation: h.journal.generation - 1,
	}
	if lset := h.head.Labels(ref); !lset.IsEmpty() {
		s.labelsHash = labels.StableHash(lset)
		s.source = h.journal.get(s.labelsHash)
	}
	if s.source.stream != 0 {
		s.forgottenThrough = s.unknownThrough
	}
	h.table.add(s)
}

// Record adds a sample that the TSDB has accepted. t is in milliseconds since the Unix epoch. o may be 0.
// repeated is true if the TSDB already had an equal sample. It may be false if that
// sample is the newest of its series. A series with earlier samples must be adopted before its first origin.
func (h *History) Record(ref uint64, t int64, o ingesterapi.Origin, repeated bool) Finding {
	s := h.table.find(ref)
	switch {
	case s == nil && o == 0:
		return Finding{}
	case s == nil:
		h.Adopt(ref, math.MinInt64, math.MinInt64)
		s = h.table.find(ref)
	}
	repeated = repeated || t == s.newest
	s.newest = max(s.newest, t)
	merged := !repeated && s.setsSource(t, o) && h.follow(s, t, o)

	before := s.excess()
	f := s.record(t, o, repeated, h.runLimit)
	if h.excess += s.excess() - before; h.excess > h.budget {
		h.shrink()
	}
	switch {
	case merged || !repeated && f.Warning == ingesterapi.WarningMergedStreams:
		s.mergedAt, f.Warning = t, ingesterapi.WarningMergedStreams
	case t == s.mergedAt && f.Warning == "": // The response to the first attempt may not have arrived.
		f.Warning = ingesterapi.WarningMergedStreams
	}
	return f
}

// follow is like source.follow, and keeps the source of s in the journal.
func (h *History) follow(s *series, t int64, o ingesterapi.Origin) bool {
	journaled := s.source.stream
	merged := s.source.follow(o, t)
	// A series that has moved to remote write is not renewed, so that it leaves the journal.
	if s.labelsHash != 0 && (s.source.stream != journaled || o != 0 && s.generation != h.journal.generation) {
		h.journal.put(s.labelsHash, s.source)
		s.generation = h.journal.generation
	}
	return merged
}

// EndBatch removes the series that have left the head, saves the new streams, and updates the charge.
func (h *History) EndBatch() {
	if len(h.table.entries) == 0 {
		return
	}
	minTime := h.head.MinTime()
	if minTime > h.minTime {
		h.sweep(minTime)
	}
	h.minTime = minTime
	if 2*len(h.table.entries) > 3*h.head.NumSeries() { // An out-of-order compaction has removed series.
		h.sweep(math.MaxInt64)
	}
	if h.updateBudget(); h.excess > h.budget {
		h.shrink()
	}
	h.save()
}

// save writes the journal, and updates the charge.
func (h *History) save() {
	h.journal.save(h.head.NumSeries(), h.budget*runBytes)
	h.charge.Force(h.excess*runBytes + h.journal.excessBytes(h.head.NumSeries()))
}

// sweep removes the series that have left the head. That check is slow, so it skips the series that have a sample
// at or after activeFrom.
func (h *History) sweep(activeFrom int64) {
	old := h.table.entries
	h.table = table{}
	for _, s := range old {
		if s.newest >= activeFrom || !h.head.Labels(s.ref).IsEmpty() {
			h.table.add(s)
		} else {
			h.excess -= s.excess()
			h.unknownThrough = max(h.unknownThrough, s.unknownThrough, s.newest)
		}
	}
}

// updateBudget allows a quarter of the free memory, because the tenant's other state needs room too.
func (h *History) updateBudget() {
	h.budget = min(h.available()/4+h.charge.Bytes()/4, maxChargedBytes) / runBytes
}

// runLimit returns the capacity to which a series may grow. While half of the budget is free, a busy series may
// exceed its share.
func (h *History) runLimit() int {
	if h.excess+maxRuns < h.budget/2 {
		return maxRuns
	}
	return h.share()
}

// share returns the capacity of a series if all series divide a quarter of the budget equally.
func (h *History) share() int {
	return int(min(minRuns+h.budget/4/int64(len(h.table.entries)), maxRuns))
}

// shrink reduces all series to their share. That frees most of the budget, so it is rare.
func (h *History) shrink() {
	h.excess = 0
	share := h.share()
	for i := range h.table.entries {
		s := &h.table.entries[i]
		if cap(s.runs) > share {
			s.resize(share)
		}
		h.excess += s.excess()
	}
}

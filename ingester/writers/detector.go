// Package writers detects series that several clients write at the same time. Their samples interleave,
// so PromQL sees false counter resets although no sample is rejected.
//
// A Detector compares each sample with the previous sample of its series (table.go). If the value of a
// counter or a start timestamp decreases, it watches the series' next samples for a pattern that a single
// writer does not produce (watch.go). See docs/concepts/write-path.md#several-writers.
package writers

import (
	"maps"
	"math"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/histogram"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// minRetention is how long a series stays reported or watched after its last decrease, unless its
	// writers are slow.
	minRetention = 5 * time.Minute
	// maxInterval is the longest wait for the next decrease. An idle series leaves the head at about this age.
	maxInterval = 2 * time.Hour
	// restTime is the longest time for which a series is not watched again after a watch has ended.
	restTime = 10 * time.Minute
	// maxMisses withdraws a finding. A single watch can fail because one of the writers has restarted.
	maxMisses = 3

	// A tenant can have minWatches even if its memory account is full. Further series must wait until
	// a watch ends.
	minWatches = 16
	maxWatches = 4096
	watchBytes = 768
	// findingBytes is the memory of an entry in Detector.found, with room to grow.
	findingBytes = 64
)

// Head provides the series of a tenant.
type Head interface {
	NumSeries() int
	// MetricName returns "" if the series does not exist.
	MetricName(ref uint64) string
}

// finding is the state of a reported series.
type finding struct {
	decreasedAt int64 // Unix time of the last decrease
	retention   int32 // seconds for which the finding lasts after a decrease
	misses      int32 // watches in a row that have not confirmed the finding
}

// Detector finds the series with several writers in one TSDB. It is not safe for concurrent use.
type Detector struct {
	head      Head
	charge    memaccount.Charge
	available func() int64

	table   table
	watches map[uint64]*watch
	found   map[uint64]finding
	expiry  int64 // see Expiry

	now, sweptAt, wokenAt time.Time
	watchLimit            int // for the current batch, or 0 if it is not known yet
}

// New returns a Detector, which must be closed. accounts may be nil.
func New(head Head, accounts *memaccount.Accounts, tenantID string) *Detector {
	return &Detector{
		head: head, watches: map[uint64]*watch{}, found: map[uint64]finding{},
		charge:    accounts.NewCharge(tenantID, memaccount.Audits),
		available: func() int64 { return accounts.Available(tenantID, memaccount.Audits) },
	}
}

// Close releases the charged memory.
func (d *Detector) Close() { d.charge.Release() }

// Found returns the number of series with several writers, and one of these series.
func (d *Detector) Found() (series int, example uint64) {
	for ref := range d.found {
		return len(d.found), ref
	}
	return 0, 0
}

// Expiry returns the time at which the result of Found is outdated if no further samples arrive.
func (d *Detector) Expiry() time.Time { return time.Unix(d.expiry, 0) }

// Observe examines the samples of a batch. refs holds the reference of each series, or 0 to skip it.
// Observe is on the hot path. See BenchmarkObserve.
func (d *Detector) Observe(b *ingesterapi.Batch, refs []uint64, now time.Time) {
	d.now, d.watchLimit = now, 0
	if now.Sub(d.sweptAt).Abs() >= time.Minute {
		d.sweep()
	}

	floats, histograms := 0, 0
	for i, ref := range refs {
		series := &b.Series[i]
		if d.table.free == 0 {
			d.table.reset(d.head.NumSeries())
		}
		if i%prefetchBlock == 0 {
			d.table.prefetch(refs[i:min(i+prefetchBlock, len(refs))])
		}
		if ref != 0 {
			s := d.table.find(ref)
			for _, f := range b.Floats[floats:series.FloatsEnd] {
				if s.isOrdinary(f) {
					s.value = f.V
				} else {
					d.examine(ref, s, f)
				}
			}
			for j := histograms; j < series.HistogramsEnd; j++ {
				s.id |= isCounter
				d.examine(ref, s, countOf(&b.Histograms[j]))
			}
		}
		floats, histograms = series.FloatsEnd, series.HistogramsEnd
	}

	if bytes := int64(len(d.watches)*watchBytes + len(d.found)*findingBytes); bytes != d.charge.Bytes() {
		d.charge.Force(bytes)
	}
}

// examine handles a sample that may be evidence of a second writer.
func (d *Detector) examine(ref uint64, s *slot, f ingesterapi.Float) {
	if math.IsNaN(f.V) { // Stale markers have no start timestamp.
		return
	}
	var decreased bool
	if start := uint32(f.ST); start != 0 && s.start != 0 && start != s.start {
		decreased = int32(start-s.start) < 0
	} else {
		decreased = f.V < s.value && d.classify(ref, s)
	}
	s.start, s.value = uint32(f.ST), f.V
	if !decreased && s.id&isWatched == 0 {
		return
	}

	previous, reported := d.found[ref]
	if reported && decreased {
		previous.decreasedAt = d.now.Unix()
		d.report(ref, previous)
	}
	w := d.watches[ref]
	if w == nil {
		if s.id &^= isWatched; !decreased || s.id&isResting != 0 || !d.mayWatch(reported) {
			return
		}
		w = newWatch(f, d.now)
		d.watches[ref] = w
	}
	s.id |= isWatched
	if decreased {
		w.noteDecrease(d.now)
	}

	result := w.add(f, s.id&isCounter != 0)
	if result == undecided {
		return
	}
	delete(d.watches, ref)
	s.id |= isResting // Series that decrease all the time must leave room for other series.
	switch previous.misses++; {
	case result == severalWriters && (reported || d.mayReport()):
		retention := max(minRetention, 2*min(w.interval, maxInterval))
		d.report(ref, finding{decreasedAt: w.decreasedAt.Unix(), retention: int32(retention.Seconds())})
	case reported && previous.misses < maxMisses:
		d.found[ref] = previous
	default:
		delete(d.found, ref)
	}
}

func (d *Detector) report(ref uint64, f finding) {
	d.found[ref] = f
	d.expiry = max(d.expiry, f.decreasedAt+int64(f.retention))
}

// classify reports whether the series is a counter. Metadata is optional and arrives separately, so the
// name decides. Many gauges end in _count, and names with a colon belong to recording rules.
func (d *Detector) classify(ref uint64, s *slot) bool {
	if s.id&(isCounter|isGauge) == 0 {
		name := d.head.MetricName(ref)
		hasSuffix := strings.HasSuffix(name, "_total") || strings.HasSuffix(name, "_bucket")
		if hasSuffix && !strings.Contains(name, ":") {
			s.id |= isCounter
		} else {
			s.id |= isGauge
		}
	}
	return s.id&isCounter != 0
}

// mayWatch reports whether there is room for another watch. A reported series is watched again to
// correct a wrong result, but may use only half of the room.
func (d *Detector) mayWatch(reported bool) bool {
	if reported {
		return len(d.watches) < d.room()/2
	}
	return len(d.watches) < d.room()
}

// room returns the number of watches that the tenant may have.
func (d *Detector) room() int {
	if d.watchLimit == 0 {
		affordable := int64(len(d.watches)) + d.available()/watchBytes/4 // The tenant's other state needs room too.
		d.watchLimit = int(min(max(affordable, minWatches), maxWatches))
	}
	return d.watchLimit
}

// mayReport reports whether there is room for another finding. A full account must not suppress the alert.
func (d *Detector) mayReport() bool {
	return len(d.found) < minWatches || int64(len(d.found))*findingBytes < d.available()
}

// sweep removes the series that no longer decrease, and ends the rest of all series when that is due.
func (d *Detector) sweep() {
	d.sweptAt = d.now
	d.expireWatches()
	maps.DeleteFunc(d.found, func(_ uint64, f finding) bool {
		return d.now.Sub(time.Unix(f.decreasedAt, 0)).Abs().Seconds() >= float64(f.retention)
	})
	if len(d.watches)+len(d.found) == 0 { // Maps do not shrink.
		d.watches, d.found = map[uint64]*watch{}, map[uint64]finding{}
	}
	if d.now.Sub(d.wokenAt).Abs() >= restTime {
		d.wokenAt = d.now
		d.table.wake(d.head.NumSeries())
	}
}

// expireWatches ends the watches of series that no longer decrease. A series with few samples can have slow
// writers, but can also have ended. Such series therefore keep at most a quarter of the room.
func (d *Detector) expireWatches() {
	spare := d.room() / 4
	for _, w := range d.watches {
		if w.slow {
			spare--
		}
	}
	for ref, w := range d.watches {
		isFast := w.sinceDecrease > maxRegularWriters // Each writer has had its turn.
		hasRoom := w.slow || spare > 0
		switch idle := d.now.Sub(w.decreasedAt).Abs(); {
		case idle < minRetention:
		case idle >= maxInterval || isFast || !hasRoom:
			delete(d.watches, ref)
		case !w.slow:
			w.slow = true
			spare--
		}
	}
}

// countOf returns the count of a histogram as a sample. The value is NaN for a gauge or a stale marker.
func countOf(h *ingesterapi.Histogram) ingesterapi.Float {
	f := ingesterapi.Float{ST: h.ST, T: h.T, V: math.NaN()}
	switch {
	case h.H != nil && h.H.CounterResetHint != histogram.GaugeType && !math.IsNaN(h.H.Sum):
		f.V = float64(h.H.Count)
	case h.FH != nil && h.FH.CounterResetHint != histogram.GaugeType && !math.IsNaN(h.FH.Sum):
		f.V = h.FH.Count
	}
	return f
}

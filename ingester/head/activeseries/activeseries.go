// Package activeseries tracks which series of one TSDB head are active. The series limits and the usage
// reports both count these series.
//
// A series is active from its first sample until a stale marker, or until Window has passed without a sample.
// That time can pass on the clock, or in the timestamps of a backlog that arrives faster than real time.
package activeseries

import (
	"context"
	"errors"
	"iter"
	"maps"
	"math"
	"math/bits"
	"strings"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/ring/locallimits"
)

// Window is how long a series stays active after its last sample.
const Window = 20 * time.Minute

const (
	// pageSize is the number of consecutive series references in a page, and the width of its bit sets.
	pageSize = 64
	// tickLength is the resolution of all times.
	tickLength  = 10 * time.Second
	windowTicks = tick(Window / tickLength)
)

// tick is a time in units of tickLength since the Unix epoch. It covers 300 years in each direction.
type tick int32

func tickOf(ms int64) tick {
	return tick(min(max(ms/tickLength.Milliseconds(), math.MinInt32/2), math.MaxInt32/2))
}

// Totals counts the series of a head or of one metric.
type Totals struct {
	InHead, Active int
	// Owned is the part of Active that the ring places on this ingester. It is exact only after Tracker.Place.
	Owned int
}

type metric struct {
	Totals

	name string
}

// entry describes one series.
type entry struct {
	metric *metric
	// last is the newest timestamp of the series, and arrived is the time of its last write.
	last, arrived tick
}

// page describes the series whose references have the same quotient by pageSize.
type page struct {
	number uint64
	// These sets are subsets of inHead. stale holds the series that end in a stale marker. The entries of replayed
	// series have no times yet. A series is in placed once its ownership is known.
	inHead, active, stale, replayed, placed, owned uint64
	entries                                        [pageSize]entry
}

// Tracker holds the state of each series of a head. It is not safe for concurrent use.
type Tracker struct {
	Totals

	head    headReader
	now     tick
	metrics map[string]*metric
	pages   map[uint64]*page
	// cache is a direct-mapped cache of pages, which saves a map lookup per sample. Its length is a power of two.
	cache []*page

	// expiredAt and expiredFor are the clock and the timestamp of the last call of Expire that did work.
	expiredAt, expiredFor tick
	owner                 locallimits.Owner
	unplaced              map[uint64]*page // has each page with a series that is not placed
}

// New returns a Tracker for the series that a head has replayed. The head must not change during the call.
func New(ctx context.Context, head *tsdb.Head) (_ *Tracker, err error) {
	t := &Tracker{
		metrics: map[string]*metric{}, pages: map[uint64]*page{}, cache: make([]*page, 1), unplaced: map[uint64]*page{},
	}
	if t.head, err = newHeadReader(head); err != nil {
		return nil, err
	}
	names, err := t.head.index.LabelValues(ctx, model.MetricNameLabel, nil)
	for _, name := range names {
		err = errors.Join(err, t.addReplayed(ctx, name, model.MetricNameLabel, name))
	}
	if uint64(t.Active) < head.NumSeries() {
		label, value := index.AllPostingsKey()
		err = errors.Join(err, t.addReplayed(ctx, "", label, value))
	}
	return t, err
}

func (t *Tracker) addReplayed(ctx context.Context, name, label, value string) error {
	postings, err := t.head.index.Postings(ctx, label, value)
	if err != nil {
		return err
	}
	var m *metric
	for postings.Next() {
		if p, _ := t.find(postings.At()); p != nil {
			continue
		}
		if m == nil {
			m = t.metricNamed(name)
		}
		p, i := t.add(postings.At(), m)
		p.replayed |= 1 << i
		t.setActive(p, i, true)
	}
	return postings.Err()
}

// SetTime sets the clock for the following calls.
func (t *Tracker) SetTime(now time.Time) { t.now = tickOf(now.UnixMilli()) }

// Observe records that a series has received a sample. It is on the hot path.
func (t *Tracker) Observe(ref storage.SeriesRef, timestamp int64, stale bool) {
	p, i := t.find(ref)
	at := tickOf(timestamp)
	if p == nil {
		lset, ok := t.head.labels(ref)
		if !ok {
			return
		}
		p, i = t.add(ref, t.metricNamed(lset.Get(model.MetricNameLabel)))
		p.entries[i].last = at
	}

	e, bit := &p.entries[i], uint64(1)<<i
	if p.replayed&bit != 0 {
		p.replayed &^= bit
		e.last = at
	}
	e.arrived = t.now
	if at >= e.last {
		e.last = at
		if p.stale &^= bit; stale {
			p.stale |= bit
		}
	}
	if active := p.stale&bit == 0; active != (p.active&bit != 0) {
		t.setActive(p, i, active)
	}
}

// Effect is the effect of a sample on the number of active series.
type Effect int

const (
	// Unchanged means that the sample adds no active series.
	Unchanged Effect = iota
	// Continues means that the series is inactive, although its samples have no gap. Its sender is behind.
	Continues
	// Restarts means that the series has ended before the sample.
	Restarts
)

// EffectOf returns the effect of a sample that is not a stale marker on a series of the head, and its metric.
func (t *Tracker) EffectOf(ref storage.SeriesRef, timestamp int64) (_ Effect, metricName string) {
	p, i := t.find(ref)
	if p == nil || p.active>>i&1 != 0 {
		return Unchanged, ""
	}
	e, at, stale := &p.entries[i], tickOf(timestamp), p.stale>>i&1 != 0
	switch {
	case stale && at < e.last:
		return Unchanged, ""
	case !stale && at-e.last < windowTicks:
		return Continues, e.metric.name
	default:
		return Restarts, e.metric.name
	}
}

// Remove forgets a series that has left the head.
func (t *Tracker) Remove(ref storage.SeriesRef) {
	p, i := t.find(ref)
	if p == nil {
		return
	}
	if p.active>>i&1 != 0 {
		t.setActive(p, i, false)
	}
	m := p.entries[i].metric
	t.InHead--
	if m.InHead--; m.InHead == 0 {
		delete(t.metrics, m.name)
	}
	p.entries[i] = entry{}
	for _, set := range [...]*uint64{&p.inHead, &p.stale, &p.replayed, &p.placed, &p.owned} {
		*set &^= 1 << i
	}
	if p.inHead == 0 {
		delete(t.pages, p.number)
		delete(t.unplaced, p.number)
		t.cache[p.number&uint64(len(t.cache)-1)] = nil
	}
}

// Expire deactivates the series that have had no sample for Window, either on the clock or before the given
// timestamp. It visits all series, unless neither time has advanced since the last call.
func (t *Tracker) Expire(timestamp int64) {
	at := min(tickOf(timestamp), t.now)
	if t.now == t.expiredAt && at <= t.expiredFor {
		return
	}
	t.expiredAt, t.expiredFor = t.now, at
	for _, p := range t.pages {
		t.expire(p, at)
	}
}

func (t *Tracker) expire(p *page, at tick) {
	t.resolve(p)
	for i := range members(p.active) {
		// Use the absolute difference, because the clock may have been set back.
		if e := &p.entries[i]; max(t.now-e.arrived, e.arrived-t.now, at-e.last) >= windowTicks {
			t.setActive(p, i, false)
		}
	}
}

// resolve reads the times of the replayed series of a page. That is slow, so it is done only on demand. A series
// that has received a new sample by then needs no read. The last timestamp replaces the arrival time.
func (t *Tracker) resolve(p *page) {
	for i := range members(p.replayed) {
		last, stale := t.head.lastSample(storage.SeriesRef(p.number*pageSize + i))
		e := &p.entries[i]
		e.last = tickOf(last)
		e.arrived = min(e.last, t.now)
		if stale {
			p.stale |= 1 << i
			t.setActive(p, i, false)
		}
	}
	p.replayed = 0
}

// OfMetric returns the totals of one metric.
func (t *Tracker) OfMetric(name string) Totals {
	if m := t.metrics[name]; m != nil {
		return m.Totals
	}
	return Totals{}
}

// Metrics iterates over the names of the metrics in the head.
func (t *Tracker) Metrics() iter.Seq[string] { return maps.Keys(t.metrics) }

// Place makes Totals.Owned exact for an owner. It hashes the labels of a series only once per placement.
func (t *Tracker) Place(owner locallimits.Owner) {
	t.setOwner(owner)
	for _, p := range t.unplaced {
		t.place(p)
	}
}

func (t *Tracker) setOwner(owner locallimits.Owner) {
	if owner.Same(t.owner) {
		return
	}
	t.owner, t.Owned, t.unplaced = owner, 0, maps.Clone(t.pages)
	for _, m := range t.metrics {
		m.Owned = 0
	}
	for _, p := range t.pages {
		p.placed, p.owned = 0, 0
	}
}

func (t *Tracker) place(p *page) {
	for i := range members(p.inHead &^ p.placed) {
		if t.owner.Owns != nil {
			lset, ok := t.head.labels(storage.SeriesRef(p.number*pageSize + i))
			if !ok || !t.owner.Owns(labels.StableHash(lset)) {
				continue
			}
		}
		p.owned |= 1 << i
		active := int(p.active >> i & 1)
		t.Owned += active
		p.entries[i].metric.Owned += active
	}
	p.placed = p.inHead
	if delete(t.unplaced, p.number); len(t.unplaced) == 0 {
		t.unplaced = map[uint64]*page{} // Iterating over a map that was once large is slow.
	}
}

// setActive changes the state of a series, which must have the opposite state.
func (t *Tracker) setActive(p *page, i uint64, active bool) {
	delta := -1
	if active {
		delta = 1
	}
	p.active ^= 1 << i
	for _, totals := range [...]*Totals{&t.Totals, &p.entries[i].metric.Totals} {
		totals.Active += delta
		totals.Owned += delta * int(p.owned>>i&1)
	}
}

// find returns the page and position of a series. The page is nil if the series is unknown.
func (t *Tracker) find(ref storage.SeriesRef) (_ *page, i uint64) {
	number, i := uint64(ref)/pageSize, uint64(ref)%pageSize
	slot := &t.cache[number&uint64(len(t.cache)-1)]
	if *slot == nil || (*slot).number != number {
		*slot = t.pages[number]
	}
	if p := *slot; p != nil && p.inHead>>i&1 != 0 {
		return p, i
	}
	return nil, i
}

func (t *Tracker) add(ref storage.SeriesRef, m *metric) (_ *page, i uint64) {
	number, i := uint64(ref)/pageSize, uint64(ref)%pageSize
	p := t.pages[number]
	if p == nil {
		p = &page{number: number}
		if t.pages[number] = p; len(t.cache) < len(t.pages) {
			t.cache = make([]*page, 1<<bits.Len(uint(len(t.pages))))
		}
	}
	if p.placed == p.inHead {
		t.unplaced[number] = p
	}
	p.inHead |= 1 << i
	p.entries[i].metric = m
	t.InHead++
	m.InHead++
	return p, i
}

func (t *Tracker) metricNamed(name string) *metric {
	m := t.metrics[name]
	if m == nil {
		m = &metric{name: strings.Clone(name)} // The name is a part of the labels of a series.
		t.metrics[m.name] = m
	}
	return m
}

// members returns the positions of the set bits.
func members(set uint64) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		for set != 0 && yield(uint64(bits.TrailingZeros64(set))) {
			set &= set - 1
		}
	}
}

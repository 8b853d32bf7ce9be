package metricusage

import (
	"cmp"
	"maps"
	"slices"
	"time"
)

// These limits apply to the history of one tenant, both in memory and in the bucket.
const (
	maxNames = 50_000
	// maxSelectors applies separately to patterns and to selectors without a name. It is lower than
	// maxNames, because each report matches each pattern against all metrics.
	maxSelectors = 1000
	// maxHistoryBytes leaves room for maxNames entries of typical length.
	maxHistoryBytes = 12 << 20
	// entryOverhead estimates the memory of an entry in bytes, excluding its strings.
	entryOverhead = 100
)

// day is a day in UTC, counted from the Unix epoch. The value 0 means never.
type day int32

const secondsPerDay = 24 * 60 * 60

func dayOf(t time.Time) day { return day(t.Unix() / secondsPerDay) }

func (d day) String() string { return time.Unix(int64(d)*secondsPerDay, 0).UTC().Format(time.DateOnly) }

// targetKind is the way in which a selector identifies metrics. The values are stored in the bucket.
type targetKind uint8

const (
	byName    targetKind = iota // The text is a metric name.
	byPattern                   // The text is a regular expression over metric names.
	unnamed                     // The text is a selector that may read any metric.
	targetKinds
)

// target identifies the metrics that a selector reads.
type target struct {
	kind targetKind
	text string
}

// use describes the first query of a target on the last day on which it was queried.
type use struct {
	day    day
	source Source
}

func entryBytes(t target, u use) int { return entryOverhead + len(t.text) + len(u.source.Name) }

// history holds the last use of each target of one tenant. Merging takes the latest day of each
// field, so histories can be merged in any order and any number of times.
type history struct {
	// since is the start of the observation in milliseconds since the Unix epoch, or 0 if it has not
	// started.
	since int64
	// overflow is the last day of which a use is missing because of a limit. corrupt is the last day
	// on which a corrupt object was found, so any use up to that day may be missing.
	overflow, corrupt day

	uses   map[target]use
	counts [targetKinds]int
	bytes  int
}

func newHistory() *history { return &history{uses: map[target]use{}} }

func (h *history) clone() *history {
	c := *h
	c.uses = maps.Clone(h.uses)
	return &c
}

// put records u unless the target has a use on the same or a later day. It reports whether it did.
func (h *history) put(t target, u use) bool {
	if h.uses[t].day >= u.day {
		return false
	}
	h.remove(t)
	h.uses[t] = u
	h.counts[t.kind]++
	h.bytes += entryBytes(t, u)
	return true
}

func (h *history) remove(t target) {
	if u, ok := h.uses[t]; ok {
		delete(h.uses, t)
		h.counts[t.kind]--
		h.bytes -= entryBytes(t, u)
	}
}

// hasRoom reports whether the limits allow another entry.
func (h *history) hasRoom(t target, u use) bool {
	limit := maxSelectors
	if t.kind == byName {
		limit = maxNames
	}
	return h.counts[t.kind] < limit && h.bytes+entryBytes(t, u) <= maxHistoryBytes
}

// merge adds other to h, without regard to the limits. It reports whether h has changed.
func (h *history) merge(other *history) (changed bool) {
	if other.since != 0 && (h.since == 0 || other.since < h.since) {
		h.since, changed = other.since, true
	}
	changed = changed || other.overflow > h.overflow || other.corrupt > h.corrupt
	h.overflow = max(h.overflow, other.overflow)
	h.corrupt = max(h.corrupt, other.corrupt)
	for t, u := range other.uses {
		changed = h.put(t, u) || changed
	}
	return changed
}

// trimmed returns the most recent entries that fit the limits. Entries never expire by age, so a wrong
// clock cannot erase a history.
func (h *history) trimmed() *history {
	kept := &history{since: h.since, overflow: h.overflow, corrupt: h.corrupt, uses: map[target]use{}}
	for _, t := range h.newestFirst() {
		if u := h.uses[t]; kept.hasRoom(t, u) {
			kept.put(t, u)
		} else {
			kept.overflow = max(kept.overflow, u.day)
		}
	}
	return kept
}

// newestFirst returns all targets, most recently used first.
func (h *history) newestFirst() []target {
	return slices.SortedFunc(maps.Keys(h.uses), func(a, b target) int {
		return cmp.Or(cmp.Compare(h.uses[b].day, h.uses[a].day), cmp.Compare(a.text, b.text))
	})
}

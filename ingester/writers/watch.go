package writers

import (
	"slices"
	"time"

	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// minReturns is how often the oldest writer must return after samples with other start timestamps.
	minReturns = 2
	// The values of a watch are examined when it has shortWindow and longWindow samples.
	shortWindow = 6
	longWindow  = 32
	// minDecreases is the number of decreases that a long window must have.
	minDecreases = 4
	// maxIrregularWriters and maxRegularWriters are the numbers of counters that a long window distinguishes
	// from noise, if their samples arrive in any order and in a fixed order.
	maxIrregularWriters = 4
	maxRegularWriters   = 10
	// minMatches is the number of long windows in a row that close and irregular counters need. A wandering
	// gauge often resembles them for one window.
	minMatches = 8
	// A window does not fill if its start timestamps keep changing. Its watch ends when it exceeds both limits.
	maxSamples   = 2 * longWindow
	maxWatchTime = 40 * time.Minute
)

type verdict uint8

const (
	undecided verdict = iota
	oneWriter
	severalWriters
)

// watch collects the evidence about one series.
type watch struct {
	began, decreasedAt time.Time
	interval           time.Duration // longest time between two decreases
	sinceDecrease      int           // samples since decreasedAt
	sinceWindow        int           // samples since the last long window
	slow               bool          // see Detector.expireWatches

	// oldest is the newest sample with the lowest start timestamp.
	oldest    ingesterapi.Float
	lastStart int64
	returns   int

	// times and values hold the n samples since the last change of the start timestamp. They are sorted
	// and distinct, so that retries and backlogs have no effect.
	times  [longWindow]int64
	values [longWindow]float64
	n      int

	matches  int      // long windows in a row that consist of interleaved counters
	envelope envelope // of the earlier long windows
}

func newWatch(f ingesterapi.Float, now time.Time) *watch {
	return &watch{began: now, decreasedAt: now, oldest: f, lastStart: f.ST}
}

func (w *watch) noteDecrease(now time.Time) {
	w.interval = max(w.interval, now.Sub(w.decreasedAt))
	w.decreasedAt, w.sinceDecrease = now, 0
}

// add records a sample. It must not be called after it has returned a decision.
func (w *watch) add(f ingesterapi.Float, counter bool) verdict {
	w.sinceDecrease++
	if w.sinceWindow++; w.sinceWindow > maxSamples && w.decreasedAt.Sub(w.began) >= maxWatchTime {
		return oneWriter
	}

	// A missing start timestamp identifies no writer. Distributors of version 0.1 remove it from OTLP samples.
	if f.ST != 0 {
		if f.ST != w.lastStart && w.lastStart != 0 {
			w.n = 0
		}
		if w.addStart(f); w.returns >= minReturns {
			return severalWriters
		}
	}

	at, known := slices.BinarySearch(w.times[:w.n], f.T)
	if known {
		return undecided
	}
	copy(w.times[at+1:], w.times[at:w.n])
	copy(w.values[at+1:], w.values[at:w.n])
	w.times[at], w.values[at] = f.T, f.V
	w.n++

	switch values := w.values[:w.n]; {
	case counter && w.n == shortWindow && areTwoDistantCounters(values):
		return severalWriters
	case w.n < longWindow:
		return undecided
	case !counter || countDecreases(values) < minDecreases:
		return oneWriter
	}
	return w.endWindow()
}

// endWindow examines a long window with frequent decreases, and starts the next window.
func (w *watch) endWindow() verdict {
	values := w.values[:]
	w.n, w.sinceWindow = 0, 0
	if !areInterleavedCounters(values) {
		w.matches = 0
		return w.envelope.add(w.times[:], values)
	}
	if w.matches++; w.matches >= minMatches || areFarApart(values) || decreaseRegularly(values) {
		return severalWriters
	}
	return undecided
}

// addStart counts the new samples that the oldest writer has taken after another writer had started.
// The late samples of a process that was replaced precede the start of its successor.
func (w *watch) addStart(f ingesterapi.Float) {
	switch {
	case f.ST < w.oldest.ST || w.oldest.ST == 0:
		w.oldest, w.returns = f, 0
	case f.ST == w.oldest.ST && f.T > w.oldest.T:
		if f.ST != w.lastStart && f.T > w.lastStart {
			w.returns++
		}
		w.oldest = f
	}
	w.lastStart = f.ST
}

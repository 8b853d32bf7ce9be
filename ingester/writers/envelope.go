package writers

import (
	"slices"
	"time"
)

const (
	// A round is meant to contain a sample of each writer. It ends when it has reached both minimums.
	minRoundSamples = 2 * longWindow
	minRoundTime    = 2 * time.Minute
	// minScrapeInterval is the shortest interval that is common for a single writer.
	minScrapeInterval = 2 * time.Second
	// minRises is how often the bounds must rise in total. Random values are very unlikely to reach it.
	minRises = 10
)

// envelope detects counters that are too many to be separated. Their samples look like noise, but their
// lowest and their highest value never fall.
type envelope struct {
	started                   bool // true after the first round
	rises                     int
	previousLow, previousHigh float64

	// These fields describe the current round.
	samples   int
	began     int64
	low, high float64
}

// add records a window of samples that is sorted by time.
func (e *envelope) add(times []int64, values []float64) verdict {
	if fitOneSchedule(times) { // The values alone cannot exclude a noisy gauge with a trend.
		return oneWriter
	}

	if e.samples == 0 {
		e.began, e.low, e.high = times[0], values[0], values[0]
	}
	e.samples += len(times)
	e.low, e.high = min(e.low, slices.Min(values)), max(e.high, slices.Max(values))
	if e.samples < minRoundSamples || times[len(times)-1]-e.began < minRoundTime.Milliseconds() {
		return undecided
	}

	return e.endRound()
}

func (e *envelope) endRound() verdict {
	switch {
	case !e.started:
		e.started = true
	case e.low < e.previousLow || e.high < e.previousHigh:
		return oneWriter
	case e.low > e.previousLow && e.high > e.previousHigh:
		e.rises += 2
	case e.low > e.previousLow || e.high > e.previousHigh: // The lowest or the highest writer is idle.
		e.rises++
	default:
		return oneWriter
	}
	if e.previousLow, e.previousHigh, e.samples = e.low, e.high, 0; e.rises < minRises {
		return undecided
	}
	return severalWriters
}

// fitOneSchedule reports whether sorted timestamps are about evenly spaced. Among many independent writers,
// some take their samples at almost the same time.
func fitOneSchedule(times []int64) bool {
	average := (times[len(times)-1] - times[0]) / int64(len(times)-1)
	for i := 1; i < len(times); i++ {
		if times[i]-times[i-1] < max(average/2, minScrapeInterval.Milliseconds()) {
			return false
		}
	}
	return true
}

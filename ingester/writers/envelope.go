package writers

import (
	"slices"
	"time"
)

const (
	// A round is meant to contain a sample of each writer. It ends when it has reached both minimums.
	minRoundSamples = 2 * longWindow
	minRoundTime    = 2 * time.Minute
	// minRounds makes it unlikely that both bounds of random values grow in every round.
	minRounds = 6
)

// envelope detects counters that are too many to be separated. Their samples look like noise, but their
// lowest and their highest value keep growing.
type envelope struct {
	rounds                    int // finished rounds
	previousLow, previousHigh float64

	// These fields describe the current round.
	samples   int
	began     int64
	low, high float64
}

// add records a window of samples that is sorted by time. It overwrites values.
func (e *envelope) add(times []int64, values []float64) verdict {
	slices.Sort(values)
	if values = slices.Compact(values); len(values) <= maxIrregularWriters {
		return oneWriter // Many counters have many values.
	}

	if e.samples == 0 {
		e.began, e.low, e.high = times[0], values[0], values[0]
	}
	e.samples += len(times)
	e.low, e.high = min(e.low, slices.Min(values)), max(e.high, slices.Max(values))
	if e.samples < minRoundSamples || times[len(times)-1]-e.began < minRoundTime.Milliseconds() {
		return undecided
	}

	if e.rounds > 0 && (e.low <= e.previousLow || e.high <= e.previousHigh) {
		return oneWriter
	}
	*e = envelope{rounds: e.rounds + 1, previousLow: e.low, previousHigh: e.high}
	if e.rounds < minRounds {
		return undecided
	}
	return severalWriters
}

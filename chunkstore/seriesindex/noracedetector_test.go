//go:build !race

package seriesindex

// raceDetector is true if the race detector is enabled. Slow tests and tests that measure the heap
// check it.
const raceDetector = false

//go:build race

package tsdbtest

// RaceDetector tells tests that measure.
const RaceDetector = true

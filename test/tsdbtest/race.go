//go:build race

package tsdbtest

// RaceDetector is true if the race detector is enabled. Tests that measure memory skip themselves
// then.
const RaceDetector = true

package querytest

import "regexp"

var sampleCount = regexp.MustCompile(`over -?\d+ samples from`)

// WithoutSampleCount removes the number of samples from the annotations about monotonicity in text, so that they
// can be compared with those of Prometheus. Its engine doubles the number at each step, until it overflows.
func WithoutSampleCount(text string) string { return sampleCount.ReplaceAllString(text, "from") }

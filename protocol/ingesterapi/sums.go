package ingesterapi

// SampleSums summarizes the samples that one TSDB has stored, so that a querier can compare zones without
// reading series. See docs/concepts/cluster-reads.md#the-proof.
type SampleSums struct {
	// From is the first interval whose sum is known (see StoredInterval).
	From int64
	// Intervals is sorted. An interval that is not listed has no samples, or is not in the requested range.
	Intervals []IntervalSum
}

// IntervalSum is the sum of the hashes of all samples in one interval, modulo 2^64. It depends neither on the
// order of the samples nor on their chunks, and the sums of several ingesters can be added.
type IntervalSum struct {
	Interval int64
	Sum      uint64
}

// Total returns the sum of the intervals from first to last, inclusive. It returns false if a sum is unknown.
func (s *SampleSums) Total(first, last int64) (total uint64, known bool) {
	for _, i := range s.Intervals {
		if first <= i.Interval && i.Interval <= last {
			total += i.Sum
		}
	}
	return total, s.From <= first
}

package writers

import "slices"

// areTwoDistantCounters reports whether the values alternate between two counters that grow at every
// step, and whose distance is far larger than their growth. A crash loop starts near 0 each time.
func areTwoDistantCounters(v []float64) bool {
	growth := 0.0
	for i := 2; i < len(v); i++ {
		if v[i] <= v[i-2] {
			return false
		}
		growth = max(growth, v[i]-v[i-2])
	}
	return max(v[0]-v[1], v[1]-v[0]) > 20*growth
}

func countDecreases(v []float64) (decreases int) {
	for i := 1; i < len(v); i++ {
		if v[i] < v[i-1] {
			decreases++
		}
	}
	return decreases
}

// areInterleavedCounters reports whether the values consist of a few sequences that never decrease. The
// sequences must also grow. That excludes crash loops, and gauges that switch between a few values.
func areInterleavedCounters(v []float64) bool {
	for period := 2; period <= maxRegularWriters; period++ {
		if growsWithPeriod(v, period) {
			return true
		}
	}
	return countSequences(v) <= maxIrregularWriters && lowestGrows(v)
}

// growsWithPeriod reports whether no value is below the value one period earlier, and enough are above it.
func growsWithPeriod(v []float64, period int) bool {
	increases := 0
	for i := period; i < len(v); i++ {
		if v[i] < v[i-period] {
			return false
		}
		if v[i] > v[i-period] {
			increases++
		}
	}
	return increases > period
}

// lowestGrows reports whether the minimum of each quarter of v is above that of the previous quarter.
func lowestGrows(v []float64) bool {
	for n, i := len(v)/4, 1; i < 4; i++ {
		if slices.Min(v[i*n:][:n]) <= slices.Min(v[(i-1)*n:][:n]) {
			return false
		}
	}
	return true
}

// countSequences returns the lowest number of non-decreasing sequences into which v can be divided.
func countSequences(v []float64) int {
	ends := make([]float64, 0, longWindow) // in descending order
	for _, x := range v {
		if i := slices.IndexFunc(ends, func(end float64) bool { return end <= x }); i >= 0 {
			ends[i] = x
		} else {
			ends = append(ends, x)
		}
	}
	return len(ends)
}

// areFarApart reports whether the values form a few narrow groups, and often fall from one group to another.
func areFarApart(v []float64) bool {
	sorted := slices.Sorted(slices.Values(v))
	gaps, fallen := make([]float64, 0, longWindow), 0.0
	for i := 1; i < len(v); i++ {
		gaps = append(gaps, sorted[i]-sorted[i-1])
		fallen += max(0, v[i-1]-v[i])
	}
	slices.Sort(gaps)
	span, widths := sorted[len(v)-1]-sorted[0], 0.0
	for _, gap := range gaps[:len(v)-maxIrregularWriters] {
		widths += gap
	}
	return widths < span/4 && fallen > 2*span
}

// decreaseRegularly reports whether the decreases repeat with the period of a few writers.
func decreaseRegularly(v []float64) bool {
	for period := 2; period <= maxRegularWriters; period++ {
		regular := true
		for i := period + 1; regular && i < len(v); i++ {
			regular = (v[i] < v[i-1]) == (v[i-period] < v[i-period-1])
		}
		if regular {
			return true
		}
	}
	return false
}

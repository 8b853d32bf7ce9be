package engine

import (
	"regexp"
	"regexp/syntax"
	"strconv"
)

const (
	// shortValueBytes is the least assumed length of a label value. It covers the label of histogram_quantiles.
	shortValueBytes = 32
	// floatTextBytes bounds the label of count_values for a float, which has no exponent. bucketTextBytes
	// bounds its growth for each bucket of a native histogram.
	floatTextBytes, bucketTextBytes = 330, 80
)

// labelSize is an upper bound for the size of a label that a function such as label_join creates.
// The bound is copies*n + bytes + perBucket*b, where n is the length of the longest label value of the
// input series, and b is the number of buckets that a native histogram can have.
type labelSize struct{ copies, bytes, perBucket float64 }

func (l labelSize) plus(m labelSize) labelSize {
	return labelSize{l.copies + m.copies, l.bytes + m.bytes, l.perBucket + m.perBucket}.capped()
}

func (l labelSize) times(n int) labelSize {
	return labelSize{l.copies * float64(n), l.bytes * float64(n), l.perBucket * float64(n)}.capped()
}

func (l labelSize) max(m labelSize) labelSize {
	return labelSize{max(l.copies, m.copies), max(l.bytes, m.bytes), max(l.perBucket, m.perBucket)}
}

// capped keeps l finite. Infinity times zero would be NaN, which passes every limit.
func (l labelSize) capped() labelSize {
	const limit = 1 << 62
	return labelSize{min(l.copies, limit), min(l.bytes, limit), min(l.perBucket, limit)}
}

// createdLabels maps a label name to the label's estimated size, for labels that a query creates
// with functions such as label_replace. All other labels keep the size that they have in the stored
// series.
type createdLabels map[string]labelSize

// size returns the size of a label. A series may keep its stored label of that name, for example if the
// pattern of label_replace does not match.
func (m createdLabels) size(name string) labelSize { return m[name].max(labelSize{copies: 1}) }

// set records the estimated size of a label that a PromQL function creates, and returns the updated
// map. If the label is already in the map, the larger size is kept, because a function such as
// label_replace may leave the old value in place.
func (m createdLabels) set(name string, l labelSize) createdLabels {
	if m == nil {
		m = createdLabels{}
	}
	m[name] = m[name].max(l)
	return m
}

func (m createdLabels) merge(other createdLabels) createdLabels {
	if len(m) < len(other) {
		m, other = other, m
	}
	for name, l := range other {
		m = m.set(name, l)
	}
	return m
}

var templateReference = regexp.MustCompile(`\$(?:\$|([\pL\p{Nd}_]+)|\{([\pL\p{Nd}_]+)\})`)

// maxSourceCopies returns the maximum number of times that a label_replace call can copy a byte of
// the source label into its output. For example, the replacement "$1$1" yields 2.
func maxSourceCopies(template string, re *syntax.Regexp) int {
	references := map[string]int{}
	for _, found := range templateReference.FindAllStringSubmatch(template, -1) {
		references[found[1]+found[2]]++
	}

	// References to nested capture groups add up, because they repeat the same bytes. References to
	// sibling groups do not.
	var deepest func(re *syntax.Regexp) int
	deepest = func(re *syntax.Regexp) (n int) {
		for _, sub := range re.Sub {
			n = max(n, deepest(sub))
		}
		if re.Op == syntax.OpCapture {
			n += references[strconv.Itoa(re.Cap)]
			if re.Name != "" {
				n += references[re.Name]
			}
		}
		return n
	}
	return references["0"] + deepest(re)
}

// Package matchfilter applies label matchers to series, instead of to an index.
//
// An index runs a matcher against the label values of all series of a tenant. A Filter runs its matchers
// only against the series that the index has selected, and it can be canceled between any two values. Both
// select the same series. Split decides which matchers go where. Decision 0068 explains the design.
//
// A barrier is a matcher that matches every series. It marks the position in a list of matchers from which
// a Filter must be used. It passes through every interface and protocol that carries matchers, and a
// receiver that does not know barriers still returns the correct series.
package matchfilter

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/regexcost"
)

const (
	barrierName, barrierPattern = "__barrier__", ".*"

	// maxIndexed limits the matchers that an index receives. Each can need memory for all values of its label.
	maxIndexed = 32
	// maxCheapSteps is the cost of the most expensive cheap matcher. The Prometheus TSDB checks for
	// cancellation only after 128 values.
	maxCheapSteps = regexcost.MaxSteps / 128
	// maxShortPattern is the length up to which a pattern without a repeat count is cheap.
	maxShortPattern = 24
)

// Barrier returns a new barrier.
func Barrier() *labels.Matcher {
	return labels.MustNewMatcher(labels.MatchRegexp, barrierName, barrierPattern)
}

func isBarrier(m *labels.Matcher) bool {
	return m.Name == barrierName && m.Type == labels.MatchRegexp && m.Value == barrierPattern
}

// Split returns the matchers for the index, and the filter for the series that they select. The results
// may share memory with the argument. If the filter is not empty, the first result is not empty either.
func Split(matchers []*labels.Matcher) (indexed []*labels.Matcher, filter Filter) {
	n := min(len(matchers), maxIndexed)
	if i := slices.IndexFunc(matchers[:n], isBarrier); i >= 0 {
		n = max(i, 1)
	}
	return matchers[:n:n], matchers[n:]
}

// SplitCheap is like Split, for an index that cannot be canceled between two values. It also moves
// expensive regular expressions to the filter. It may parse them, so call it once per request.
func SplitCheap(matchers []*labels.Matcher) (indexed []*labels.Matcher, filter Filter) {
	candidates, rest := Split(matchers)
	for _, m := range candidates {
		if isCheap(m) {
			indexed = append(indexed, m)
		} else {
			filter = append(filter, m)
		}
	}
	if len(indexed) == 0 && len(filter) > 0 {
		indexed = append(indexed, Barrier()) // A TSDB selects no series without a matcher.
	}
	return indexed, append(filter, rest...)
}

func isCheap(m *labels.Matcher) bool {
	pattern := m.GetRegexString()
	if len(pattern) <= maxShortPattern && !strings.Contains(pattern, "{") || len(m.SetMatches()) > 0 {
		return true
	}
	for alternative := range strings.SplitSeq(pattern, "|") {
		if regexp.QuoteMeta(alternative) != alternative {
			return regexcost.Steps(pattern) <= maxCheapSteps
		}
	}
	return true
}

// Filter is a list of matchers. A matcher runs only if all previous matchers accept the series.
type Filter []*labels.Matcher

// Matches reports whether a series satisfies all matchers. The function value returns the value of one
// of its labels, or "" if the series lacks the label. The only possible error is that of ctx.
func (f Filter) Matches(ctx context.Context, value func(name string) string) (bool, error) {
	for _, m := range f {
		if err := ctx.Err(); err != nil || !m.Matches(value(m.Name)) {
			return false, err
		}
	}
	return true, nil
}

// MatchesAny reports whether a series satisfies at least one of the selectors. The only possible error
// is that of ctx.
func MatchesAny(ctx context.Context, selectors [][]*labels.Matcher, lset labels.Labels) (bool, error) {
	for _, selector := range selectors {
		if ok, err := Filter(selector).Matches(ctx, lset.Get); ok || err != nil {
			return ok, err
		}
	}
	return false, nil
}

// Package matchfilter applies label matchers to series, instead of to an index.
//
// An index runs a matcher against the label values of all series of a tenant. A Filter runs its matchers
// only against the series that the index has selected, and it can be canceled between any two values. Both
// select the same series. Split decides which matchers go where.
// docs/concepts/isolation.md explains the design.
//
// A barrier is a matcher that matches every series. It marks the position in a list of matchers from which
// a Filter must be used. It passes through every interface and protocol that carries matchers, and a
// receiver that does not know barriers still returns the correct series.
package matchfilter

import (
	"context"
	"slices"
	"strings"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/tenant/inputcost/regexcost"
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
	barrier := len(matchers)
	if i := slices.IndexFunc(matchers, isBarrier); i >= 0 {
		barrier = max(i, 1)
	}
	n := min(barrier, maxIndexed)
	indexed = matchers[:n:n]
	// The PromQL parser puts the metric name last, and the index needs it most.
	if i := slices.IndexFunc(matchers[n:barrier], IsExactName); i >= 0 {
		indexed = append(indexed, matchers[n+i])
	}
	return indexed, matchers[n:]
}

// IsExactName reports whether m is an equality matcher for the metric name.
func IsExactName(m *labels.Matcher) bool {
	return m.Name == model.MetricNameLabel && m.Type == labels.MatchEqual
}

// SplitCheap is like Split, for an index that cannot be canceled between two values. It also moves
// expensive regular expressions to the filter. It parses long patterns to estimate their cost.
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
	return regexcost.IsLiteralList(pattern) || regexcost.Steps(pattern) <= maxCheapSteps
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

// Cached is a Filter that remembers the results of its regular expressions, because many series share a label
// value. It is not safe for concurrent use.
type Cached struct {
	Filter Filter

	results map[cacheKey]bool
}

type cacheKey struct {
	matcher *labels.Matcher
	value   string
}

// These constants bound the memory of a Cached.
const maxCachedResults, maxCachedValueBytes = 1024, 256

// Matches is like Filter.Matches.
func (c *Cached) Matches(ctx context.Context, value func(name string) string) (bool, error) {
	for _, m := range c.Filter {
		if err := ctx.Err(); err != nil || !isBarrier(m) && !c.accepts(m, value(m.Name)) {
			return false, err
		}
	}
	return true, nil
}

func (c *Cached) accepts(m *labels.Matcher, value string) bool {
	if m.GetRegexString() == "" || len(value) > maxCachedValueBytes {
		return m.Matches(value)
	}
	ok, known := c.results[cacheKey{m, value}]
	if !known {
		if c.results == nil || len(c.results) == maxCachedResults {
			c.results = map[cacheKey]bool{}
		}
		ok = m.Matches(value)
		c.results[cacheKey{m, strings.Clone(value)}] = ok
	}
	return ok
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

package loadverify

import (
	"github.com/prometheus/common/model"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadplan"
)

// Expectation verifies the result of a range selector that the caller sends, with the rules of
// SpotCheck. The caller can thus use a selector that also matches the series of other runs.
type Expectation struct{ comparison *comparison }

// Expect returns the expectation for a query that selects the first n series of part. It must be
// called before the query is sent.
func Expect(plan *loadplan.Plan, outcomes Outcomes, part Part, n int) Expectation {
	w := part.window(plan)
	c := newComparison(plan, newAcknowledgedBefore(plan, outcomes, w), Query, false, w)
	c.seen = c.seen[:n]
	return Expectation{c}
}

// Compare returns the counts of all differences in result, and the details of the first ones. It
// must be called only once.
func (e Expectation) Compare(result model.Matrix) (Tally, []Difference) {
	c := e.comparison
	for _, series := range result {
		c.compareSeries(fromMetric(series.Metric), samplesOf(series))
	}
	c.finish()
	return c.tally, c.kept
}

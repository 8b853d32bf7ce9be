package engine

import (
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// maxUncountedK is the largest parameter k of topk, bottomk and limitk for which the memory
	// estimate ignores the per-group buffers, because they are negligible.
	maxUncountedK = 10
	// topBytes is the memory that topk, bottomk and limitk reserve per series in each group, even
	// if the group has fewer than k series.
	topBytes = 72
	// infoBytes is the memory that info needs for the identifying labels of one series and one info
	// metric name.
	infoBytes = 150
	// annotationBytes is the memory of one warning, including the copies of the set that holds it.
	annotationBytes = 400
	// The Prometheus engine needs about variantBytes for each series of a range result, plus pointBytes for
	// each step up to maxReservedPoints. The memoryGuard observes that memory between steps.
	variantBytes, pointBytes, maxReservedPoints = 512, 16, 5000
)

// groupBuffer describes the buffer that topk, bottomk or limitk allocates for each group, so that
// the query's memory can be estimated. A buffer has k entries, as in topk(k, ...), but no more than
// there are input series.
type groupBuffer struct {
	k, size      float64  // entries per group, and bytes per entry
	labels       []string // grouping labels, sorted
	without      bool
	perSeries    bool // true if a function creates a grouping label, so that each series may form its own group
	copiesLabels bool // true if each entry can also add the labels of a whole series
}

// growth is a running estimate of the query costs that grow with each selected series. These are
// the memory for labels that functions create, the buffers of operations such as topk, and the
// regex work of label_replace.
type growth struct {
	cost    cost
	series  int
	longest int                   // sum of the longest label value of each series, in bytes
	groups  []map[uint64]struct{} // hashes of the groups of each groupBuffer
	buf     []byte

	shared      int     // length of the longest value that a join can copy to every series
	longestRead int     // length of the longest value that a function or join reads
	largest     int     // size of the largest label set; only tracked for info
	buckets     int     // number of buckets that a native histogram can have; set by engineWatch
	excessSteps float64 // see maxExcessSteps
}

// newGrowth returns a cost estimate for a query that has not selected any series yet. The estimate
// grows with each selected series. Initially, it counts only the series that the expression creates
// itself, as vector(1) does.
func newGrowth(c *cost) growth {
	g := growth{
		cost: *c, series: max(1, c.ownSeries), longestRead: shortValueBytes,
		groups: make([]map[uint64]struct{}, len(c.groupBuffers)),
	}
	g.setVariants(nil)
	g.longest = g.series * shortValueBytes
	return g
}

// add updates the estimated memory and regex work of the query for one more selected series.
func (g *growth) add(lset labels.Labels) {
	// This also rules out label_replace, which always creates a label.
	if g.cost.labels == (labelSize{}) && len(g.cost.groupBuffers) == 0 && !g.cost.usesInfo {
		return
	}

	g.series++
	if g.cost.usesInfo {
		g.largest = max(g.largest, int(lset.ByteSize())) //nolint:gosec // The labels fit into memory.
	}
	longest, source := shortValueBytes, 0
	lset.Range(func(l labels.Label) {
		if len(l.Value) <= shortValueBytes && g.excessStepsFor(len(l.Value)) == 0 {
			return
		}
		longest = max(longest, len(l.Value))
		isSource := g.cost.sources[l.Name]
		if isSource {
			source = max(source, len(l.Value))
		}
		if g.cost.joined[l.Name] || isSource && (len(g.cost.joined) > 0 || g.cost.usesInfo) {
			g.shared = max(g.shared, len(l.Value))
		}
	})
	g.longest += longest
	g.longestRead = max(g.longestRead, source, g.shared)
	g.excessSteps += g.excessStepsFor(source)

	for i, t := range g.cost.groupBuffers {
		if g.groups[i] == nil {
			g.groups[i] = map[uint64]struct{}{}
		}
		var hash uint64
		if t.without {
			hash, g.buf = lset.HashWithoutLabels(g.buf, t.labels...)
		} else {
			hash, g.buf = lset.HashForLabels(g.buf, t.labels...)
		}
		g.groups[i][hash] = struct{}{}
	}
}

// excessStepsFor returns the steps above cheapMatchSteps for a series whose source labels have n bytes.
func (g *growth) excessStepsFor(n int) float64 {
	return max(0, g.sizeFor(g.cost.scanning, float64(n), 1)-cheapMatchSteps)
}

// sizeFor evaluates l for a number of series whose label values have the given total length.
func (g *growth) sizeFor(l labelSize, valueBytes float64, series int) float64 {
	return l.copies*valueBytes + (l.bytes+l.perBucket*float64(g.buckets))*float64(series)
}

// valueBytes returns the total length of one label value per series, also after a join.
func (g *growth) valueBytes() float64 {
	return max(float64(g.longest), float64(g.series)*float64(g.shared))
}

// checkMatching returns an error if the regular expressions in the query's label_replace calls are
// too expensive. It estimates their cost for the series selected so far. The limit is needed
// because Prometheus' engine cannot be canceled while it matches a regular expression.
func (g *growth) checkMatching() error {
	if steps := g.matchSteps(); steps > maxMatchSteps {
		return errkind.New(errkind.Unprocessable,
			"label_replace is too expensive: its regular expressions have a cost of at least %.0f, which "+
				"exceeds the limit of %.0f; simplify them or select fewer series", steps, float64(maxMatchSteps))
	}
	return nil
}

// matchSteps estimates how many regular expression matching steps the query's label_replace calls
// will take. The estimate is based on the series that the query has selected so far. Excess steps
// are weighted, so that maxMatchSteps limits them to maxExcessSteps.
func (g *growth) matchSteps() float64 {
	all := g.sizeFor(g.cost.matching, float64(g.longest), g.series)
	excess := max(g.excessSteps, float64(g.series)*g.excessStepsFor(g.shared))
	if g.cost.variants > 1 { // As in bytes, only variants that are far more expensive than usual count.
		excess += g.variants() * max(0, g.excessStepsFor(g.longestRead)-3*cheapMatchSteps)
	}
	return max(all, excess*(maxMatchSteps/maxExcessSteps))
}

// setVariants makes g count the variants of c, which is the part of the query that the Prometheus engine
// evaluates. Package eval accounts for each series that it creates, so it needs no estimate. c may be nil.
func (g *growth) setVariants(c *cost) {
	if g.cost.variants = 1; c != nil {
		g.cost.variants, g.cost.freeBytes = c.variants, c.freeBytes
	}
}

// variants returns the number of series that the query can create in addition to the selected series.
func (g *growth) variants() float64 { return float64(g.series) * max(0, g.cost.variants-1) }

// bytes estimates the extra memory that a query needs for the series that it has selected so far.
// The estimate covers labels created by PromQL functions, and the buffers of aggregations such as
// topk.
func (g *growth) bytes() int64 {
	total := g.sizeFor(g.cost.labels, g.valueBytes(), g.series) + float64(g.series)*float64(g.largest)
	total += g.cost.annotations * annotationBytes

	// Real queries create far fewer variants than they could. Counting all their labels would reject these
	// queries, so only the labels count that would more than double the memory of a variant.
	if g.cost.variants > 1 {
		each := g.sizeFor(g.cost.labels, float64(g.longestRead), 1) + float64(g.largest)
		total += g.variants() * max(0, each-g.cost.freeBytes)
	}

	for i, t := range g.cost.groupBuffers {
		groups, size := len(g.groups[i]), t.size
		if t.perSeries {
			groups = g.series
		}
		if t.copiesLabels {
			size += float64(g.largest)
		}
		total += float64(groups) * min(t.k, float64(g.series)) * size
	}
	return int64(min(total, 1<<60))
}

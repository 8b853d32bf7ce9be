package engine

import (
	"math"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/regexcost"
)

const (
	// defaultSubqueryReads is the default of Config.MaxSubqueryReads.
	defaultSubqueryReads = 100_000_000
	// maxMatchSteps limits the work of label_replace for all series together.
	maxMatchSteps = 4e9
	// cheapMatchSteps is the work of label_replace for one series that is comparable to reading the series.
	// maxExcessSteps limits the work above that for all series together, because it cannot be canceled.
	cheapMatchSteps, maxExcessSteps = 10_000, 40_000_000
	// maxGroups limits the complexity of a regular expression in label_replace, measured as its
	// capture groups times its compiled instructions.
	maxGroups = 4 << 20
	// maxExcerptBytes limits the length of an expression that is quoted in an error.
	maxExcerptBytes = 200
)

// cost estimates the time and memory that a PromQL expression needs in addition to the samples that
// it selects. It is computed from the expression alone.
type cost struct {
	// steps is the highest number of steps that the Prometheus engine holds at once: the steps of a
	// subquery plus the steps of all enclosing expressions. The engine keeps two counters and
	// usually a sample per step, even if the subquery selects nothing. stepsOf is the innermost of
	// these subqueries.
	steps   int64
	stepsOf parser.Expr
	// visits is the highest number of subquery points that one range function reads for one series,
	// summed over all windows and weighted by readsPerPoint. visitsOf is that function call.
	visits   float64
	visitsOf parser.Expr
	// visitsErr is the result of checkVisits for the whole statement. It applies if no arrays are used.
	visitsErr error
	// longWindow is true if a range selector is so long, and evaluated so often, that its iterators
	// must check for cancellation.
	longWindow bool
	// fixedWindows holds the reads per sample of the range selectors that have an @ modifier, but are
	// evaluated at several steps.
	fixedWindows map[fixedWindow]float64
	// seriesPerStep is true if count_values or histogram_quantiles can create new series at every
	// step.
	seriesPerStep bool
	// labels is the size of the labels, including their names, that functions add to one series.
	labels labelSize
	// matching is the regex work of label_replace for one series: the input length multiplied by
	// the number of instructions.
	matching labelSize
	// scanning is like matching, but counts only the instructions that can run at every position.
	scanning labelSize
	// sources holds the names of the labels that functions read. joined holds those that group_left and
	// group_right copy from one series to many others.
	sources, joined map[string]bool
	// groups is the largest product of capture groups and instructions among the regular
	// expressions of label_replace. Matching needs 16 bytes per unit.
	groups int
	// groupBuffers lists the operations that allocate a buffer per group: topk, bottomk, limitk and
	// info.
	groupBuffers []groupBuffer

	subqueryStep time.Duration // default step of subqueries
}

// grid describes the timestamps at which an expression is evaluated: the length of the time range
// and the step between timestamps, both in milliseconds.
type grid struct{ span, interval int64 }

func (g grid) steps() int64 { return max(0, g.span)/max(1, g.interval) + 1 }

// estimateCost returns the cost of a statement that the Prometheus engine has preprocessed.
func estimateCost(s *parser.EvalStmt, subqueryStep time.Duration) *cost {
	c := &cost{subqueryStep: subqueryStep}
	// Convert the times as the Prometheus engine does, including any overflow of nanoseconds.
	ms := int64(time.Millisecond)
	g := grid{s.End.UnixNano()/ms - s.Start.UnixNano()/ms, s.Interval.Milliseconds()}
	c.steps, c.stepsOf = g.steps(), s.Expr
	for name, l := range c.walk(s.Expr, g, g.steps()) {
		c.labels = c.labels.plus(l).plus(labelSize{bytes: float64(len(name))})
	}
	return c
}

// walk estimates the cost of evaluating the expression e at the timestamps in g, and adds it to c.
// It returns the labels that functions such as label_replace create within e.
//
// The "held" argument is the number of evaluation steps that the enclosing query and subqueries
// already keep in memory. A subquery in e adds its own steps to that number.
func (c *cost) walk(e parser.Expr, g grid, held int64) (created createdLabels) {
	switch n := e.(type) {
	case *parser.StepInvariantExpr:
		g.span = 0
	case *parser.SubqueryExpr:
		g = c.subqueryGrid(g, n)
		if held += g.steps(); held > c.steps {
			c.steps, c.stepsOf = held, n
		}
	case *parser.Call:
		c.addWindows(n, g)
	}

	for child := range parser.ChildrenIter(e) {
		//nolint:forcetypeassert // All children of an expression are expressions.
		created = created.merge(c.walk(child.(parser.Expr), g, held))
	}

	switch n := e.(type) {
	case *parser.AggregateExpr:
		return c.addAggregation(n, created)
	case *parser.Call:
		return c.addFunction(n, created)
	case *parser.BinaryExpr:
		if n.VectorMatching != nil {
			for _, name := range n.VectorMatching.Include {
				created, c.joined = created.set(name, created.size(name)), withName(c.joined, name)
			}
		}
	}
	return created
}

// subqueryGrid returns the total duration and the step with which subquery n is evaluated. g holds
// the same two values for the enclosing expression. Offset and @ modifiers are ignored, because
// they do not lengthen the subquery.
func (c *cost) subqueryGrid(g grid, n *parser.SubqueryExpr) grid {
	interval := n.Step.Milliseconds()
	if n.Step == 0 {
		interval = c.subqueryStep.Milliseconds()
	}
	return grid{max(0, g.span) + n.Range.Milliseconds(), interval}
}

// addFunction adds the estimated cost of a PromQL function call to c. If the function creates a
// label, as label_replace does, that label is added to the given map. It returns the updated map.
func (c *cost) addFunction(n *parser.Call, created createdLabels) createdLabels {
	arg := func(i int) string { return stringLiteral(n.Args[i]) }
	switch n.Func.Name {
	case "histogram_quantiles":
		for _, quantile := range n.Args[2:] {
			c.seriesPerStep = c.seriesPerStep || math.IsInf(numberLiteral(quantile), 1)
		}
		return created.set(arg(1), labelSize{bytes: numberBytes})
	case "info":
		matchesManyNames := func(m *labels.Matcher) bool {
			return m.Name == labels.MetricName && m.Type != labels.MatchEqual
		}
		if len(n.Args) > 1 { // info keeps a signature for each pair of series and info metric name.
			if selector, ok := n.Args[1].(*parser.VectorSelector); ok && slices.ContainsFunc(selector.LabelMatchers,
				matchesManyNames) {
				c.groupBuffers = append(c.groupBuffers,
					groupBuffer{k: math.Inf(1), size: infoBytes, labels: []string{labels.MetricName}})
			}
		}
		return created.set("", labelSize{copies: infoLabels})
	case "label_replace":
		source, l := created.size(arg(3)), labelSize{bytes: float64(len(arg(2)))}
		// The Prometheus engine rejects invalid patterns.
		if re, err := syntax.Parse(regexcost.Anchor(arg(4)), syntax.Perl|syntax.DotNL); err == nil {
			size := regexcost.Instructions(re)
			c.groups = max(c.groups, size*re.MaxCap())
			c.matching = c.matching.plus(source.times(size * (1 + re.MaxCap()/4)))
			perByte := regexcost.Steps(regexcost.Anchor(arg(4))) / regexcost.ValueBytes
			c.scanning = c.scanning.plus(source.times(perByte * (1 + re.MaxCap()/32)))
			c.sources = withName(c.sources, arg(3))
			l = l.plus(source.times(maxSourceCopies(arg(2), re)))
		}
		return created.set(arg(1), l)
	case "label_join":
		var l labelSize
		for _, source := range n.Args[3:] {
			c.sources = withName(c.sources, stringLiteral(source))
			l = l.plus(created.size(stringLiteral(source))).plus(labelSize{bytes: float64(len(arg(2)))})
		}
		return created.set(arg(1), l)
	}
	return created
}

// withName adds a name to a set, which may be nil.
func withName(set map[string]bool, name string) map[string]bool {
	if set == nil {
		set = map[string]bool{}
	}
	set[name] = true
	return set
}

// addAggregation adds the working memory of a PromQL aggregation, such as the buffers of topk, to
// the query's cost estimate. The "created" argument holds the labels that the query has added to
// the input series, for example with label_replace. The result is the same set, plus the new label
// if the aggregation is count_values.
func (c *cost) addAggregation(n *parser.AggregateExpr, created createdLabels) createdLabels {
	switch n.Op { // Other aggregations keep one value per group.
	case parser.COUNT_VALUES:
		c.seriesPerStep = true
		return created.set(stringLiteral(n.Param), labelSize{bytes: numberBytes})
	case parser.TOPK, parser.BOTTOMK, parser.LIMITK:
		if k := numberLiteral(n.Param); k > maxUncountedK && (n.Without || len(n.Grouping) > 0) {
			c.groupBuffers = append(c.groupBuffers, groupBuffer{
				k: k, size: topBytes, without: n.Without, labels: slices.Sorted(slices.Values(n.Grouping)),
				perSeries: slices.ContainsFunc(n.Grouping,
					func(name string) bool { _, own := created[name]; return own }),
			})
		}
	}
	return created
}

// check returns an error if the estimated cost of the expression is so high that the query must be
// rejected. maxSteps limits the number of evaluation steps, including the steps of subqueries.
func (c *cost) check(maxSteps int64) error {
	switch {
	case c.steps > maxSteps:
		return errkind.New(errkind.Unprocessable,
			"query too expensive: %s is evaluated at %d steps, but the limit is %d (querier.memory_fraction, "+
				"querier.max_samples); increase the step or reduce the range, or the operator can raise this limit",
			excerpt(c.stepsOf), c.steps, maxSteps)
	case c.groups > maxGroups:
		return errkind.New(errkind.Unprocessable,
			"a regular expression of label_replace is too complex: its cost (size multiplied by capture groups) is "+
				"%d, which exceeds the limit of %d; use (?:…) for groups that need no capture", c.groups, maxGroups)
	}
	return nil
}

// checkMemory rejects a query that is too expensive even before it selects any series. It returns a
// memoryLimitError if the query needs more bytes than the given limit, for example because it has
// too many steps. A limit of 0 means no limit. It also rejects overly expensive regular expressions
// in label_replace.
func (c *cost) checkMemory(limit int64) error {
	g := newGrowth(c)
	if err := g.checkMatching(); err != nil {
		return err
	}
	derived := g.bytes()
	if needs := c.steps*sampleBytes + derived; limit > 0 && needs > limit {
		return memoryLimitError{needs, limit, derived}
	}
	return nil
}

// excerpt returns the text of an expression, truncated to maxExcerptBytes.
func excerpt(e parser.Expr) string { return truncate(e.String()) }

func truncate(text string) string {
	if len(text) > maxExcerptBytes {
		return strings.ToValidUTF8(text[:maxExcerptBytes], "") + "…"
	}
	return text
}

// numberLiteral returns the value of e if e is a number literal, and +Inf otherwise.
func numberLiteral(e parser.Expr) float64 {
	if n, ok := unwrapExpr(e).(*parser.NumberLiteral); ok {
		return n.Val
	}
	return math.Inf(1)
}

// stringLiteral returns the value of e if e is a string literal, and "" otherwise.
func stringLiteral(e parser.Expr) string {
	if n, ok := unwrapExpr(e).(*parser.StringLiteral); ok {
		return n.Val
	}
	return ""
}

// unwrapExpr removes parentheses and step-invariant wrappers from e.
func unwrapExpr(e parser.Expr) parser.Expr {
	switch n := e.(type) {
	case *parser.ParenExpr:
		return unwrapExpr(n.Expr)
	case *parser.StepInvariantExpr:
		return unwrapExpr(n.Expr)
	}
	return e
}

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
	// infoLabels is the assumed number of labels that info adds to a series.
	infoLabels = 16
	// numberBytes is the assumed length of a label value that holds a formatted number, as in
	// count_values.
	numberBytes = 32
)

// labelSize is an upper bound for the size of a label that a function such as label_join creates.
// The bound is copies*n + bytes, where n is the length of the longest label value of the input
// series.
type labelSize struct{ copies, bytes float64 }

func (l labelSize) plus(m labelSize) labelSize {
	return labelSize{l.copies + m.copies, l.bytes + m.bytes}
}

func (l labelSize) times(n int) labelSize {
	if n == 0 {
		return labelSize{}
	}
	return labelSize{l.copies * float64(n), l.bytes * float64(n)}
}

func (l labelSize) max(m labelSize) labelSize {
	return labelSize{max(l.copies, m.copies), max(l.bytes, m.bytes)}
}

// createdLabels maps a label name to the label's estimated size, for labels that a query creates
// with functions such as label_replace. All other labels keep the size that they have in the stored
// series.
type createdLabels map[string]labelSize

func (m createdLabels) size(name string) labelSize {
	if l, ok := m[name]; ok {
		return l
	}
	return labelSize{copies: 1}
}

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

// groupBuffer describes the buffer that topk, bottomk or limitk allocates for each group, so that
// the query's memory can be estimated. A buffer has k entries, as in topk(k, ...), but no more than
// there are input series.
type groupBuffer struct {
	k, size   float64  // entries per group, and bytes per entry
	labels    []string // grouping labels, sorted
	without   bool
	perSeries bool // true if a function creates a grouping label, so that each series may form its own group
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
	excessSteps float64 // see maxExcessSteps
}

// newGrowth returns a cost estimate for a query that has not selected any series yet. The estimate
// grows with each selected series. Initially, it counts only the series that the expression creates
// itself, as vector(1) does.
func newGrowth(c *cost) growth {
	g := growth{cost: *c, series: 1, groups: make([]map[uint64]struct{}, len(c.groupBuffers))}
	if c.seriesPerStep {
		g.series = int(c.steps)
	}
	g.longest = g.series * numberBytes
	return g
}

// add updates the estimated memory and regex work of the query for one more selected series.
func (g *growth) add(lset labels.Labels) {
	// This also rules out label_replace, which always creates a label.
	if g.cost.labels == (labelSize{}) && len(g.cost.groupBuffers) == 0 {
		return
	}

	g.series++
	longest, source := numberBytes, 0
	lset.Range(func(l labels.Label) {
		if len(l.Value) <= numberBytes && g.excessStepsFor(len(l.Value)) == 0 {
			return
		}
		longest = max(longest, len(l.Value))
		isSource := g.cost.sources[l.Name]
		if isSource {
			source = max(source, len(l.Value))
		}
		if g.cost.joined[l.Name] || isSource && len(g.cost.joined) > 0 {
			g.shared = max(g.shared, len(l.Value))
		}
	})
	g.longest += longest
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
	return max(0, g.cost.scanning.copies*float64(n)+g.cost.scanning.bytes-cheapMatchSteps)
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
	all := g.cost.matching.copies*float64(g.longest) + g.cost.matching.bytes*float64(g.series)
	excess := max(g.excessSteps, float64(g.series)*g.excessStepsFor(g.shared))
	return max(all, excess*(maxMatchSteps/maxExcessSteps))
}

// bytes estimates the extra memory that a query needs for the series that it has selected so far.
// The estimate covers labels created by PromQL functions, and the buffers of aggregations such as
// topk.
func (g *growth) bytes() int64 {
	total := g.cost.labels.copies*g.valueBytes() + g.cost.labels.bytes*float64(g.series)
	for i, t := range g.cost.groupBuffers {
		groups := len(g.groups[i])
		if t.perSeries {
			groups = g.series
		}
		total += float64(groups) * min(t.k, float64(g.series)) * t.size
	}
	return int64(min(total, 1<<60))
}

package engine

import (
	"math"
	"regexp/syntax"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/inputcost/regexcost"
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
	// selectors holds the selectors by their first matcher. The Prometheus engine passes it to the storage.
	selectors map[*labels.Matcher]*selectorUse
	// repeatsWindows is true if a range selector is evaluated at several steps.
	repeatsWindows bool
	// tinyStep is a subquery whose step is below 1 ms, or nil. The Prometheus engine would divide by zero.
	tinyStep parser.Expr
	// fixedWindows holds the reads per sample of the range selectors that have an @ modifier, but are
	// evaluated at several steps.
	fixedWindows map[fixedWindow]float64
	// seriesPerStep is true if count_values or histogram_quantiles can create new series at every
	// step.
	seriesPerStep bool
	// ownSeries is the number of series that the expression creates without a selector, as vector(1) does.
	ownSeries int
	// variants is the highest resultShape.total of any subexpression. freeBytes is the least memory that the
	// Prometheus engine needs for such a variant anyway.
	variants, freeBytes float64
	// annotations is the number of distinct annotations that do not depend on the series.
	annotations float64
	// usesInfo is true if the function info can copy all labels of one series to many others.
	usesInfo bool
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
	c := &cost{subqueryStep: subqueryStep, variants: 1, freeBytes: math.MaxInt64}
	// Convert the times as the Prometheus engine does, including any overflow of nanoseconds.
	ms := int64(time.Millisecond)
	g := grid{s.End.UnixNano()/ms - s.Start.UnixNano()/ms, s.Interval.Milliseconds()}
	c.steps, c.stepsOf = g.steps(), s.Expr
	for name, l := range c.walk(s.Expr, g, g.steps()).created {
		c.labels = c.labels.plus(l).plus(labelSize{bytes: float64(len(name))})
	}
	return c
}

// resultShape describes the result of a subexpression.
type resultShape struct {
	created createdLabels
	// atStep and total bound the number of series that one selected series can turn into: at one step, and
	// over all steps. These series are its variants. For example, count_values can create one at every step.
	atStep, total float64
	// selectors lists the selectors of the subexpression, and sources those whose native histograms can reach
	// the result.
	selectors, sources []*selectorUse
}

// walk estimates the cost of evaluating the expression e at the timestamps in g, and adds it to c.
//
// The "held" argument is the number of evaluation steps that the enclosing query and subqueries
// already keep in memory. A subquery in e adds its own steps to that number.
func (c *cost) walk(e parser.Expr, g grid, held int64) resultShape {
	switch n := e.(type) {
	case *parser.StepInvariantExpr:
		g.span = 0
	case *parser.SubqueryExpr:
		if n.Step > 0 && n.Step < time.Millisecond {
			c.tinyStep = n
		}
		g = c.subqueryGrid(g, n)
		if held += g.steps(); held > c.steps {
			c.steps, c.stepsOf = held, n
		}
	}

	var operands []resultShape
	s := resultShape{atStep: 1, total: 1}
	for child := range parser.ChildrenIter(e) {
		//nolint:forcetypeassert // All children of an expression are expressions.
		in := c.walk(child.(parser.Expr), g, held)
		if operands = append(operands, in); len(operands) == 1 {
			s = in // Copying its lists would take quadratic time in a chain of operators.
			continue
		}
		s.created = s.created.merge(in.created)
		s.atStep, s.total = max(s.atStep, in.atStep), max(s.total, in.total)
		s.selectors, s.sources = append(s.selectors, in.selectors...), append(s.sources, in.sources...)
	}

	switch n := e.(type) {
	case *parser.VectorSelector:
		use := c.addSelector(n)
		s.selectors, s.sources = []*selectorUse{use}, []*selectorUse{use}
	case *parser.SubqueryExpr:
		s.atStep = s.total // A window contains the series of many steps.
	case *parser.AggregateExpr:
		c.addAggregation(n, &s, g)
	case *parser.Call:
		c.addWindows(n, g, s.sources)
		c.addFunction(n, &s, g)
	case *parser.BinaryExpr:
		if n.VectorMatching != nil {
			c.addJoin(n.VectorMatching, operands[0], operands[1], &s, g)
		}
	}
	return s
}

// addJoin is like addFunction, for an operator between two vectors.
func (c *cost) addJoin(m *parser.VectorMatching, left, right resultShape, s *resultShape, g grid) {
	switch m.Card { // Other operators return at most one sample for each of their input samples.
	case parser.CardManyToOne:
		addHistogramJoin(left, right, c.ownSeries)
	case parser.CardOneToMany:
		addHistogramJoin(right, left, c.ownSeries)
	}
	for _, name := range m.Include {
		s.created, c.joined = s.created.set(name, s.created.size(name)), withName(c.joined, name)
		c.addVariantPerStep(s, g)
	}
}

// addVariantPerStep records that an operation can give a series other labels at each step of g.
func (c *cost) addVariantPerStep(s *resultShape, g grid) {
	if steps := g.steps(); steps > 1 {
		s.total = min(s.atStep*float64(steps), math.MaxInt64)
		c.freeBytes = min(c.freeBytes, float64(variantBytes+pointBytes*min(steps, maxReservedPoints)))
	}
	c.variants = max(c.variants, s.total)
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

// addFunction adds the estimated cost of a function call at the timestamps in g to c. It changes s from the
// shape of the arguments to that of the result.
func (c *cost) addFunction(n *parser.Call, s *resultShape, g grid) {
	if returnsOnlyFloats(n) {
		s.sources = nil
	}
	if slices.ContainsFunc(quantilesOf(n), varies) { // Each invalid value has its own annotation.
		c.annotations += float64(g.steps()) * float64(len(quantilesOf(n)))
	}
	arg := func(i int) string { return stringLiteral(n.Args[i]) }
	switch n.Func.Name {
	case "vector":
		c.ownSeries++
	case "absent", "absent_over_time":
		c.ownSeries++
		for _, m := range matchersOf(n.Args[0]) {
			if m.Type == labels.MatchEqual && m.Name != labels.MetricName {
				s.created = s.created.set(m.Name, labelSize{bytes: float64(len(m.Value))})
			}
		}
	case "histogram_quantiles":
		quantiles := float64(len(quantilesOf(n)))
		s.atStep, s.total = min(s.atStep*quantiles, math.MaxInt64), min(s.total*quantiles, math.MaxInt64)
		c.variants, c.freeBytes = max(c.variants, s.total), min(c.freeBytes, variantBytes)
		if slices.ContainsFunc(quantilesOf(n), varies) {
			c.seriesPerStep = true
			c.addVariantPerStep(s, g)
		}
		s.created = s.created.set(arg(1), labelSize{bytes: shortValueBytes})
	case "info":
		matchesManyNames := func(m *labels.Matcher) bool {
			return m.Name == labels.MetricName && m.Type != labels.MatchEqual
		}
		// info keeps a signature for each pair of series and info metric name.
		if len(n.Args) > 1 && slices.ContainsFunc(matchersOf(n.Args[1]), matchesManyNames) {
			c.groupBuffers = append(c.groupBuffers,
				groupBuffer{k: math.Inf(1), size: infoBytes, labels: []string{labels.MetricName}, copiesLabels: true})
		}
		c.usesInfo = true
		c.addVariantPerStep(s, g)
	case "label_replace":
		source, l := s.created.size(arg(3)), labelSize{bytes: float64(len(arg(2)))}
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
		s.created = s.created.set(arg(1), l)
	case "label_join":
		var l labelSize
		for _, source := range n.Args[3:] {
			c.sources = withName(c.sources, stringLiteral(source))
			l = l.plus(s.created.size(stringLiteral(source))).plus(labelSize{bytes: float64(len(arg(2)))})
		}
		s.created = s.created.set(arg(1), l)
	}
}

// quantilesOf returns the arguments of a call that are quantiles.
func quantilesOf(n *parser.Call) []parser.Expr {
	switch n.Func.Name {
	case "quantile_over_time", "histogram_quantile":
		return n.Args[:1]
	case "histogram_quantiles":
		return n.Args[2:]
	}
	return nil
}

// varies reports whether a scalar may have another value at each step.
func varies(e parser.Expr) bool { return math.IsInf(numberLiteral(e), 1) }

// matchersOf returns the matchers of e if e is an instant or range selector, and nil otherwise.
func matchersOf(e parser.Expr) []*labels.Matcher {
	switch n := unwrapExpr(e).(type) {
	case *parser.VectorSelector:
		return n.LabelMatchers
	case *parser.MatrixSelector:
		return matchersOf(n.VectorSelector)
	}
	return nil
}

// withName adds a name to a set, which may be nil.
func withName(set map[string]bool, name string) map[string]bool {
	if set == nil {
		set = map[string]bool{}
	}
	set[name] = true
	return set
}

// addAggregation is like addFunction, for an aggregation. It adds working memory, such as the buffers of topk.
func (c *cost) addAggregation(n *parser.AggregateExpr, s *resultShape, g grid) {
	switch n.Op { // Other aggregations keep one value per group.
	case parser.COUNT_VALUES:
		c.seriesPerStep = true
		c.addVariantPerStep(s, g)
		l := labelSize{bytes: floatTextBytes}
		if len(s.sources) > 0 {
			l.perBucket = bucketTextBytes
			(&histogramUse{printed: true}).readsFrom(s.sources)
		}
		s.created, s.sources = s.created.set(stringLiteral(n.Param), l), nil
	case parser.COUNT, parser.GROUP:
		s.sources = nil
	case parser.TOPK, parser.BOTTOMK, parser.LIMITK:
		if k := numberLiteral(n.Param); k > maxUncountedK && (n.Without || len(n.Grouping) > 0) {
			c.groupBuffers = append(c.groupBuffers, groupBuffer{
				k: k, size: topBytes, without: n.Without, labels: slices.Sorted(slices.Values(n.Grouping)),
				perSeries: slices.ContainsFunc(n.Grouping,
					func(name string) bool { _, own := s.created[name]; return own }),
			})
		}
	}
}

// check returns an error if the estimated cost of the expression is so high that the query must be
// rejected. maxSteps limits the number of evaluation steps, including the steps of subqueries.
func (c *cost) check(maxSteps int64) error {
	switch {
	case c.tinyStep != nil:
		return errkind.New(errkind.Unprocessable,
			"the step of the subquery %s must be at least 1ms", excerpt(c.tinyStep))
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
	g.setVariants(c) // They apply only to the series that the expression creates itself.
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

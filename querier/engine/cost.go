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
)

const (
	// maxVisits bounds the steps of a subquery that one function goes through for one series, over all windows. The engine
	// looks at its context only between two series: this many take some ten seconds, or half a minute where they are sorted.
	maxVisits = 4e9
	// sortFactor is how much longer a function takes that sorts each window.
	sortFactor = 16
	// maxGroups bounds cost.groups.
	maxGroups = 4 << 20
	// maxPart bounds the part of an expression in an error, in bytes.
	maxPart = 200
)

// cost is what the evaluation of an expression takes that does not follow from the samples that it selects. It is estimated
// from the expression alone.
type cost struct {
	// steps is the most steps that the engine evaluates at a time: those of a subquery and of all around it. For each it
	// keeps two counters and mostly a sample, whatever the subquery selects. stepsOf is the innermost subquery of them.
	steps   int64
	stepsOf parser.Expr
	// visits is the most steps of a subquery that a function goes through for one series. visitsOf is the function.
	visits   float64
	visitsOf parser.Expr
	// longWindow says that a window over stored samples is so long, and evaluated so often, that it has to be interrupted.
	longWindow bool
	// seriesPerStep says that each step may have series of its own, by count_values or histogram_quantiles.
	seriesPerStep bool
	// labels is what functions make of the labels of one series, with their names.
	labels length
	// matching is how many letters label_replace matches for one series, times the instructions of its regular expression.
	matching length
	// groups is the most that a regular expression of label_replace has, times its instructions: matching keeps 16 bytes for
	// each.
	groups int
	// tops are what keeps a list for each group: aggregations, and info.
	tops []top

	subqueryStep time.Duration // of subqueries that have no step of their own
}

// grid is the time over which an expression is evaluated, in milliseconds.
type grid struct{ span, interval int64 }

func (g grid) steps() int64 { return max(0, g.span)/max(1, g.interval) + 1 }

// costOf estimates the cost of a statement that the engine has prepared.
func costOf(s *parser.EvalStmt, subqueryStep time.Duration) *cost {
	c := &cost{subqueryStep: subqueryStep}
	// The engine computes times like this, also where nanoseconds overflow.
	ms := int64(time.Millisecond)
	g := grid{s.End.UnixNano()/ms - s.Start.UnixNano()/ms, s.Interval.Milliseconds()}
	c.steps, c.stepsOf = g.steps(), s.Expr
	for name, l := range c.walk(s.Expr, g, g.steps()) {
		c.labels = c.labels.plus(l).plus(length{bytes: float64(len(name))})
	}
	return c
}

// walk adds the cost of an expression that is evaluated over g, while the engine holds so many steps of it and of what is
// around it. It returns the labels that functions make in it.
func (c *cost) walk(e parser.Expr, g grid, held int64) (made madeLabels) {
	switch n := e.(type) {
	case *parser.StepInvariantExpr:
		g.span = 0
	case *parser.SubqueryExpr:
		g = c.subqueryGrid(g, n)
		if held += g.steps(); held > c.steps {
			c.steps, c.stepsOf = held, n
		}
	case *parser.Call:
		c.windows(n, g)
	}
	for child := range parser.ChildrenIter(e) {
		made = made.merge(c.walk(child.(parser.Expr), g, held)) //nolint:forcetypeassert // an expression has no others
	}
	switch n := e.(type) {
	case *parser.AggregateExpr:
		return c.aggregation(n, made)
	case *parser.Call:
		return c.function(n, made)
	case *parser.BinaryExpr:
		if n.VectorMatching != nil {
			for _, name := range n.VectorMatching.Include {
				made = made.set(name, made.of(name))
			}
		}
	}
	return made
}

// subqueryGrid returns the grid of a subquery that is evaluated over g. An offset or a time of its own moves it as a whole.
func (c *cost) subqueryGrid(g grid, n *parser.SubqueryExpr) grid {
	interval := n.Step.Milliseconds()
	if n.Step == 0 {
		interval = c.subqueryStep.Milliseconds()
	}
	return grid{max(0, g.span) + n.Range.Milliseconds(), interval}
}

// windows adds what a function over a range goes through.
func (c *cost) windows(call *parser.Call, g grid) {
	factor := 1.0
	if call.Func.Name == "quantile_over_time" || call.Func.Name == "mad_over_time" {
		factor = sortFactor
	}
	for _, arg := range call.Args {
		switch n := arg.(type) {
		case *parser.SubqueryExpr:
			window := c.subqueryGrid(grid{}, n)
			if visits := factor * float64(g.steps()) * float64(window.steps()); visits > c.visits {
				c.visits, c.visitsOf = visits, call
			}
		case *parser.MatrixSelector:
			// At a sample each second a tenth of a second passes between two looks at the context.
			c.longWindow = c.longWindow || factor*float64(g.steps())*n.Range.Seconds() > 1e8
		}
	}
}

// function adds what a function makes of the series that are selected, and returns the labels after it.
func (c *cost) function(n *parser.Call, made madeLabels) madeLabels {
	arg := func(i int) string { return text(n.Args[i]) }
	switch n.Func.Name {
	case "histogram_quantiles":
		for _, quantile := range n.Args[2:] {
			c.seriesPerStep = c.seriesPerStep || math.IsInf(literal(quantile), 1)
		}
		return made.set(arg(1), length{bytes: numberBytes})
	case "info":
		several := func(m *labels.Matcher) bool { return m.Name == labels.MetricName && m.Type != labels.MatchEqual }
		if len(n.Args) > 1 { // a text for each series and each name
			if selector, ok := n.Args[1].(*parser.VectorSelector); ok && slices.ContainsFunc(selector.LabelMatchers, several) {
				c.tops = append(c.tops, top{k: math.Inf(1), size: infoBytes, labels: []string{labels.MetricName}})
			}
		}
		return made.set("", length{copies: infoLabels})
	case "label_replace":
		source, l := made.of(arg(3)), length{bytes: float64(len(arg(2)))}
		if re, err := syntax.Parse(arg(4), syntax.Perl|syntax.DotNL); err == nil { // else the engine refuses it
			size := instructions(re)
			c.groups = max(c.groups, size*re.MaxCap())
			c.matching = c.matching.plus(source.times(size * (1 + re.MaxCap()/4)))
			l = l.plus(source.times(repeated(arg(2), re)))
		}
		return made.set(arg(1), l)
	case "label_join":
		var l length
		for _, source := range n.Args[3:] {
			l = l.plus(made.of(text(source))).plus(length{bytes: float64(len(arg(2)))})
		}
		return made.set(arg(1), l)
	}
	return made
}

// aggregation adds what an aggregation keeps beside its result, and returns the labels after it.
func (c *cost) aggregation(n *parser.AggregateExpr, made madeLabels) madeLabels {
	switch n.Op { //nolint:exhaustive // the others keep a value for each group
	case parser.COUNT_VALUES:
		c.seriesPerStep = true
		return made.set(text(n.Param), length{bytes: numberBytes})
	case parser.TOPK, parser.BOTTOMK, parser.LIMITK:
		if k := literal(n.Param); k > fewTop && (n.Without || len(n.Grouping) > 0) {
			c.tops = append(c.tops, top{
				k: k, size: topBytes, without: n.Without, labels: slices.Sorted(slices.Values(n.Grouping)),
				own: slices.ContainsFunc(n.Grouping, func(name string) bool { _, own := made[name]; return own }),
			})
		}
	}
	return made
}

// check refuses what is too costly for any query. most is how many steps one may have.
func (c *cost) check(most int64) error {
	switch {
	case c.steps > most:
		return errkind.New(errkind.Unprocessable, "%s is evaluated at %d steps, with those of the subqueries around it; a query "+
			"may have %d here, by querier.memory_share and querier.max_samples: ask for a longer step or a shorter range",
			part(c.stepsOf), c.steps, most)
	case c.visits > maxVisits:
		return errkind.New(errkind.Unprocessable, "%s goes through %.0f steps of its subquery for each series; the limit is %.0f: ask "+
			"for a longer step or a shorter range", part(c.visitsOf), c.visits, float64(maxVisits))
	case c.groups > maxGroups:
		return errkind.New(errkind.Unprocessable, "a regular expression of label_replace has %d instructions, multiplied by its "+
			"groups; the limit is %d: use (?:…) for groups that are not needed", c.groups, maxGroups)
	}
	return nil
}

// fits reports by errMemory that a query needs more than its permit allows, whatever it selects. 0 is no bound. What matches too
// much is refused as well.
func (c *cost) fits(most int64) error {
	g := newGrowth(c)
	if err := g.matching(); err != nil {
		return err
	}
	made := g.bytes()
	if needs := c.steps*sampleBytes + made; most > 0 && needs > most {
		return errMemory{needs, most, made}
	}
	return nil
}

// part returns the text of an expression, or its beginning.
func part(e parser.Expr) string {
	text := e.String()
	if len(text) > maxPart {
		return strings.ToValidUTF8(text[:maxPart], "") + "…"
	}
	return text
}

// literal returns the number that an expression consists of, and the largest there is for any other.
func literal(e parser.Expr) float64 {
	if n, ok := bare(e).(*parser.NumberLiteral); ok {
		return n.Val
	}
	return math.Inf(1)
}

// text returns the string that an expression consists of.
func text(e parser.Expr) string {
	if n, ok := bare(e).(*parser.StringLiteral); ok {
		return n.Val
	}
	return ""
}

func bare(e parser.Expr) parser.Expr {
	switch n := e.(type) {
	case *parser.ParenExpr:
		return bare(n.Expr)
	case *parser.StepInvariantExpr:
		return bare(n.Expr)
	}
	return e
}

const (
	// fewTop is how many series a group of topk may keep without being counted.
	fewTop = 10
	// topBytes is what the engine reserves for each of them, in every group, whether the group has so many series or not.
	topBytes = 72
	// infoBytes is what info keeps for a series and the name of an info metric: the labels by which they match.
	infoBytes = 150
	// infoLabels is how many labels info is taken to add to a series.
	infoLabels = 16
	// numberBytes is the length of a label that count_values makes of a number.
	numberBytes = 32
)

// length bounds the length of a label that a function makes: so many copies of the longest label that is selected, and
// bytes.
type length struct{ copies, bytes float64 }

func (l length) plus(m length) length { return length{l.copies + m.copies, l.bytes + m.bytes} }

func (l length) times(n int) length {
	if n == 0 {
		return length{}
	}
	return length{l.copies * float64(n), l.bytes * float64(n)}
}

func (l length) max(m length) length { return length{max(l.copies, m.copies), max(l.bytes, m.bytes)} }

// madeLabels are labels that functions make, by their names. All others are as they were selected.
type madeLabels map[string]length

func (m madeLabels) of(name string) length {
	if l, ok := m[name]; ok {
		return l
	}
	return length{copies: 1}
}

// set returns m with one more label. A series may keep the one that it had.
func (m madeLabels) set(name string, l length) madeLabels {
	if m == nil {
		m = madeLabels{}
	}
	m[name] = m[name].max(l)
	return m
}

func (m madeLabels) merge(other madeLabels) madeLabels {
	if len(m) < len(other) {
		m, other = other, m
	}
	for name, l := range other {
		m = m.set(name, l)
	}
	return m
}

var templateReference = regexp.MustCompile(`\$(?:\$|([\pL\p{Nd}_]+)|\{([\pL\p{Nd}_]+)\})`)

// repeated returns how often a template of label_replace has a part of the source at most. Groups that stand beside one
// another have different parts; those within another have the same.
func repeated(template string, re *syntax.Regexp) int {
	references := map[string]int{}
	for _, found := range templateReference.FindAllStringSubmatch(template, -1) {
		references[found[1]+found[2]]++
	}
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

// top reserves a list of k series for each of its groups, or of all series when these are fewer.
type top struct {
	k, size float64  // places, and bytes of each
	labels  []string // sorted
	without bool
	own     bool // a function makes a label of the groups: each series may have its own
}

// growth adds up what functions make of the series of one query.
type growth struct {
	cost    cost
	series  int
	longest int                   // label of each added up, in bytes
	groups  []map[uint64]struct{} // of each top
	buf     []byte
}

// newGrowth begins with the series that an expression makes by itself.
func newGrowth(c *cost) growth {
	g := growth{cost: *c, series: 1, groups: make([]map[uint64]struct{}, len(c.tops))}
	if c.seriesPerStep {
		g.series = int(c.steps)
	}
	g.longest = g.series * numberBytes
	return g
}

// add counts a series that is selected.
func (g *growth) add(lset labels.Labels) {
	if g.cost.labels == (length{}) && len(g.cost.tops) == 0 { // label_replace makes a label
		return
	}
	g.series++
	longest := numberBytes
	lset.Range(func(l labels.Label) { longest = max(longest, len(l.Value)) })
	g.longest += longest
	for i, t := range g.cost.tops {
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

// matching refuses what label_replace would match for all series so far: the engine does not look at its context meanwhile.
func (g *growth) matching() error {
	if steps := g.matched(); steps > maxVisits {
		return errkind.New(errkind.Unprocessable, "the regular expressions of label_replace take %.0f steps or more; the limit is "+
			"%.0f: use shorter ones or fewer series", steps, float64(maxVisits))
	}
	return nil
}

// matched returns how many steps label_replace matches for all series so far.
func (g *growth) matched() float64 {
	return g.cost.matching.copies*float64(g.longest) + g.cost.matching.bytes*float64(g.series)
}

// bytes returns what functions make of all series so far.
func (g *growth) bytes() int64 {
	total := g.cost.labels.copies*float64(g.longest) + g.cost.labels.bytes*float64(g.series)
	for i, t := range g.cost.tops {
		groups := len(g.groups[i])
		if t.own {
			groups = g.series
		}
		total += float64(groups) * min(t.k, float64(g.series)) * t.size
	}
	return int64(min(total, 1<<60))
}

package engine

import (
	"fmt"
	"regexp/syntax"
	"strings"

	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/strutil"

	"github.com/duramendb/duramen/internal/errkind"
)

// MaxOperators limits the operators, parentheses and square brackets in a PromQL expression, and
// therefore its nesting depth.
//
// The Prometheus parser, engine and printer recurse over an expression and copy its text at each
// level. No timeout interrupts this, so 10 MB of parentheses would take hours and exhaust memory.
// The limit keeps the cost below about a second, and is far above the size of real queries.
const MaxOperators = 2000

// These constants limit the total size of the regular expressions in a request, because the PromQL
// parser compiles them before any other limit applies. Even a short expression can be expensive:
// "(a.){1000}" compiles to thousands of instructions. Go's own limit of 128 MB is not enough,
// because it applies per expression, and a request could contain thousands of expressions.
const (
	// maxRegexBytes limits the total length of the regular expressions. Each character becomes
	// about one instruction, and a million instructions cost 1 to 2 seconds and 40 MB. A dashboard
	// variable with 15,000 hosts that is used twice has 1.4 million characters.
	maxRegexBytes = 2 << 20
	// maxRegexOperators limits the total number of metacharacters. Each takes 150 bytes when
	// parsed.
	maxRegexOperators = 250_000
	// maxRegexGrowth limits how much repetitions such as a{1000} may enlarge regular expressions.
	// It is the number of compiled instructions that are allowed in addition to one per character.
	maxRegexGrowth = 100_000
)

// CheckExpressions returns an error if parsing a query or its additional selectors would be too
// expensive. It limits the query to maxOperators operators, and limits the size of all regular
// expressions. Call it before the PromQL parser.
func CheckExpressions(query string, maxOperators int, selectors ...string) error {
	if n := countOperators(query); n > maxOperators {
		return fmt.Errorf(`invalid parameter "query": it has %d operators, parentheses and square brackets; at most `+
			`%d are accepted`, n, maxOperators)
	}

	var c regexCost
	for _, text := range append([]string{query}, selectors...) {
		for item := range lex(text) {
			if item.Typ != parser.STRING {
				continue
			}
			// Treat every string as a regular expression, because the lexer cannot determine how it
			// is used.
			if pattern, err := strutil.Unquote(item.Val); err == nil {
				c.add(pattern)
			}
		}
	}
	return c.err()
}

// lex returns an iterator over the tokens of a PromQL expression. It stops at the first lexical
// error, as the parser does.
func lex(text string) func(yield func(parser.Item) bool) {
	return func(yield func(parser.Item) bool) {
		var item parser.Item
		for lexer := parser.Lex(text); ; {
			lexer.NextItem(&item)
			if item.Typ == parser.EOF || item.Typ == parser.ERROR || !yield(item) {
				return
			}
		}
	}
}

// countOperators counts the operators, opening parentheses and opening square brackets in a PromQL
// query. Each of these can add a level of nesting to the parsed expression.
func countOperators(query string) (n int) {
	braces := false
	for item := range lex(query) {
		switch {
		case item.Typ == parser.LEFT_BRACE:
			braces = true
		case item.Typ == parser.RIGHT_BRACE:
			braces = false
		case item.Typ == parser.LEFT_PAREN, item.Typ == parser.LEFT_BRACKET, item.Typ.IsOperator() && !braces:
			n++
		}
	}
	return n
}

// regexCost adds up the size and complexity of the regular expressions in one query request.
type regexCost struct{ bytes, operators, growth int }

// add adds the size and complexity of one regular expression to the totals. An invalid expression
// is never compiled, so it adds nothing to the estimated size of the compiled programs.
func (c *regexCost) add(pattern string) {
	c.bytes += len(pattern)
	operatorsBefore := c.operators
	for i := 0; i < len(pattern); i++ {
		if strings.IndexByte(`.[(|*+?{^$`, pattern[i]) >= 0 {
			c.operators++
		} else if pattern[i] == '\\' && i+1 < len(pattern) {
			if i++; 'A' <= pattern[i] && pattern[i] <= 'z' {
				c.operators++
			}
		}
	}

	if c.operators == operatorsBefore {
		return // Most strings are literals, which compile to one instruction per character.
	}
	if c.bytes > maxRegexBytes || c.operators > maxRegexOperators {
		return // A limit is already exceeded, and parsing would be expensive.
	}
	if re, err := syntax.Parse(pattern, syntax.Perl|syntax.DotNL); err == nil {
		c.growth += max(0, estimateInstructions(re)-len(pattern))
	}
}

// err returns a bad-request error (errkind.Invalid) if the regular expressions of a request are too
// long or too complex in total.
func (c *regexCost) err() error {
	switch {
	case c.bytes > maxRegexBytes:
		return errkind.New(errkind.Invalid,
			"query is too long: the request's strings and regular expressions have at least %d bytes; at most %d "+
				"are accepted", c.bytes, maxRegexBytes)
	case c.operators > maxRegexOperators:
		return errkind.New(errkind.Invalid,
			"query is too complex: the request's strings and regular expressions have at least %d regex operators; "+
				"at most %d are accepted", c.operators, maxRegexOperators)
	case c.growth > maxRegexGrowth:
		return errkind.New(errkind.Invalid,
			"regular expressions are too large: repetitions such as x{100} expand to %d extra compiled instructions; "+
				"at most %d are accepted, so use smaller repeat counts", c.growth, maxRegexGrowth)
	}
	return nil
}

// estimateInstructions returns the approximate number of instructions that re compiles to.
func estimateInstructions(re *syntax.Regexp) int {
	below := 0
	for _, sub := range re.Sub {
		below += estimateInstructions(sub)
	}
	switch re.Op {
	case syntax.OpLiteral:
		return len(re.Rune)
	case syntax.OpCharClass:
		return 1 + len(re.Rune)/8 // The character ranges take additional memory.
	case syntax.OpRepeat:
		return max(re.Min, re.Max, 1) * (below + 1)
	case syntax.OpAlternate:
		return below + len(re.Sub) - 1
	case syntax.OpConcat:
		return below
	case syntax.OpAnyChar, syntax.OpAnyCharNotNL:
		return 1
	default:
		return below + 2
	}
}

// CheckReadRegexes returns an error if the regular expressions of a remote read request would be
// too expensive to compile.
func CheckReadRegexes(queries []*prompb.Query) error {
	var c regexCost
	for _, query := range queries {
		for _, m := range query.Matchers {
			if m.Type == prompb.LabelMatcher_RE || m.Type == prompb.LabelMatcher_NRE {
				c.add(m.Value)
			}
		}
	}
	return c.err()
}

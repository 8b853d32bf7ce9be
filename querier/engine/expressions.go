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

// Prometheus' parser, engine and printer recurse over an expression and copy the text below it at each level, which no
// timeout ends: ten megabytes of parentheses take hours and all memory. These bounds keep what an expression costs by
// itself under a second or so; they are far above what people and dashboards write.
const (
	// MaxOperators bounds operators, parentheses and square brackets of an expression, which are its levels at most.
	MaxOperators = 2000
)

// A regular expression is compiled when it is parsed, before anything of a query is bounded: "(a.){1000}" becomes thousands
// of instructions of some 40 bytes, of which each may be gone through for each letter of each value. Go bounds one
// expression to 128 MB; a request of ten megabytes could hold thousands of them.
const (
	// maxRegexBytes bounds the text of all regular expressions of a request, of which each character becomes an instruction or
	// so: a second or two and 40 MB for each million. A dashboard's variable of 15,000 machines that is used twice has 1.4
	// million.
	maxRegexBytes = 2 << 20
	// maxRegexOperators bounds what is no letter in them, each of which takes 150 bytes when they are parsed.
	maxRegexOperators = 250_000
	// maxRegexGrowth bounds by how many instructions all of them together are longer than their text.
	maxRegexGrowth = 100_000
)

// CheckExpressions refuses a query, and the selectors beside it, that would cost too much before anything of it is evaluated.
func CheckExpressions(query string, most int, selectors ...string) error {
	if n := operators(query); n > most {
		return fmt.Errorf("invalid parameter \"query\": it has %d operators, parentheses and square brackets; "+
			"at most %d are accepted", n, most)
	}
	var c regexCost
	for _, text := range append([]string{query}, selectors...) {
		for item := range lex(text) {
			if item.Typ != parser.STRING {
				continue
			}
			// Each string counts as if it were a regular expression: those of matchers and of label_replace are.
			if pattern, err := strutil.Unquote(item.Val); err == nil {
				c.add(pattern)
			}
		}
	}
	return c.err()
}

// lex yields the tokens of an expression, of text that cannot be lexed those up to the fault, where the parser ends as well.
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

// operators counts what can nest in an expression.
func operators(query string) (n int) {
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

// regexCost adds up the regular expressions of a request.
type regexCost struct{ bytes, operators, growth int }

// add counts an expression. One that Go refuses costs nothing: it is refused by its parser.
func (c *regexCost) add(pattern string) {
	c.bytes += len(pattern)
	for i := 0; i < len(pattern); i++ {
		if strings.IndexByte(`.[(|*+?{^$`, pattern[i]) >= 0 {
			c.operators++
		} else if pattern[i] == '\\' && i+1 < len(pattern) {
			if i++; 'A' <= pattern[i] && pattern[i] <= 'z' {
				c.operators++
			}
		}
	}
	if c.bytes > maxRegexBytes || c.operators > maxRegexOperators {
		return // it is not even parsed
	}
	if re, err := syntax.Parse(pattern, syntax.Perl|syntax.DotNL); err == nil {
		c.growth += max(0, instructions(re)-len(pattern))
	}
}

// err refuses what is too costly, with the number and the limit.
func (c *regexCost) err() error {
	switch {
	case c.bytes > maxRegexBytes:
		return errkind.New(errkind.Invalid, "the strings and regular expressions have %d bytes or more; at most %d are accepted",
			c.bytes, maxRegexBytes)
	case c.operators > maxRegexOperators:
		return errkind.New(errkind.Invalid, "the strings and regular expressions have %d operators or more; at most %d are accepted",
			c.operators, maxRegexOperators)
	case c.growth > maxRegexGrowth:
		return errkind.New(errkind.Invalid, "repetitions make the regular expressions longer by %d instructions; at most %d are "+
			"accepted", c.growth, maxRegexGrowth)
	}
	return nil
}

// instructions is about how many a regular expression is compiled to.
func instructions(re *syntax.Regexp) int {
	below := 0
	for _, sub := range re.Sub {
		below += instructions(sub)
	}
	switch re.Op {
	case syntax.OpLiteral:
		return len(re.Rune)
	case syntax.OpCharClass:
		return 1 + len(re.Rune)/8 // its ranges are kept beside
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

// CheckReadRegexes refuses a remote read by its regular expressions.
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

package engine

import (
	"context"
	"errors"
	"regexp"

	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/util/strutil"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/inputcost/regexcost"
)

// MaxOperators limits the operators, parentheses and square brackets in a PromQL expression, and
// therefore its nesting depth.
//
// The Prometheus parser, engine and printer recurse over an expression and copy its text at each
// level. No timeout interrupts this, so 10 MB of parentheses would take hours and exhaust memory.
// The limit is far above the size of real queries.
const MaxOperators = 2000

const (
	// maxFormatOperators replaces MaxOperators for formatting, whose running time is cubic in the depth.
	maxFormatOperators = 300
	// maxTokens limits the names, numbers, strings and punctuation marks of a request.
	maxTokens = 200_000
	// maxListItems limits the matchers, label names and arguments of a request. Evaluation compares some
	// of these lists item by item.
	maxListItems = 10_000
	// maxCopiedBytes limits the text that parsing, printing or formatting an expression copies.
	maxCopiedBytes = 256 << 20
	// parseErrorBytes is the cost of one error of the parser, without the names that it quotes.
	parseErrorBytes = 1000
	// quoteCost is how many times more it costs to quote a string than to copy it.
	quoteCost = 16
	// tokenBytes is the memory of a token in the syntax tree.
	tokenBytes = 100
)

var errTooManyItems = errkind.New(errkind.Invalid,
	"query is too long: the request has more than %d matchers, label names and arguments", maxListItems)

// CheckExpressions returns an error if parsing a query or its additional selectors, or applying their
// matchers to one series, would be too expensive. Call it before the PromQL parser. It parses the regular
// expressions, so the caller should hold a concurrency slot.
func CheckExpressions(query string, selectors ...string) error {
	_, err := parsedBytes(query, selectors)
	return err
}

// AdmitExpressions is like CheckExpressions, and also reserves the memory of the parsed expressions. It may wait
// for a large slot. The query must have been admitted.
func (q *Query) AdmitExpressions(ctx context.Context, query string, selectors ...string) error {
	length := len(query)
	for _, s := range selectors {
		length += len(s)
	}
	// The check itself parses the patterns.
	if err := q.slot.makeRoom(ctx, regexcost.MemoryPerByte*int64(length)); err != nil {
		return err
	}
	bytes, err := parsedBytes(query, selectors)
	if err != nil {
		return err
	}
	// The parser cannot be canceled. A timeout is left to the engine, which reports it as Prometheus does.
	if err := ctx.Err(); errors.Is(err, context.Canceled) {
		return err
	}
	return q.slot.holdParsed(ctx, bytes)
}

// AdmitSyntaxTree reserves the memory for encoding the syntax tree of a query, after AdmitExpressions. The
// encoder keeps a copy of each subtree at every level above it.
func (q *Query) AdmitSyntaxTree(ctx context.Context, query string) error {
	s := shapeOf(query)
	return q.slot.holdParsed(ctx, q.slot.parsedBytes+int64(s.depth)*(TextBytes(query)+tokenBytes*int64(s.tokens)))
}

// parsedBytes implements CheckExpressions, and returns the memory of the parsed expressions.
func parsedBytes(query string, selectors []string) (int64, error) {
	var (
		regexes               regexcost.Budget
		tokens, items, copied int
	)
	for _, text := range append([]string{query}, selectors...) {
		s := shapeOf(text)
		if s.operators > MaxOperators {
			return 0, tooManyOperators(s.operators, MaxOperators)
		}
		if tokens += s.tokens; tokens > maxTokens {
			return 0, errkind.New(errkind.Invalid,
				"query is too long: the request has more than %d names, numbers, strings and symbols", maxTokens)
		}
		if items += s.commas; items > maxListItems {
			return 0, errTooManyItems
		}
		if copied += s.depth*len(text) + s.errorBytes; copied > maxCopiedBytes {
			return 0, errkind.New(errkind.Invalid, "query is too complex: parsing it can copy %d bytes; at most %d "+
				"are accepted, so use less nesting or shorter lists of labels", copied, maxCopiedBytes)
		}
		if err := chargeStrings(&regexes, text); err != nil {
			return 0, err
		}
	}
	return regexes.Memory() + tokenBytes*int64(tokens), nil
}

// CheckFormatting returns an error if formatting a query would be too expensive. The formatter prints
// each subexpression once for each level above it.
func CheckFormatting(query string) error {
	s := shapeOf(query)
	if s.operators > maxFormatOperators {
		return tooManyOperators(s.operators, maxFormatOperators)
	}
	// Printing a token takes longer than copying its text, because the printer sorts matchers.
	if s.depth*(s.depth*len(query)+quoteCost*(len(query)+quoteCost*s.tokens)) > maxCopiedBytes {
		return errkind.New(errkind.Invalid, `invalid parameter "query": %d bytes in up to %d levels of nesting are `+
			`too expensive to format; format its parts separately`, len(query), s.depth)
	}
	return nil
}

func tooManyOperators(n, limit int) error {
	return errkind.New(errkind.Invalid, `invalid parameter "query": it has %d operators, parentheses and square `+
		`brackets; at most %d are accepted`, n, limit)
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

// shape holds the properties of a PromQL expression that determine the cost of parsing it.
type shape struct {
	tokens    int // The count stops just above maxTokens.
	commas    int
	operators int // including opening parentheses and opening square brackets
	depth     int // an upper bound on the levels of the syntax tree
	// errorBytes bounds the errors that the parser collects. It can report one error for each pair of labels
	// in on() and group_left(), and it can quote the metric name once for each matcher.
	errorBytes int
}

func shapeOf(text string) (s shape) {
	// level is the text inside a pair of parentheses. Each of its operators can add a level to the tree.
	type level struct{ operators, below int }
	var (
		levels        = []level{{}}
		inBraces      bool
		previous      parser.Item
		nameBytes     int             // of the token before the braces
		list          parser.ItemType // the keyword of the open list of labels, or 0
		matchingNames int             // in the latest on()
	)
	closeLevel := func() {
		inner := levels[len(levels)-1]
		levels = levels[:len(levels)-1]
		outer := &levels[len(levels)-1]
		outer.below = max(outer.below, 1+inner.operators+inner.below)
	}

	for item := range lex(text) {
		if s.tokens++; s.tokens > maxTokens {
			break
		}
		switch typ := item.Typ; {
		case typ == parser.COMMENT:
			continue
		case typ == parser.LEFT_BRACE:
			inBraces, nameBytes = true, len(previous.Val)
		case typ == parser.RIGHT_BRACE:
			inBraces = false
		case typ == parser.COMMA:
			s.commas++
		case inBraces:
			s.errorBytes += quoteCost * nameBytes
		case typ == parser.LEFT_PAREN:
			s.operators++
			levels = append(levels, level{})
			if list = previous.Typ; list == parser.ON {
				matchingNames = 0
			}
		case typ == parser.RIGHT_PAREN && len(levels) > 1:
			list = 0
			closeLevel()
		case typ == parser.LEFT_BRACKET, typ.IsOperator():
			s.operators++
			levels[len(levels)-1].operators++
		}

		// Commas count as names too. A name may be a keyword, so it can have almost any type.
		switch list {
		case parser.ON:
			matchingNames++
		case parser.GROUP_LEFT, parser.GROUP_RIGHT:
			s.errorBytes += matchingNames * (parseErrorBytes/4 + quoteCost*len(item.Val))
		}
		previous = item
	}

	for len(levels) > 1 {
		closeLevel()
	}
	s.depth = 1 + levels[0].operators + levels[0].below
	return s
}

// chargeStrings charges the strings of a PromQL expression to a budget.
func chargeStrings(budget *regexcost.Budget, text string) error {
	var previous parser.ItemType
	for item := range lex(text) {
		if item.Typ == parser.STRING {
			value, _ := strutil.Unquote(item.Val) // The parser reports an invalid string.
			var err error
			switch {
			case previous == parser.EQL_REGEX, previous == parser.NEQ_REGEX:
				err = budget.AddMatcher(value)
			case previous == parser.EQL, previous == parser.NEQ, regexp.QuoteMeta(value) == value:
				err = budget.AddLiteral(value)
			default: // The lexer cannot determine which argument is the pattern of label_replace.
				err = budget.Add(regexcost.Anchor(value))
			}
			if err != nil {
				return err
			}
		}
		if item.Typ != parser.COMMENT {
			previous = item.Typ
		}
	}
	return nil
}

// CheckReadRegexes is like CheckExpressions, for the queries of a remote read request.
// It returns the memory of the parsed matchers.
func CheckReadRegexes(queries []*prompb.Query) (int64, error) {
	var budget regexcost.Budget
	matchers := 0
	for _, query := range queries {
		if matchers += len(query.Matchers); matchers > maxListItems {
			return 0, errTooManyItems
		}
		for _, m := range query.Matchers {
			if m.Type != prompb.LabelMatcher_RE && m.Type != prompb.LabelMatcher_NRE {
				continue
			}
			if err := budget.AddMatcher(m.Value); err != nil {
				return 0, err
			}
		}
	}
	return budget.Memory(), nil
}

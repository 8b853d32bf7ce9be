package amconfig

import (
	"fmt"
	"log/slog"
	"regexp"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"
	"sync"

	"github.com/prometheus/alertmanager/featurecontrol"
	"github.com/prometheus/alertmanager/matcher/compat"
	"github.com/prometheus/alertmanager/pkg/labels"

	"github.com/duramendb/duramen/tenant/inputcost/regexcost"
)

const (
	maxMatchers     = 5000     // in a configuration
	maxMatcherBytes = 16 << 10 // of one string with matchers
	// maxFilterBytes limits the memory of a matcher from ParseMatcher, and thereby the time to compile it.
	maxFilterBytes = 8 << 20

	// These constants estimate memory in bytes.
	matcherBytes    = 150
	patternBytes    = 2 << 10
	patternByteCost = 300 // while a pattern is analyzed
)

// enableUTF8 selects the default syntax of the Alertmanager server. The library offers only a process-wide
// switch, and accepts only classic label names without it.
var enableUTF8 = sync.OnceValue(func() bool {
	compat.InitFromFlags(slog.New(slog.DiscardHandler), featurecontrol.NoopFlags{})
	return true
})

// ParseMatcher parses one matcher, such as severity=~"warning|info". Errors are of the kind errkind.Invalid.
// The cost of one matcher is bounded. The caller must limit the number of matchers.
func ParseMatcher(text string) (_ *labels.Matcher, err error) {
	memory := &reservation{reserve: func(int64) error { return nil }}
	defer memory.finish(&err)
	if len(text) > maxMatcherBytes {
		return nil, errLongMatcher
	}
	var budget patternBudget
	if err := budget.add(1, patternsOf(text, []string{text}), memory); err != nil {
		return nil, err
	}
	if budget.bytes() > maxFilterBytes {
		return nil, fmt.Errorf("compiled regular expression exceeds the limit of %d bytes", maxFilterBytes)
	}
	enableUTF8()
	return compat.Matcher(text, "api")
}

// AddPattern charges the regular expression of a matcher to budget, and returns its regexcost.Steps.
func AddPattern(budget *regexcost.Budget, pattern string) (steps int, _ error) {
	anchored := "^(?:" + pattern + ")$"
	if err := budget.AddMatcher(anchored); err != nil {
		return 0, err
	}
	// A pattern such as a)|(b would escape from the anchors, and be tried at each position.
	if _, err := syntax.Parse(pattern, syntax.Perl); err != nil {
		return 0, err
	}
	return regexcost.Steps(anchored), nil
}

// patternBudget adds up the cost of matchers.
type patternBudget struct {
	compiling                 regexcost.Budget
	matchers, patterns, steps int
}

// addList charges a string with comma-separated matchers.
func (b *patternBudget) addList(text string, memory *reservation) error {
	if len(text) > maxMatcherBytes {
		return errLongMatcher
	}
	parts := splitClassic(text)
	return b.add(len(parts), patternsOf(text, parts), memory)
}

func (b *patternBudget) add(matchers int, patterns []string, memory *reservation) error {
	if b.matchers += matchers; b.matchers > maxMatchers {
		return fmt.Errorf("the total number of matchers exceeds the limit of %d", maxMatchers)
	}
	for _, pattern := range patterns {
		if len(pattern) > maxMatcherBytes {
			return errLongMatcher
		}
		if err := memory.borrow(patternByteCost * int64(len(pattern))); err != nil {
			return err
		}
		b.patterns++
		anchored := "^(?:" + pattern + ")$"
		if err := b.compiling.Add(anchored); err != nil {
			return err
		}
		if _, err := syntax.Parse(pattern, syntax.Perl); err != nil {
			anchored = ".*(?:" + anchored + ")" // A pattern such as a)|(b escapes from the anchors.
		}
		if b.steps += regexcost.Steps(anchored); b.steps > regexcost.MaxSteps {
			return fmt.Errorf("regular expressions exceed the limit of %d steps for one alert; use fewer wildcards",
				regexcost.MaxSteps)
		}
	}
	return nil
}

// bytes estimates the memory of the matchers. The work includes the tables of one-pass matchers.
func (b *patternBudget) bytes() int64 {
	return 2*b.compiling.Memory() + int64(b.compiling.Work()+b.matchers*matcherBytes+b.patterns*patternBytes)
}

const (
	quotedString = `"(?:\\.|[^"\\])*"`
	spaces       = `\s\v\x{85}\pZ`
)

// utf8Operand skips a quoted string, or captures the operand of =~ or !~ in the UTF-8 syntax.
var utf8Operand = regexp.MustCompile(
	`(?s)` + quotedString + `|[=!]~[` + spaces + `]*(` + quotedString + `|[^` + spaces + `{}!=~,\\"'\x60]+)`)

// patternsOf returns the regular expressions that Alertmanager may compile for text, without compiling them.
// Alertmanager runs two parsers, which split and unescape the text differently. parts holds the matchers
// according to the classic parser.
func patternsOf(text string, parts []string) (patterns []string) {
	for _, part := range parts {
		if i := strings.IndexAny(part, "=!"); i >= 0 && strings.HasPrefix(part[i+1:], "~") {
			if equality, err := labels.ParseMatcher("name= " + part[i+2:]); err == nil {
				patterns = append(patterns, equality.Value)
			}
		}
	}

	var others []string
	for _, match := range utf8Operand.FindAllStringSubmatch(text, -1) {
		if unquoted, err := strconv.Unquote(match[1]); err == nil {
			others = append(others, unquoted)
		} else if match[1] != "" && match[1][0] != '"' {
			others = append(others, match[1])
		}
	}
	if slices.Equal(patterns, others) {
		return patterns
	}
	return append(patterns, others...)
}

// splitClassic splits a list of matchers at the same commas as the classic parser.
func splitClassic(text string) (parts []string) {
	text = string([]rune(text)) // The parser replaces invalid UTF-8.
	text = strings.TrimSuffix(strings.TrimPrefix(text, "{"), "}")
	start, quotes, backslashes := 0, 0, 0
	for i, c := range []byte(text) {
		switch {
		case c == ',' && quotes%2 == 0:
			parts = append(parts, text[start:i])
			start = i + 1
		case c == ',': // A comma does not end an escape sequence.
		case c == '\\':
			backslashes++
		case c == '"' && backslashes%2 == 0:
			quotes++
		default:
			backslashes = 0
		}
	}
	return append(parts, strings.TrimSpace(text[start:]))
}

// Package regexcost bounds the CPU time and the memory that a client's regular expression can use.
//
// Neither compiling a pattern nor matching one value can be canceled, and the length of a pattern
// does not bound either cost. The package therefore estimates both in advance. Budget is the entry
// point. docs/concepts/isolation.md explains the design.
//
// The cost of compiling is measured in work. One unit of work is about one nanosecond of CPU time,
// or one allocated byte. The cost of matching is measured in steps. A step runs one instruction of
// the compiled program at one position of the value.
package regexcost

import (
	"regexp/syntax"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// maxBytes limits the total length of the patterns. A dashboard variable with 15,000 hosts that is
	// used twice has 1.4 million characters.
	maxBytes = 2 << 20
	// maxOperators limits the total number of metacharacters. Each takes 150 bytes when parsed.
	maxOperators = 250_000
	// maxGrowth limits the instructions that repetitions such as a{1000} add to the one per character.
	maxGrowth = 100_000
	// maxWork limits the work that is not proportional to the length of the patterns.
	maxWork = 400_000_000

	// MemoryPerByte is the memory of the compiled instruction for one byte of a pattern.
	MemoryPerByte = 50
	// operatorBytes is the additional memory of a metacharacter.
	operatorBytes = 150

	// ValueBytes is the length of the value for which steps are counted. It is the default of
	// max_label_value_length.
	ValueBytes = 4096
	// MaxSteps limits the steps for one value.
	MaxSteps = 20_000_000
)

// flags are the parser flags of Prometheus' label matchers.
const flags = syntax.Perl | syntax.DotNL

// Budget adds up the cost of the regular expressions in one request. Go's own size limit is not
// enough, because a request can contain thousands of patterns. The zero value is ready to use.
type Budget struct {
	bytes, operators, growth, work, steps int

	threadBytes int64 // of the pattern that needs the most
	capturesErr error
}

// Anchor returns the text that PromQL's label_replace compiles for a pattern. The result can be valid even if
// the pattern is not, as for ")(".
func Anchor(pattern string) string { return "^(?s:" + pattern + ")$" }

// IsLiteralList reports whether a pattern has no metacharacter other than "|". A label matcher looks up
// the alternatives of such a pattern in a set, without parsing or compiling it.
func IsLiteralList(pattern string) bool { return !strings.ContainsAny(pattern, `\.+*?()[]{}^$`) }

// Add charges the cost of passing exactly this text to regexp.Compile. It returns an errkind.Invalid error if
// the total exceeds a limit. The caller must not compile the pattern in that case. Add does not report syntax
// errors.
func (b *Budget) Add(pattern string) error {
	b.add(pattern)
	return b.err()
}

// AddMatcher is like Add, for the pattern of a label matcher. It also charges the cost of matching one value.
func (b *Budget) AddMatcher(pattern string) error {
	if IsLiteralList(pattern) {
		b.operators += strings.Count(pattern, "|")
		return b.AddLiteral(pattern)
	}
	if re, foldsCase := b.add(pattern); re != nil {
		b.work += printWork(re, foldsCase) + expansionOf(re).totalWork
		b.steps += matchCostOf(re).steps
	}
	return b.err()
}

// AddLiteral charges a string that is not compiled, such as the value of an equality matcher.
func (b *Budget) AddLiteral(text string) error {
	b.bytes += len(text)
	return b.err()
}

// Work returns the work that is not proportional to the length of the patterns.
func (b *Budget) Work() int { return b.work }

// Memory returns the approximate number of bytes that the compiled patterns keep, and that one match needs.
func (b *Budget) Memory() int64 {
	return MemoryPerByte*int64(b.bytes+b.growth) + operatorBytes*int64(b.operators) + b.threadBytes
}

// add returns the parsed pattern. It returns nil if the pattern is a literal, is invalid or exceeds a
// limit. Each stage runs only if the previous stage has bounded its cost.
func (b *Budget) add(pattern string) (_ *syntax.Regexp, foldsCase bool) {
	if b.AddLiteral(pattern) != nil {
		return nil, false
	}

	text := scan(pattern)
	b.operators += text.operators
	b.work += text.work
	if text.operators == 0 || b.err() != nil {
		return nil, false
	}

	re, err := syntax.Parse(pattern, flags)
	if err != nil {
		return nil, false
	}
	instructions := Instructions(re)
	b.capturesErr = checkCaptures(re, instructions)
	if b.growth += max(0, instructions-len(pattern)); b.err() != nil {
		return nil, false
	}

	b.threadBytes = max(b.threadBytes, captureBytes*int64(re.MaxCap())*int64(instructions))
	b.work += onePassWork(re)
	return re, text.foldsCase
}

func (b *Budget) err() error {
	switch {
	case b.bytes > maxBytes:
		return errkind.New(errkind.Invalid,
			"query is too long: the request's strings and regular expressions have at least %d bytes; at most %d "+
				"are accepted", b.bytes, maxBytes)
	case b.operators > maxOperators:
		return errkind.New(errkind.Invalid,
			"query is too complex: the request's strings and regular expressions have at least %d regex operators; "+
				"at most %d are accepted", b.operators, maxOperators)
	case b.growth > maxGrowth:
		return errkind.New(errkind.Invalid,
			"regular expressions are too large: repetitions such as x{100} expand to %d extra compiled instructions; "+
				"at most %d are accepted, so use smaller repeat counts", b.growth, maxGrowth)
	case b.work > maxWork:
		return errkind.New(errkind.Invalid,
			"regular expressions are too expensive to compile: the estimated cost is at least %d; at most %d is "+
				"accepted, so use less nesting, and fewer negated or Unicode character classes", b.work, maxWork)
	case b.steps > MaxSteps:
		return errkind.New(errkind.Invalid,
			"regular expressions are too expensive to match: one label value can take %d steps; at most %d are "+
				"accepted, so use fewer wildcards such as .*", b.steps, MaxSteps)
	}
	return b.capturesErr
}

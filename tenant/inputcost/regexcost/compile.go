package regexcost

import (
	"math"
	"regexp/syntax"
	"unicode"
)

// Instructions returns the approximate number of instructions that re compiles to.
func Instructions(re *syntax.Regexp) int {
	below := 0
	for _, sub := range re.Sub {
		below += Instructions(sub)
	}
	switch re.Op {
	case syntax.OpLiteral:
		return len(re.Rune)
	case syntax.OpCharClass:
		return 1 + len(re.Rune)/8 // The character ranges take additional memory.
	case syntax.OpRepeat:
		// The parser does not limit the repetitions inside of x{0}, so the product could overflow.
		return min(max(re.Min, re.Max, 1)*(below+1), math.MaxInt32)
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

// printWork returns the work of printing the classes of re and parsing them again, which Prometheus does
// for each matcher. The printer visits each character of a class, so even [^/] takes milliseconds.
func printWork(re *syntax.Regexp, foldsCase bool) (work int) {
	if re.Op == syntax.OpCharClass {
		for i := 0; i < len(re.Rune); i += 2 {
			work += foldWork*foldable(re.Rune[i], re.Rune[i+1]) + rangeWork
		}
		// The parser visits the printed ranges again. For a negated class, these are the gaps.
		if n := len(re.Rune); foldsCase && n > 0 && re.Rune[0] == 0 && re.Rune[n-1] == unicode.MaxRune {
			work = max(work, foldWork*foldable(0, unicode.MaxRune))
		} else if foldsCase {
			work *= 2
		}
	}
	for _, sub := range re.Sub {
		work += printWork(sub, foldsCase)
	}
	return work
}

const (
	// maxExpansion is the number of strings above which Prometheus stops expanding a subexpression.
	maxExpansion = 256
	// stringWork is the work of one string in an expansion, without its bytes.
	stringWork = 400
)

// expansion describes how Prometheus replaces a subexpression such as [ab][cd] with the strings that it matches.
type expansion struct {
	count  int // of the resulting strings; 0 if the attempt fails
	length int // of the longest string
	built  int // the strings that one attempt builds, including intermediate ones
	// totalWork includes the attempts for all subexpressions, because Prometheus tries them after a failure.
	totalWork int
}

func expansionOf(re *syntax.Regexp) expansion {
	switch re.Op {
	case syntax.OpLiteral, syntax.OpEmptyMatch, syntax.OpBeginText, syntax.OpEndText:
		return expansion{count: 1, length: len(string(re.Rune)), built: 1}
	case syntax.OpCharClass:
		n := 0
		for i := 0; i < len(re.Rune); i += 2 {
			n += int(re.Rune[i+1]-re.Rune[i]) + 1
		}
		if n <= maxExpansion {
			return expansion{count: n, length: 1, built: n}
		}
	case syntax.OpCapture:
		return expansionOf(re.Sub[0])
	case syntax.OpConcat, syntax.OpAlternate:
		return expandList(re)
	default:
	}
	return expansion{}
}

// expandList returns the expansion of a concatenation or an alternation.
func expandList(re *syntax.Regexp) (e expansion) {
	failed := false
	for i, sub := range re.Sub {
		next := expansionOf(sub)
		e.totalWork += next.totalWork
		switch {
		case failed:
		case re.Op == syntax.OpAlternate:
			e.built += next.built
			e.count += next.count
			e.length = max(e.length, next.length)
			failed = next.count == 0
		case next.count == 0:
			e.built += next.built
			e.length += next.length
			failed = i > 1 // Prometheus skips a leading anchor and a leading wildcard.
		default:
			prefixes := min(max(e.count, 1), maxExpansion/next.count+1)
			e.built += prefixes * next.built
			e.count = prefixes * next.count
			e.length += next.length
		}
		failed = failed || e.count > maxExpansion
		e.built = min(e.built, maxWork)
	}

	// Prometheus makes two attempts. The limit prevents an overflow.
	e.totalWork = min(e.totalWork+e.built*(stringWork+2*e.length), 2*maxWork)
	if failed {
		e.count = 0
	}
	return e
}

const (
	// maxOnePass is the program size from which package regexp builds no one-pass matcher.
	maxOnePass = 1000
	// mergeWork is the work of merging one range into a list of ranges.
	mergeWork = 40
)

// onePassWork returns the work of building a one-pass matcher. For each instruction that reads a
// character, package regexp merges the ranges of all characters that can follow. This takes cubic time
// for a pattern such as a?b?c?.
func onePassWork(re *syntax.Regexp) (work int) {
	if re = re.Simplify(); literalCharacters(re) >= maxOnePass {
		return 0
	}
	program, err := syntax.Compile(re)
	if err != nil || len(program.Inst) >= maxOnePass {
		return 0
	}

	// ranges[pc] counts the ranges that can be read first at pc. visited[pc] is the pass that reached pc last.
	ranges, visited := make([]int, len(program.Inst)), make([]int, len(program.Inst))
	var pass, distinct int
	var visit func(pc uint32) int
	visit = func(pc uint32) int {
		if visited[pc] == pass {
			return ranges[pc]
		}
		visited[pc] = pass
		switch inst := &program.Inst[pc]; inst.Op {
		case syntax.InstAlt, syntax.InstAltMatch:
			both := visit(inst.Out) + visit(inst.Arg)
			ranges[pc] = min(both, distinct)
		case syntax.InstCapture, syntax.InstNop, syntax.InstEmptyWidth:
			ranges[pc] = visit(inst.Out)
		default:
			ranges[pc] = len(inst.Rune)/2 + 1
			distinct += ranges[pc]
		}
		work += mergeWork * ranges[pc]
		return ranges[pc]
	}

	starts := make([]bool, len(program.Inst))
	starts[program.Start] = true
	for _, inst := range program.Inst {
		if len(inst.Rune) > 0 {
			starts[inst.Out] = true
		}
	}
	for pc := range uint32(len(starts)) { //nolint:gosec // The program is smaller than maxOnePass.
		if starts[pc] {
			pass, distinct = pass+1, 0
			visit(pc)
		}
	}
	return work
}

// literalCharacters returns the total length of the literals in re. Each character needs one instruction.
func literalCharacters(re *syntax.Regexp) (n int) {
	if re.Op == syntax.OpLiteral {
		return len(re.Rune)
	}
	for _, sub := range re.Sub {
		n += literalCharacters(sub)
	}
	return n
}

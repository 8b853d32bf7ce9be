package regexcost

import (
	"regexp/syntax"
	"slices"
)

// Steps returns an upper bound on the steps that a label matcher needs for a value of ValueBytes. The
// bound grows at most in proportion for longer values. The pattern must have passed a Budget, because
// Steps parses it. An invalid pattern needs no steps.
func Steps(pattern string) int {
	re, err := syntax.Parse(pattern, flags)
	if err != nil {
		return 0
	}
	return matchCostOf(re).steps
}

// matchCost holds upper bounds for matching a subexpression against a value of ValueBytes.
//
// Package regexp runs each instruction at most once per position. The product of program size and value
// length is therefore a bound. It would reject long lists of host names, although most of their
// instructions can run at only one position.
type matchCost struct {
	steps int // if matching starts at one position
	ends  int // the number of positions at which such a match can end
	width int // the steps per position if matching starts at every position
}

func matchCostOf(re *syntax.Regexp) matchCost {
	switch re.Op {
	case syntax.OpLiteral:
		// Overlapping attempts start at different occurrences of the first character.
		c := matchCost{steps: len(re.Rune), ends: 1, width: 1}
		for _, r := range re.Rune {
			if r == re.Rune[0] {
				c.width++
			}
		}
		return c
	case syntax.OpConcat:
		c := matchCost{ends: 1}
		for _, sub := range re.Sub {
			c = c.then(matchCostOf(sub))
		}
		return c
	case syntax.OpAlternate:
		return alternationCost(re.Sub)
	case syntax.OpCapture:
		return instruction().then(matchCostOf(re.Sub[0])).then(instruction())
	case syntax.OpQuest:
		return matchCostOf(re.Sub[0]).optional()
	case syntax.OpStar, syntax.OpPlus:
		return matchCostOf(re.Sub[0]).loop()
	case syntax.OpRepeat:
		c, sub := matchCost{ends: 1}, matchCostOf(re.Sub[0])
		for range re.Min {
			c = c.then(sub)
		}
		if re.Max < 0 {
			return c.then(sub.loop())
		}
		tail := matchCost{ends: 1}
		for range re.Max - re.Min {
			tail = sub.then(tail).optional()
		}
		return c.then(tail)
	default:
		return instruction()
	}
}

func instruction() matchCost { return matchCost{steps: 1, ends: 1, width: 1} }

// then returns the cost of c followed by next.
func (c matchCost) then(next matchCost) matchCost {
	return matchCost{
		steps: c.steps + min(c.ends*next.steps, ValueBytes*next.width),
		ends:  min(c.ends*next.ends, ValueBytes),
		width: c.width + next.width,
	}
}

func (c matchCost) optional() matchCost {
	return matchCost{steps: c.steps + 1, ends: c.ends + 1, width: c.width + 1}
}

func (c matchCost) loop() matchCost {
	// If x can match the empty string, x* compiles to (x+)?.
	if c.steps > 1 {
		return matchCost{ends: ValueBytes}.then(c.optional()).optional()
	}
	return matchCost{ends: ValueBytes}.then(c.optional())
}

// alternative is a branch of an alternation, with the literal that it starts with.
type alternative struct {
	matchCost

	prefix []rune
}

func alternationCost(branches []*syntax.Regexp) (c matchCost) {
	var exact, folded []alternative
	for _, re := range branches {
		a := alternative{matchCost: matchCostOf(re)}
		for re.Op == syntax.OpConcat || re.Op == syntax.OpCapture {
			re = re.Sub[0]
			c.steps++
		}
		if re.Op == syntax.OpLiteral {
			a.prefix = re.Rune
		}
		if re.Flags&syntax.FoldCase == 0 {
			exact = append(exact, a)
		} else {
			folded = append(folded, a)
		}
		c.steps += 1 + len(a.prefix)
		c.width += 1 + a.width
	}

	for _, list := range [][]alternative{exact, folded} {
		steps, ends := costliestChain(list)
		c.steps += steps
		c.ends = min(c.ends+ends, ValueBytes)
	}
	return c
}

// costliestChain returns the largest total cost of alternatives whose literals can match at the same
// position. Two literals can both match only if one is a prefix of the other. It sorts the list.
func costliestChain(list []alternative) (steps, ends int) {
	slices.SortFunc(list, func(a, b alternative) int { return slices.Compare(a.prefix, b.prefix) })
	var chain []alternative // Each element includes the cost of the previous elements.
	for _, a := range list {
		for ; len(chain) > 0; chain = chain[:len(chain)-1] {
			last := chain[len(chain)-1]
			if n := len(last.prefix); n <= len(a.prefix) && slices.Equal(last.prefix, a.prefix[:n]) {
				a.steps += last.steps
				a.ends += last.ends
				break
			}
		}
		chain = append(chain, a)
		steps, ends = max(steps, a.steps), max(ends, a.ends)
	}
	return steps, ends
}

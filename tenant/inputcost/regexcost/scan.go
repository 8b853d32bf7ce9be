package regexcost

import (
	"strconv"
	"strings"
	"unicode/utf8"
)

// Package regexp/syntax visits each character of a class in this range to find its other cases.
const minFold, maxFold = 'A', 0x1e943

// These constants are amounts of work. They cover three parses: one by Budget and two by Prometheus.
const (
	foldWork  = 25  // for finding the other cases of one character
	rangeWork = 200 // for sorting one range of a class
	nodeWork  = 100 // for visiting one node of the syntax tree
)

// unicodeRanges is the number of ranges in the largest Unicode class, with its other cases.
const unicodeRanges = 1500

// textCost is the part of a pattern's cost that is known without parsing.
type textCost struct {
	operators int
	work      int
	foldsCase bool // true if the flag i occurs
}

// branch is the size of one alternative in a pattern.
type branch struct{ nodes, characters int }

// group is an open parenthesis, or the whole pattern.
type group struct {
	current, largest branch
	alternatives     int // completed so far
	// visitWork is the work of one pass over the group. The parser repeats the pass for each enclosing group.
	visitWork int
}

// scanner reads a pattern once. It must split valid patterns into the same tokens as regexp/syntax.
type scanner struct {
	textCost

	rest      string
	group     group
	enclosing []group

	// These fields bound the work of removing common literal prefixes. See endBranch.
	alternatives int
	levelWork    int // of one level
	literalWork  int // if each level removes one character
}

// scan bounds the work of parsing a pattern, in time proportional to its length.
func scan(pattern string) textCost {
	s := scanner{rest: pattern}
	for s.rest != "" && s.operators <= maxOperators {
		s.token()
	}
	for len(s.enclosing) > 0 {
		s.closeGroup()
	}
	s.endGroup()
	s.work += min(s.literalWork, s.alternatives*s.levelWork)
	return s.textCost
}

func (s *scanner) token() {
	switch c := s.rest[0]; {
	case c == '(':
		s.openGroup()
	case c == ')' && len(s.enclosing) > 0:
		s.rest = s.rest[1:]
		s.closeGroup()
	case c == '|':
		s.rest = s.rest[1:]
		s.operators++
		s.endBranch()
	case c == '[':
		s.class()
		s.addNode()
	case strings.IndexByte(".*+?{^$", c) >= 0:
		s.rest = s.rest[1:]
		s.addNode()
	case c != '\\':
		s.rest = s.rest[1:]
		s.addCharacters(1)
	case strings.HasPrefix(s.rest, `\Q`):
		var quoted string
		quoted, s.rest, _ = strings.Cut(s.rest[2:], `\E`)
		s.addCharacters(len(quoted))
	case s.namedClass():
		s.addNode()
	case len(s.rest) > 1 && strings.IndexByte("AbBz", s.rest[1]) >= 0:
		s.rest = s.rest[2:]
		s.addNode()
	default:
		s.character()
		s.addCharacters(1)
	}
}

func (s *scanner) addNode() {
	s.operators++
	s.group.current.nodes++
	s.group.visitWork += nodeWork
}

func (s *scanner) addCharacters(n int) {
	s.group.current.characters += n
	s.group.visitWork += 3 * utf8.UTFMax * n
}

func (s *scanner) addRanges(n int) {
	s.work += n * rangeWork
	s.group.visitWork += n * rangeWork
}

// openGroup also handles flags such as (?i), which count as a group of their own.
func (s *scanner) openGroup() {
	s.rest = s.rest[1:]
	s.addNode()
	if flags, ok := strings.CutPrefix(s.rest, "?"); ok {
		s.rest = strings.TrimLeft(flags, "imsU-")
		s.foldsCase = s.foldsCase || strings.Contains(flags[:len(flags)-len(s.rest)], "i")
	}
	s.enclosing = append(s.enclosing, s.group)
	s.group = group{}
}

func (s *scanner) closeGroup() {
	size, last := s.endGroup(), len(s.enclosing)-1
	visitWork := s.group.visitWork
	s.work += visitWork

	s.group, s.enclosing = s.enclosing[last], s.enclosing[:last]
	s.group.visitWork += visitWork
	s.group.current.nodes += size.nodes
	s.group.current.characters += size.characters
}

// endGroup returns the size of the group's largest alternative.
func (s *scanner) endGroup() branch {
	if s.group.alternatives == 0 {
		return s.group.current
	}
	s.endBranch()
	return s.group.largest
}

// endBranch ends an alternative. The parser removes the common prefixes of alternatives level by level, and
// visits the rest of each alternative at each level. A level removes a node or at least one character. Levels
// of the second kind are also limited by the number of alternatives.
func (s *scanner) endBranch() {
	g, b := &s.group, s.group.current
	perLevel := min(b.nodes*nodeWork/2+b.characters, maxWork)
	s.work += min(2*b.nodes*perLevel, maxWork)
	s.literalWork += min(b.characters*perLevel/2, maxWork)
	s.levelWork = min(s.levelWork+perLevel, maxWork)
	s.alternatives++

	g.largest = branch{max(g.largest.nodes, b.nodes), max(g.largest.characters, b.characters)}
	g.current = branch{}
	g.alternatives++
	g.visitWork += nodeWork
}

// class reads a character class in square brackets.
func (s *scanner) class() {
	s.rest = strings.TrimPrefix(s.rest[1:], "^")
	for first := true; s.rest != "" && (first || s.rest[0] != ']'); first = false {
		if s.posixClass() || s.namedClass() {
			continue
		}
		lo := s.character()
		hi := lo
		if len(s.rest) > 1 && s.rest[0] == '-' && s.rest[1] != ']' {
			s.rest = s.rest[1:]
			hi = s.character()
		}
		s.addRanges(1)
		if s.foldsCase {
			n := foldable(lo, hi)
			s.work += 6 * n * foldWork // Each of the three parses finds the other cases, and appends them.
			s.addRanges(min(n, unicodeRanges))
		}
	}
	s.rest = strings.TrimPrefix(s.rest, "]")
}

// asciiRanges stands for the work of an ASCII class such as \w, whose characters may need case folding.
const asciiRanges = 16

// posixClass reads a class such as [:alpha:], and reports whether there was one.
func (s *scanner) posixClass() bool {
	name, ok := strings.CutPrefix(s.rest, "[:")
	if !ok {
		return false
	}
	end := strings.Index(name[:min(len(name), len("^xdigit:]"))], ":]")
	if end < 0 {
		s.work += 3 * len(name) // The parser searches the rest of the pattern.
		return false
	}
	s.rest = name[end+2:]
	s.addRanges(asciiRanges)
	return true
}

// namedClass reads a class such as \d or \p{Greek}, and reports whether there was one.
func (s *scanner) namedClass() bool {
	if len(s.rest) < 2 || s.rest[0] != '\\' {
		return false
	}
	switch s.rest[1] {
	case 'd', 'D', 's', 'S', 'w', 'W':
		s.rest = s.rest[2:]
		s.addRanges(asciiRanges)
	case 'p', 'P':
		s.rest = s.rest[2:]
		s.argument(1)
		s.addRanges(unicodeRanges)
	default:
		return false
	}
	return true
}

// argument reads the text in braces. If no brace follows, it reads n bytes.
func (s *scanner) argument(n int) (text string) {
	if inner, ok := strings.CutPrefix(s.rest, "{"); ok {
		text, s.rest, _ = strings.Cut(inner, "}")
		return text
	}
	n = min(n, len(s.rest))
	text, s.rest = s.rest[:n], s.rest[n:]
	return text
}

// character reads one character, which may be escaped. An escape such as \n counts as its letter.
func (s *scanner) character() rune {
	var escaped bool
	s.rest, escaped = strings.CutPrefix(s.rest, `\`)
	r, size := utf8.DecodeRuneInString(s.rest)
	s.rest = s.rest[size:]

	switch {
	case escaped && r == 'x':
		n, _ := strconv.ParseInt(s.argument(2), 16, 32) // The parser stops at an invalid number.
		return rune(n)
	case escaped && '0' <= r && r <= '7':
		r -= '0'
		for i := 0; i < 2 && s.rest != "" && '0' <= s.rest[0] && s.rest[0] <= '7'; i++ {
			r = 8*r + rune(s.rest[0]-'0')
			s.rest = s.rest[1:]
		}
	}
	return r
}

// foldable returns how many characters in [lo, hi] may have another case.
func foldable(lo, hi rune) int { return max(0, int(min(hi, maxFold))-int(max(lo, minFold))+1) }

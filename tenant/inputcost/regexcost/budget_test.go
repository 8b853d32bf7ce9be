package regexcost

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"regexp/syntax"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/cputime"
	"github.com/duramendb/duramen/test/testseed"
)

// join returns n copies of format. Each "@" becomes a character that is unique to the copy.
func join(n int, format, separator string) string {
	parts := make([]string, n)
	for i := range parts {
		parts[i] = strings.ReplaceAll(format, "@", string(rune(0x20000+2*i)))
	}
	return strings.Join(parts, separator)
}

// requireBounded grows a pattern until the budget rejects it, and checks the real cost of each size.
// Patterns stay short, so that the cost that is proportional to their length hides nothing.
func requireBounded(t *testing.T, pattern func(n int) string) {
	t.Helper()
	const maxLength, maxTime, maxAllocated = 128 << 10, 1500 * time.Millisecond, 600 << 20

	for n, accepted := 1, true; accepted && len(pattern(n)) <= maxLength; n *= 3 {
		text := pattern(n)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		began := cputime.Used()

		var b Budget
		if accepted = b.AddMatcher(text) == nil; accepted {
			if m, err := labels.NewFastRegexMatcher(text); err == nil {
				m.MatchString(strings.Repeat("a", ValueBytes))
			}
		}

		used := cputime.Used() - began
		runtime.ReadMemStats(&after)
		if testseed.Long() { // The suite thorough calibrates the budget.
			require.Less(t, used, maxTime, "size %d of %#q: %+v", n, pattern(2), b)
		}
		require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(maxAllocated), "size %d of %#q", n, pattern(2))
	}
}

func TestBudgetBoundsKnownAmplifications(t *testing.T) {
	repeat := strings.Repeat
	for name, pattern := range map[string]func(n int) string{
		"folded ranges":       func(n int) string { return "(?i)" + repeat(`[B-\x{1E942}]`, n) },
		"one folded class":    func(n int) string { return `\Q[\E(?si:[]` + repeat("\\102-\U0001E942", n) + "])" },
		"negated classes":     func(n int) string { return repeat(`[^/]`, n) },
		"Unicode classes":     func(n int) string { return "(?i)[" + repeat(`\p{Ll}`, n) + "]" },
		"open POSIX classes":  func(n int) string { return "[" + repeat("[:", n) + "a]" },
		"common prefix":       func(n int) string { return repeat(".", n) + "a|" + repeat(".", n) + "b" },
		"nested alternatives": func(n int) string { return join(n, "(?:@x|", "") + repeat(")", n) },
		"nested classes":      func(n int) string { return repeat("(?:", n) + `\pL` + join(n, "|@)", "") },
		"long expansion":      func(n int) string { return "[a-p][a-p]" + repeat("(a)", n) },
		"many expansions":     func(n int) string { return join(n, "@[a-p][a-p]", "|") },
		"capture groups":      func(n int) string { return "[a-p][a-p](" + join(n, "([a-p]|@)", "|") + ")" },
		"optional classes":    func(n int) string { return join(n, "@?", "") + `\p{Lu}` },
		"overflow": func(n int) string {
			return repeat("(?:(?:", 7) + "b" + repeat("){0}){1000}", 7) + repeat("a{1000}", n)
		},
		"wildcards":           func(n int) string { return repeat("(?:.*.?){100}", n) + "[#%]" },
		"overlapping literal": func(n int) string { return ".*(" + join(n, "("+repeat("a", 200)+"@)", "|") + ")b*" },
	} {
		t.Run(name, func(t *testing.T) { requireBounded(t, pattern) })
	}
}

// Package regexp reuses the threads of one pattern for other patterns, with the room for its capture groups.
func TestCaptureGroupsDoNotMultiplyThreads(t *testing.T) {
	value := strings.Repeat("#", 1<<16) // A value below the shortest match starts no thread.
	for _, threads := range []int{600, 5000, 10_000, 50_000} {
		wide := "a*(?:" + join(threads, "@x", "|") + ")"
		for groups := 4; groups <= 4096; groups *= 4 {
			var accepted []*regexp.Regexp
			for _, pattern := range []string{strings.Repeat("(b)", groups) + strings.Repeat("c+", threads), wide} {
				if new(Budget).Add(pattern) == nil {
					accepted = append(accepted, regexp.MustCompile(Anchor(pattern)))
				}
			}

			var before, after runtime.MemStats
			runtime.GC() // Two collections empty the pool of threads.
			runtime.GC()
			runtime.ReadMemStats(&before)
			for _, re := range accepted {
				re.MatchString(value)
			}
			runtime.ReadMemStats(&after)
			require.Less(t, int(after.TotalAlloc-before.TotalAlloc), 64<<20, "%d threads, %d groups", threads, groups)
		}
	}
}

func TestMemoryIncludesTheThreadsOfAMatch(t *testing.T) {
	pattern := Anchor("a*(?:" + join(3000, "@x", "|") + ")" + strings.Repeat("(b)", 200))
	var b Budget
	require.NoError(t, b.Add(pattern))
	re, value := regexp.MustCompile(pattern), strings.Repeat("#", 1<<16)

	var before, after runtime.MemStats
	runtime.GC() // Two collections empty the pool of threads.
	runtime.GC()
	runtime.ReadMemStats(&before)
	re.MatchString(value)
	runtime.ReadMemStats(&after)
	require.Less(t, int64(after.TotalAlloc-before.TotalAlloc), b.Memory())
}

func pick(r *rand.Rand, options ...string) string { return options[r.IntN(len(options))] }

func randomPattern(r *rand.Rand, depth int, atoms ...string) string {
	if depth == 0 {
		return pick(r, atoms...)
	}
	shape := pick(r, "XY", "XY", "X|Y", "(X|Y)", "(?:X)*", "(?:X)+Y", "(?:X)?", "(?:X){2,4}", "(?i:X)Y", "X")
	x, y := randomPattern(r, depth-1, atoms...), randomPattern(r, depth-1, atoms...)
	return strings.NewReplacer("X", x, "Y", y).Replace(shape)
}

// This test searches for an amplification that the estimates lack, for example after a library upgrade.
func TestBudgetBoundsGeneratedPatterns(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	for range 5 * testseed.Count(12) {
		unit := randomPattern(r, r.IntN(3), "a", "@", ".", ".*", "[a-p]", "[@a]", `\pL`, `\S`, `\b`, "()", "a{30}")
		open, end, separator := pick(r, "", "", "(?:", "("), "", pick(r, "", "|")
		if open != "" {
			end = pick(r, ")", ")?", "){1}", "){0}", "){1000}", "|@)")
		}
		whole := pick(r, "X", "X|X", ".*(X)[#%]", "[a-p][a-p](X)", "(?i)X")
		requireBounded(t, func(n int) string {
			return strings.ReplaceAll(whole, "X", join(n, open+unit, separator)+join(n, end, ""))
		})
	}
}

func TestBudgetAcceptsDashboardVariables(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	hosts := make([]string, 15_000)
	for i := range hosts {
		hosts[i] = fmt.Sprintf(`%s-%05x\.eu-west-1\.compute\.internal:9100`, pick(r, "web", "db", "cache"),
			r.IntN(1<<20))
	}
	shuffled, sorted := strings.Join(hosts, "|"), strings.Join(slices.Sorted(slices.Values(hosts)), "|")

	for name, pattern := range map[string]string{
		"list":           "(" + shuffled + ")",
		"unescaped dots": "(" + strings.ReplaceAll(sorted, `\`, "") + ")",
		"any case":       "(?i)(" + sorted + ")",
		"prefixes":       strings.Join(hosts, ".*|"),
		"substrings":     ".*(" + sorted + ").*",
		"each substring": ".*" + strings.Join(hosts[:200], ".*|.*") + ".*",
		"paths":          join(25, `/api/@/[^/]+/items/[^/]+`, "|"),
		"UUIDs":          join(100, `@-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}`, "|"),
	} {
		var b Budget
		for range 2 {
			require.NoError(t, b.AddMatcher(pattern), name)
		}
	}
}

// countSteps runs a program over an ASCII value, and returns the number of steps.
func countSteps(program *syntax.Prog, value string) (steps int) {
	threads, visited := []uint32{uint32(program.Start)}, make([]int, len(program.Inst))
	for position, c := range value {
		var next []uint32
		for i := 0; i < len(threads); i++ {
			inst := &program.Inst[threads[i]]
			if visited[threads[i]] > position || inst.Op == syntax.InstMatch {
				continue
			}
			visited[threads[i]] = position + 1
			steps++
			switch {
			case inst.Op == syntax.InstAlt:
				threads = append(threads, inst.Out, inst.Arg)
			case len(inst.Rune) == 0:
				threads = append(threads, inst.Out)
			case inst.MatchRune(c):
				next = append(next, inst.Out)
			}
		}
		threads = next
	}
	return steps
}

func TestStepsIsAnUpperBound(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	for range 200 * testseed.Count(10) {
		pattern := randomPattern(r, 1+r.IntN(4), "a", "b", "aaaa", "abab", "(a)", ".", ".*", "[ab]")
		re, err := syntax.Parse(pattern, flags)
		require.NoError(t, err)
		program, err := syntax.Compile(re.Simplify())
		require.NoError(t, err)

		value := strings.Repeat(pick(r, "a", "ab", "aab"), ValueBytes)[:ValueBytes]
		require.LessOrEqual(t, countSteps(program, value), Steps(pattern), "%#q on %.6s", pattern, value)
	}
}

// The estimate must be within a factor of about two of the compiled program.
func TestInstructions(t *testing.T) {
	for _, pattern := range []string{
		"abc", "(a|bc)*d+e?", "[a-z0-9_]{3,40}", "(a.){1000}", "((x{10}){10}y){10}", ".*foo.*", "(?i:abc)", "a{5,}", "",
		strings.Repeat("host-1|", 1000) + "x",
	} {
		re, err := syntax.Parse(pattern, syntax.Perl|syntax.DotNL)
		require.NoError(t, err)
		estimate := Instructions(re)
		prog, err := syntax.Compile(re.Simplify())
		require.NoError(t, err)
		require.GreaterOrEqual(t, 2*estimate+10, len(prog.Inst), pattern)
		require.LessOrEqual(t, estimate, 2*len(prog.Inst)+10, pattern)
	}
}

// Unescaped dots in a long list of host names must not count as repetitions.
func TestBudgetAcceptsHostNamesWithDots(t *testing.T) {
	var names strings.Builder // All names have different prefixes.
	for n := range 40_000 {
		fmt.Fprintf(&names, "%s.rack.zone.example|", strconv.FormatInt(int64(n)*7919%40_000, 36))
	}
	var b Budget
	require.NoError(t, b.AddMatcher(names.String()))
}

func TestNestedRepeatsDoNotOverflow(t *testing.T) {
	for depth := 2; depth < 30; depth++ {
		var b Budget
		require.Error(t, b.Add(strings.Repeat("(?:(?:", depth)+"b"+strings.Repeat("){0}){1000}", depth)), depth)
	}
}

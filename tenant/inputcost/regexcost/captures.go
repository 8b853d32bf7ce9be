package regexcost

import (
	"regexp/syntax"

	"github.com/duramendb/duramen/internal/errkind"
)

// While package regexp matches a value, it can run one thread per instruction. Each thread takes 16 bytes per
// capture group, even if the caller needs no submatches. Programs of similar size share a pool of threads, so
// the groups of one pattern also enlarge the threads of other patterns. The limits therefore apply per pool.
const (
	captureBytes = 16

	// The two largest pools start at 2,048 and 16,384 instructions.
	mediumProgram, maxMediumCaptures = 2000, 256
	largeProgram, maxLargeCaptures   = 16_000, 16
)

// checkCaptures returns an errkind.Invalid error if re has too many capture groups for its size.
func checkCaptures(re *syntax.Regexp, instructions int) error {
	limit := maxMediumCaptures
	if instructions > largeProgram {
		limit = maxLargeCaptures
	}
	if instructions <= mediumProgram || re.MaxCap() <= limit {
		return nil
	}
	return errkind.New(errkind.Invalid, "regular expression is too complex: it has %d capture groups; at most %d "+
		"are accepted in a pattern of this size, so write (?:x) instead of (x)", re.MaxCap(), limit)
}

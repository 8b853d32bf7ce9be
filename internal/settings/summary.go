package settings

import (
	"fmt"
	"regexp"
	"strings"
)

const (
	maxErrorLines     = 20
	maxErrorLineBytes = 500
)

// location matches the start of an error line that names a line, a tenant or a credential. Its groups capture
// the name of a limit, which follows the tenant after a colon or a dot. A tenant ID can contain dots.
var location = regexp.MustCompile(
	`^(?:line \d+: )?(?:overrides\.\S+: (\w+ is )|overrides\.\S+\.(\w+)|overrides\.\S+|credential \d+ \(".*?"\): )?`)

type summary struct {
	text  string
	cause error
}

func (s summary) Error() string { return s.text }
func (s summary) Unwrap() error { return s.cause }

// Summarize bounds the message of a configuration error, which has one line per mistake. Lines that differ
// only in their location are reported once, with a count. It returns nil if err is nil.
func Summarize(err error) error {
	if err == nil {
		return nil
	}
	var lines []string
	counts := map[string]int{}
	mistake := func(line string) string { return location.ReplaceAllString(line, "$1$2") }
	for line := range strings.SplitSeq(err.Error(), "\n") {
		line = strings.TrimSpace(line)
		key := mistake(line)
		if counts[key]++; counts[key] == 1 {
			lines = append(lines, line)
		}
	}

	var out []string
	for _, line := range lines[:min(len(lines), maxErrorLines)] {
		repeats := counts[mistake(line)] - 1
		if half := maxErrorLineBytes / 2; len(line) > maxErrorLineBytes { // The end has the advice.
			line = strings.ToValidUTF8(line[:half]+" ... "+line[len(line)-half:], "")
		}
		if repeats > 0 {
			line += fmt.Sprintf(" (and %d more like this)", repeats)
		}
		out = append(out, line)
	}
	if omitted := len(lines) - maxErrorLines; omitted > 0 {
		out = append(out, fmt.Sprintf("and %d other errors", omitted))
	}
	return summary{strings.Join(out, "\n"), err}
}

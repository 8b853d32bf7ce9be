package docs

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
)

// wildcard matches any value or text in the expected output on a page.
const wildcard = "…"

var ulidPattern = regexp.MustCompile(`^[0-9A-HJKMNP-TV-Z]{26}$`)

// matchJSON compares a JSON response with the expected JSON from a page. It describes the first
// difference, or returns "" if they match. Any two timestamps (numbers of at least 10⁹) match, as
// do any two ULIDs and any two durations. The wildcard … matches any value.
func matchJSON(want, got string) string {
	var w, g any
	if err := json.Unmarshal([]byte(want), &w); err != nil {
		return fmt.Sprintf("expected output on the page is not valid JSON: %v", err)
	}
	if err := json.Unmarshal([]byte(got), &g); err != nil {
		return fmt.Sprintf("response is not valid JSON: %v: %s", err, got)
	}
	return matchValue("", w, g)
}

func matchValue(path string, want, got any) string {
	if want == wildcard {
		return ""
	}
	switch w := want.(type) {
	case map[string]any:
		g, ok := got.(map[string]any)
		if !ok {
			break
		}
		return matchObject(path, w, g)
	case []any:
		g, ok := got.([]any)
		if !ok {
			break
		}
		return matchArray(path, w, g)
	case float64:
		const minTimestamp = 1e9
		if g, ok := got.(float64); ok &&
			(g == w || g >= minTimestamp && w >= minTimestamp || strings.HasSuffix(path, "duration_seconds")) {
			return ""
		}
	case string:
		if g, ok := got.(string); ok &&
			(matchText(w, g) == "" || ulidPattern.MatchString(w) && ulidPattern.MatchString(g)) {
			return ""
		}
	default:
		if want == got {
			return ""
		}
	}
	return fmt.Sprintf("%s is %v, want %v", path, got, want)
}

func matchObject(path string, want, got map[string]any) string {
	_, allowExtra := want[wildcard]
	for name, w := range want {
		g, ok := got[name]
		if name != wildcard && !ok {
			return fmt.Sprintf("%s.%s is missing", path, name)
		}
		if name != wildcard {
			if d := matchValue(path+"."+name, w, g); d != "" {
				return d
			}
		}
	}
	for name := range got {
		if _, ok := want[name]; !ok && !allowExtra {
			return fmt.Sprintf("%s.%s is not documented on the page", path, name)
		}
	}
	return ""
}

// matchArray compares two arrays element by element. A wildcard as the last expected element
// matches any remaining elements.
func matchArray(path string, want, got []any) string {
	allowExtra := len(want) > 0 && want[len(want)-1] == wildcard && len(got) != len(want)
	if allowExtra {
		want = want[:len(want)-1]
	}
	if len(got) < len(want) || len(got) > len(want) && !allowExtra {
		return fmt.Sprintf("%s has %d elements, want %d", path, len(got), len(want))
	}
	for i, w := range want {
		if d := matchValue(fmt.Sprintf("%s[%d]", path, i), w, got[i]); d != "" {
			return d
		}
	}
	return ""
}

// matchText compares a command's output with the expected text, ignoring trailing spaces. It
// describes the mismatch, or returns "" if they match. The wildcard … matches any text within a
// line. A line that contains only the wildcard matches any number of lines. The gaps between table
// columns may have any width, because they depend on the text that a wildcard stands for.
func matchText(want, got string) string {
	columnGap := regexp.MustCompile(`(\S) {2,}`)
	var b strings.Builder
	b.WriteString(`(?s)^`)
	for line := range strings.Lines(strings.TrimRight(want, " \n")) {
		line = strings.TrimRight(line, " \n")
		if line == wildcard {
			b.WriteString(`(?:[^\n]*\n?)*`)
			continue
		}
		line = columnGap.ReplaceAllString(regexp.QuoteMeta(line), `$1 {2,}`)
		b.WriteString(strings.ReplaceAll(line, wildcard, `[^\n]*`) + `[ ]*\n?`)
	}
	b.WriteString(`\s*$`)
	if regexp.MustCompile(b.String()).MatchString(got) {
		return ""
	}
	return fmt.Sprintf("got output:\n%s\nwant:\n%s", got, want)
}

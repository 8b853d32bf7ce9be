package structure

import (
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

var (
	linkPattern         = regexp.MustCompile(`\]\(([^)\s]+)(?:\s+"[^"]*")?\)`)
	fencedBlockPattern  = regexp.MustCompile("(?ms)^[ \t]*```.*?^[ \t]*```")
	inlineCodePattern   = regexp.MustCompile("`[^`\n]*`")
	headingPattern      = regexp.MustCompile(`(?m)^#+ +(.+?)\s*$`)
	makeTargetPattern   = regexp.MustCompile(`\bmake ([a-z0-9]+)\b`)
	logMessagePattern   = regexp.MustCompile("\\blogs? (?:of the server )?(?:says |says why \\(|for )?`([^`]+)`")
	metricPattern       = regexp.MustCompile(`\bduramen_[a-z0-9_]*[a-z0-9]\b`)
	stringConcatPattern = regexp.MustCompile(`" \+\s+"`)
	whitespacePattern   = regexp.MustCompile(`\s+`)
)

// TestRelativeLinksResolve checks that each relative link in a Markdown file refers to an existing
// file, and that its anchor matches a heading in that file.
func TestRelativeLinksResolve(t *testing.T) {
	forEachFile(t, func(file string, data []byte) {
		if !strings.HasSuffix(file, ".md") {
			return
		}
		text := inlineCodePattern.ReplaceAllString(fencedBlockPattern.ReplaceAllString(string(data), ""), "")
		for _, m := range linkPattern.FindAllStringSubmatch(text, -1) {
			if strings.Contains(m[1], "://") || strings.HasPrefix(m[1], "mailto:") {
				continue
			}
			name, anchor, _ := strings.Cut(m[1], "#")
			to := file
			if name != "" {
				to = path.Join(path.Dir(file), name)
			}
			content, err := os.ReadFile(filepath.Join(root, to))
			if info, statErr := os.Stat(filepath.Join(root, to)); statErr == nil && info.IsDir() {
				continue
			}
			require.NoError(t, err, "%s links to %s", file, m[1])
			if anchor != "" {
				require.Contains(t, anchors(string(content)), anchor, "%s links to %s", file, m[1])
			}
		}
	})
}

// anchors returns the anchor names of the headings in a Markdown document.
func anchors(text string) []string {
	var names []string
	for _, m := range headingPattern.FindAllStringSubmatch(fencedBlockPattern.ReplaceAllString(text, ""), -1) {
		name := strings.Map(func(r rune) rune {
			switch {
			case r == ' ' || r == '-':
				return '-'
			case r == '_' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' || r > 127:
				return r
			default:
				return -1
			}
		}, strings.ToLower(m[1]))
		names = append(names, name)
	}
	return names
}

// isCurrentDocument reports whether a file is a Markdown document that must match the current code.
// The changelog and the decision records are exempt, because they also mention removed names.
func isCurrentDocument(file string) bool {
	return strings.HasSuffix(file, ".md") && file != "CHANGELOG.md" && !strings.HasPrefix(file, "docs/decisions/")
}

// TestDocumentedMakeTargetsExist checks that the Makefile defines each make target that the
// documentation mentions in a code block or code span.
func TestDocumentedMakeTargetsExist(t *testing.T) {
	makefile, err := os.ReadFile(filepath.Join(root, "Makefile"))
	require.NoError(t, err)
	included, err := os.ReadFile(filepath.Join(root, "tools", "tools.mk"))
	require.NoError(t, err)
	makefile = append(makefile, included...)

	checked := 0
	forEachFile(t, func(file string, data []byte) {
		if !isCurrentDocument(file) {
			return
		}
		code := fencedBlockPattern.FindAllString(string(data), -1)
		code = append(code, inlineCodePattern.FindAllString(string(data), -1)...)
		for _, m := range makeTargetPattern.FindAllStringSubmatch(strings.Join(code, "\n"), -1) {
			checked++
			require.Regexp(t, `(?m)^`+m[1]+`:`, string(makefile),
				"%s mentions `make %s`, which is not a target", file, m[1])
		}
	})
	require.Greater(t, checked, 20)
}

// TestDocumentedLogMessagesAndMetricsExist checks that each log message quoted in the documentation
// occurs in the source, and that each metric name is in the metrics reference.
func TestDocumentedLogMessagesAndMetricsExist(t *testing.T) {
	var source strings.Builder
	documents := map[string]string{}
	forEachFile(t, func(file string, data []byte) {
		switch {
		case strings.HasSuffix(file, ".go") && !strings.HasSuffix(file, "_test.go"):
			source.Write(stringConcatPattern.ReplaceAll(data, nil))
		case isCurrentDocument(file):
			documents[file] = whitespacePattern.ReplaceAllString(string(data), " ")
		}
	})
	var checked, missing []string
	check := func(file, name, in string) {
		if checked = append(checked, name); !strings.Contains(in, name) {
			missing = append(missing, file+": "+name)
		}
	}
	for file, text := range documents {
		for _, m := range logMessagePattern.FindAllStringSubmatch(text, -1) {
			check(file, `"`+m[1], source.String())
		}
		for _, name := range metricPattern.FindAllString(text, -1) {
			name = strings.TrimSuffix(name, "_bucket") // The reference lists a histogram by its base name.
			check(file, "`"+name, documents["docs/reference/metrics.md"])
		}
	}
	require.Greater(t, len(checked), 200)
	require.Empty(t, missing, "the documentation mentions log messages or metrics that do not exist")
}

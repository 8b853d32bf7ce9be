package compat

import (
	"flag"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

const referenceDir = "../../../docs/reference/"

var update = flag.Bool("update", false, "regenerate docs/reference/limits-mapping.md")

func readText(t *testing.T, path string) string {
	data, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(data)
}

func TestReferenceIsFresh(t *testing.T) {
	var b strings.Builder
	row := func(cells ...string) { fmt.Fprintf(&b, "| %s |\n", strings.Join(cells, " | ")) }
	header := func(cells ...string) {
		row(cells...)
		fmt.Fprintf(&b, "%s|\n", strings.Repeat("|---", len(cells)))
	}
	code := func(prefix, names string) string {
		return strings.ReplaceAll(regexp.MustCompile(`\S+`).ReplaceAllString(names, "`"+prefix+"$0`"), " ", ", ")
	}
	table := func(title string, keys []Key) {
		fmt.Fprintf(&b, "\n## %s\n\n", title)
		header("key", "status", "Duramen limit", "note")
		slices.SortFunc(keys, func(a, b Key) int { return strings.Compare(a.Name, b.Name) })
		for _, k := range keys {
			row(code("", k.Name), string(k.Status), code("", k.Target), k.Note)
		}
	}

	b.WriteString(readText(t, "testdata/introduction.txt"))
	header("value", "conflict", "meaning in quotes")
	for _, k := range Limits() {
		if c := k.Conflict; c.Value != "" {
			row("`"+k.Name+": "+c.Value+"`", c.Theirs, c.Ours)
		}
	}
	table("Limits", Limits())
	table("Other keys of the runtime configuration", runtimeKeys())
	b.WriteString("\n## Main configuration\n\n")
	header("keys", "flags", "Duramen setting", "note")
	for _, s := range mainSettings {
		row(code("", s.keys), code("-", s.flags), code("", s.target), s.note)
	}

	const file = referenceDir + "limits-mapping.md"
	if *update {
		require.NoError(t, os.WriteFile(file, []byte(b.String()), 0o644))
	}
	require.Equal(t, b.String(), readText(t, file), "run go generate ./internal/settings/compat")
}

// The configuration reference is generated from the server's flags, which this package cannot import.
func TestTablesReferToExistingSettings(t *testing.T) {
	reference := readText(t, referenceDir+"configuration.md")
	exists := func(path string) bool {
		return strings.Contains(reference, "\n| `"+path+"` |") || strings.Contains(reference, "\n## `"+path+"`")
	}
	require.Len(t, limitsByName(), len(Limits()), "a limit is listed twice")
	for _, k := range Limits() {
		require.True(t, k.Target == "" || exists("limits."+k.Target), k.Name)
	}
	for _, s := range mainSettings {
		require.True(t, s.target == "" || exists(s.target), s.target)
		for name := range strings.FieldsSeq(s.keys + " " + strings.ReplaceAll(s.flags, "-", "_")) {
			require.False(t, exists(name), "Duramen now has %s; compare the meanings, and remove the hint", name)
		}
	}
	for _, name := range bucketFlags {
		require.True(t, exists("bucket."+strings.ReplaceAll(name, "-", "_")), name)
	}
	for name := range limitFlags {
		require.NotEmpty(t, FlagHint(name), name)
	}
}

package settings

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseRejectsUnsafeAliases(t *testing.T) {
	bomb := func(level string) string {
		var b strings.Builder
		b.WriteString("a0: &a0 {k: v}\n")
		for i := range 70 {
			fmt.Fprintf(&b, "a%[1]d: &a%[1]d "+level+"\n", i+1, i)
		}
		return b.String()
	}
	for text, want := range map[string]string{
		bomb("[*a%[2]d, *a%[2]d]"):       "aliases expand",
		bomb("{<<: [*a%[2]d, *a%[2]d]}"): "aliases expand",
		"a: &a {<<: *a}":                 "contains itself",
		"a: &a [[*a]]":                   "contains itself",
		"a: {<<: 1}":                     "must be a mapping",
		"a: {<<: {}, <<: {}}":            "more than once",
		"a: {<<: {b: 1, b: 2}}":          "more than once",
	} {
		_, err := Parse([]byte(text))
		require.ErrorContains(t, err, want, text)
	}
}

// An unquoted secret can start with any character that has a meaning in YAML.
func TestSyntaxErrorsDoNotQuoteValues(t *testing.T) {
	for c := '!'; c <= '~'; c++ {
		for _, before := range []string{"", "a: 1\n---\n"} {
			_, err := Parse(fmt.Appendf(nil, "%spassword: %chunter2\n", before, c))
			require.NotContains(t, fmt.Sprint(err), "hunter2")
		}
	}
	_, err := Parse([]byte("a: &base 1\nb: *base\nc: *bas\n"))
	require.ErrorContains(t, err, "line 3: unknown anchor")
}

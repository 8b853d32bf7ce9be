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

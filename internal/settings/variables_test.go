package settings

import (
	"flag"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestExpandVariables(t *testing.T) {
	const hostile = "x\", b: *c # ${A}\nd: e"
	for text, want := range map[string]string{
		"v: ${A}-$A":                                 "a-a",
		"{v: ${HOSTILE}}":                            hostile,
		"w: &w ${HOSTILE}\nv: *w":                    hostile,
		"v: ${UNSET:http://h:1} # ${UNSET}":          "http://h:1",
		"v: ${EMPTY:d}${EMPTY}${UNSET:}${A:d}":       "da",
		"v: $${A} ${1} $2 x$":                        "${A} ${1} $2 x$",
		"{v: '${group}${A}', regex: '(?P<group>.)'}": "${group}a",
		"v: ${NULL}":                                 "null",
	} {
		root, err := Parse([]byte(text))
		require.NoError(t, err, text)
		v := Variables{Enabled: true, Environ: []string{"A=a\n", "EMPTY=", "NULL=null", "HOSTILE=" + hostile}}
		require.NoError(t, v.Expand(root), text)
		var got string
		require.NoError(t, Lookup(root, "v").Decode(&got))
		require.Equal(t, want, got, text)
	}
}

func TestUnexpandedVariablesAreRejected(t *testing.T) {
	for text, valid := range map[string]bool{
		`{action: keep, regex: "${KEEP}"}`:                                   false,
		`{target_label: env, replacement: "${CLUSTER}"}`:                     false,
		`{regex: "(?P<a>.)", replacement: "${a}${B}"}`:                       false,
		`{overrides: {x-team: {external_labels: {a: "${A}"}}}}`:              false,
		`{x-a: &a "${A}", b: *a}`:                                            false,
		`{x-a: "${A}", pattern: "${A}"}`:                                     true,
		`{regex: "(?P<a>.)", replacement: "${1}${a}", target_label: "${a}"}`: true,
	} {
		root, err := Parse([]byte(text))
		require.NoError(t, err)
		require.Equal(t, valid, RejectVariables(root) == nil, text)
	}
}

func TestMistakesAroundSecretsAreExplainedWithoutThem(t *testing.T) {
	for _, tc := range []struct {
		text, want string
		expand     bool
	}{
		{text: "password: 'a${hunter}b'", want: "is not expanded"},
		{text: "{password:hunter}", want: `"key: value"`},
		{text: "{password=hunter}", want: `"key: value"`},
		{text: "password: ${P:-hunter}", want: "${P:default}", expand: true},
	} {
		t.Run(tc.text, func(t *testing.T) {
			l := Layers{Settings: &flag.FlagSet{}, Variables: Variables{Enabled: tc.expand}}
			l.Settings.String("password", "", "")
			err := l.applyYAML([]byte(tc.text))
			require.ErrorContains(t, err, tc.want)
			require.NotContains(t, err.Error(), "hunter")
		})
	}
}

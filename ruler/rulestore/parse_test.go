package rulestore

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.yaml.in/yaml/v3"

	"github.com/duramendb/duramen/internal/errkind"
)

// FuzzParseGroup checks that every body is either rejected as a client error, or survives a round
// trip through both the YAML of the API and the stored format.
func FuzzParseGroup(f *testing.F) {
	for _, seed := range []string{
		"", "x", alerting, "name: g\nrules: [null, {}]", "name: g\nrules: [{record: r, expr: up, labels: {a: b}}]",
		"name: g\nrules: &a [*a]",
		"name: 'a\n\n b'\nlimit: -1\nquery_offset: 0s", "name: \"\\xff\\0\"", "{name: g, <<: {name: h}}",
		"name: g\nrules:\n- <<: {record: r}\n  expr: up",
		"name: |2\n   x\nlabels: {a: \"\\n \\n\"}",
	} {
		f.Add([]byte(seed))
	}
	p := expressions()
	f.Fuzz(func(t *testing.T, body []byte) {
		g, err := parseGroup(body, p, admitAll)
		if err != nil {
			require.Contains(t, []errkind.Kind{errkind.Invalid, errkind.TooLarge}, errkind.Of(err), err)
			return
		}
		encoded, err := yaml.Marshal(g)
		require.NoError(t, err)
		again, err := parseGroup(encoded, p, admitAll)
		require.NoError(t, err, "%s", encoded)
		data, err := encode(t.Context(),
			object{WriteID: "x", Set: Set{Tenant: "t", Version: 1, Groups: []Group{g.In("")}}})
		require.NoError(t, err)
		o, err := decode(t.Context(), data, keepAll)
		require.NoError(t, err)
		for _, got := range []any{again, o.Groups[0].Spec()} {
			encodedAgain, err := yaml.Marshal(got)
			require.NoError(t, err)
			if !reflect.DeepEqual(encoded, encodedAgain) {
				require.Equal(t, string(encoded), string(encodedAgain))
			}
		}
	})
}

func TestParseFile(t *testing.T) {
	groups, err := ParseFile([]byte("groups:\n- name: g\n  rules: [{record: r, expr: up}]"),
		expressions(), discardLogger())
	require.NoError(t, err)
	require.Len(t, groups, 1)
	_, err = ParseFile([]byte("groups:\n- name: g\n  rules: [{record: r, expr: up +}, {record: r}]"),
		expressions(), discardLogger())
	require.Equal(t, errkind.Invalid, errkind.Of(err))
	require.ErrorContains(t, err, "could not parse expression")
	require.ErrorContains(t, err, "'expr' must be set")
}

// TestFileAndGroupErrors covers errors that concern a whole file or group rather than a single
// rule.
func TestFileAndGroupErrors(t *testing.T) {
	_, err := ParseFile([]byte("groups: [ {name: x"), expressions(), discardLogger())
	require.Equal(t, 1, strings.Count(err.Error(), "did not find"), err)
	long := "{name: g, interval: 290y, rules: [{record: r, expr: up}]}"
	_, err = ParseFile([]byte("groups: ["+long+"]"), expressions(), discardLogger())
	require.ErrorContains(t, err, "must be at most one year")
	_, err = parseGroup([]byte(long), expressions(), admitAll)
	require.ErrorContains(t, err, "must be at most one year")
	require.Equal(t, errkind.Invalid, errkind.Of(err))
}

func TestNullRuleIsRejected(t *testing.T) {
	_, err := parseGroup([]byte("{name: g, rules: [{record: r, expr: up}, null]}"), expressions(), admitAll)
	require.ErrorContains(t, err, "rule 2 is empty")
	require.Equal(t, errkind.Invalid, errkind.Of(err))
}

func TestMinimumInterval(t *testing.T) {
	_, err := parseGroup([]byte("{name: g, interval: 1ms, rules: [{record: r, expr: up}]}"), expressions(), admitAll)
	require.Equal(t, errkind.Invalid, errkind.Of(err))
	require.ErrorContains(t, err, "must be at least 1s")
}

// The ruler would drop the further labels and annotations.
func TestTooManyTemplatesAreRejected(t *testing.T) {
	var full strings.Builder
	for i := range 64 {
		fmt.Fprintf(&full, "a%d: b, ", i)
	}
	for format, valid := range map[string]bool{
		"rules: [{alert: A, expr: up, labels: {%[1]s}, annotations: {%[1]s}}]": true,
		"rules: [{alert: A, expr: up, labels: {%[1]s}}], labels: {%[1]s}":      true,
		"rules: [{record: r, expr: up, labels: {%s z: b}}]":                    true,
		"rules: [{alert: A, expr: up, labels: {%s z: b}}]":                     false,
		"rules: [{alert: A, expr: up, annotations: {%s z: b}}]":                false,
		"rules: [{alert: A, expr: up, labels: {z: b}}], labels: {%s}":          false,
	} {
		_, err := parseGroup(fmt.Appendf(nil, "{name: g, "+format+"}", &full), expressions(), admitAll)
		if valid {
			require.NoError(t, err, format)
		} else {
			require.ErrorContains(t, err, "at most 64", format)
		}
	}
}

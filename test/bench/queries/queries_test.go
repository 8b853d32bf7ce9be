package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestResponseComparison checks that the comparison ignores the order of series but detects every
// other difference, because a benchmark run is also a correctness check.
func TestResponseComparison(t *testing.T) {
	const (
		a, b  = `{"metric":{"job":"a"},"value":[1,"1.5"]}`, `{"metric":{"job":"b"},"value":[1,"2"]}`
		other = `{"metric":{"job":"b"},"value":[1,"2.0000000000000004"]}`
	)
	normalize := func(parts string) string {
		text, err := normalizeResponse(`{"status":"success","data":{"resultType":"vector","result":[` + parts + `]}}`)
		require.NoError(t, err)
		return text
	}
	require.NoError(t, difference(normalize(a+","+b), normalize(b+","+a)))
	for _, got := range []string{a, b, a + "," + other, a + "," + b + "," + b} {
		require.Error(t, difference(normalize(a+","+b), normalize(got)), got)
	}
	require.True(t, equalExceptRounding(normalize(b), normalize(other)))
	for _, got := range []string{a, b + "," + b, strings.Replace(b, `"2"`, `"2.000000001"`, 1)} {
		require.False(t, equalExceptRounding(normalize(b), normalize(got)), got)
	}
	names, err := normalizeResponse(`{"status":"success","data":["pod","job"]}`)
	require.NoError(t, err)
	require.Equal(t, "\"job\"\n\"pod\"", names)
	for _, response := range []string{
		``, `{"status":"success","data":[]}`, `{"status":"success","data":{"resultType":"matrix","result":[]}}`,
	} {
		_, err := normalizeResponse(response)
		require.Error(t, err, response)
	}

	// Servers truncate a list to different elements, so truncated lists are treated as equal.
	truncated := func(name string) string {
		text, err := normalizeResponse(`{"data":["` + name + `"` + strings.Repeat(`,"x"`, listLimit-1) + `]}`)
		require.NoError(t, err)
		return text
	}
	require.NoError(t, difference(truncated("a"), truncated("b")))
}

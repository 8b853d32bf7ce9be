package main

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestResponseComparison checks that the comparison ignores the order of series but detects every
// other difference, because a benchmark run is also a correctness check.
func TestAnswersAreCompared(t *testing.T) {
	const (
		a, b  = `{"metric":{"job":"a"},"value":[1,"1.5"]}`, `{"metric":{"job":"b"},"value":[1,"2"]}`
		other = `{"metric":{"job":"b"},"value":[1,"2.0000000000000004"]}`
	)
	of := func(parts string) string {
		text, err := lines(`{"status":"success","data":{"resultType":"vector","result":[` + parts + `]}}`)
		require.NoError(t, err)
		return text
	}
	require.NoError(t, difference(of(a+","+b), of(b+","+a)))
	for _, got := range []string{a, b, a + "," + other, a + "," + b + "," + b} {
		require.Error(t, difference(of(a+","+b), of(got)), got)
	}
	names, err := lines(`{"status":"success","data":["pod","job"]}`)
	require.NoError(t, err)
	require.Equal(t, "\"job\"\n\"pod\"", names)
	for _, answer := range []string{``, `{"status":"success","data":[]}`, `{"status":"success","data":{"resultType":"matrix","result":[]}}`} {
		_, err := lines(answer)
		require.Error(t, err, answer)
	}

	// Servers truncate a list to different elements, so truncated lists are treated as equal.
	full := func(name string) string {
		text, err := lines(`{"data":["` + name + `"` + strings.Repeat(`,"x"`, mostListed-1) + `]}`)
		require.NoError(t, err)
		return text
	}
	require.NoError(t, difference(full("a"), full("b")))
}

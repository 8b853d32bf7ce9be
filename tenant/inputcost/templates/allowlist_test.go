package templates

import (
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestEveryLibraryFunctionIsReviewed(t *testing.T) {
	found := functions(t.Context(), time.Time{}, nil, externalURL)

	// text/template does not export its functions.
	dir, err := exec.CommandContext(t.Context(), "go", "list", "-f", "{{.Dir}}", "text/template").Output()
	require.NoError(t, err)
	source, err := os.ReadFile(filepath.Join(strings.TrimSpace(string(dir)), "funcs.go"))
	require.NoError(t, err)
	for _, match := range regexp.MustCompile(`(?m)^\t\t"(\w+)": `).FindAllSubmatch(source, -1) {
		found[string(match[1])] = true
	}

	require.ElementsMatch(t, strings.Fields(allowedFunctions), slices.Collect(maps.Keys(found)),
		"review the cost of each new function, and add it to allowedFunctions")
}

func TestEveryLibraryMemberIsReviewed(t *testing.T) {
	const rejected = `AllBucketIterator AllReverseBucketIterator Compact Copy CopyToSchema DetectReset Div Equals
		HasOverflow Mul NegativeBucketIterator NegativeReverseBucketIterator PositiveBucketIterator
		PositiveReverseBucketIterator ReduceResolution TestExpression TrimBuckets Validate
		AppendBinary AppendFormat AppendText GobDecode GobEncode MarshalBinary UnmarshalBinary UnmarshalJSON
		UnmarshalText`
	require.ElementsMatch(t, strings.Fields(rejected), slices.Collect(maps.Keys(unlistedMembers())),
		"review the cost of each new field or method, and add it to allowedMembers or to this test")
}

func TestTemplateCannotCallMeteringFunctions(t *testing.T) {
	for _, name := range []string{iterationFunction, enterFunction, leaveFunction, checkFunction, labelsFunction} {
		require.Contains(t, expandFor(t, someAlerts[0], "{{"+name+"}}"), "not defined")
	}
}

package rulesapi

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ruler"
)

func TestGroupsWithoutMemoryAreReported(t *testing.T) {
	set := testSet()
	set.Groups[1].OmittedBytes, set.Groups[1].Rules = 1, nil
	a := newAPI(&definitions{set: set}, []ruler.GroupState{{Namespace: "team b", Name: "late", LoadError: "full"}})
	_, body := get(t, a, "rules", nil)
	require.Contains(t, body, `"health":"err","lastError":"full"`)
	require.Contains(t, body, "no memory for the definition")
}

package rulestore

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFindByPathDoesNotCopyPathPerSegment(t *testing.T) {
	names := slices.Repeat([]string{"a"}, 1000)
	require.Less(t, testing.AllocsPerRun(1, func() { findByPath(nil, names) }), 10.0)
}

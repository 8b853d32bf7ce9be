package api

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/chunkstore/manifest"
)

func TestDeletionsShareOneBudgetForMemory(t *testing.T) {
	check := func(n int, selectors ...string) error {
		return checkDeletionCost(slices.Repeat([]manifest.Deletion{{Selectors: selectors}}, n))
	}
	ordinary := `http_requests_total{namespace="shop",pod="checkout-5d8f7c9b6-x7k2p",user="123456"}`
	require.NoError(t, check(1000, slices.Repeat([]string{ordinary}, 10)...))
	require.ErrorContains(t, check(100, "m{"+strings.Repeat(`a="",`, 3000)+"}"), "too large together")
	require.ErrorContains(t, check(100, `m{a="`+strings.Repeat("<", 15000)+`"}`), "too large together")
}

package api

import (
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/prometheus/promql/parser"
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

func TestDeletionRangeIsNeverWidened(t *testing.T) {
	const form = "application/x-www-form-urlencoded"
	a := &API{parser: parser.NewParser(parser.Options{})}
	for _, c := range []struct {
		query, contentType, body string
		valid                    bool
	}{
		{"", "", "", true},
		{"start=0", form, "end=9999999999", true},
		{"end=1767225600000", "", "", false},
		{"stop=5", "", "", false},
		{"", form, "dry_run=true", false},
		{"start=", "", "", false},
		{"end=5", form, "end=9", false},
		{"", "text/plain", "end=5", false},
		{"", form, `{"end":5}`, false},
	} {
		r := httptest.NewRequestWithContext(t.Context(), "POST", "/?match[]=m&"+c.query, strings.NewReader(c.body))
		r.Header.Set("Content-Type", c.contentType)
		require.NoError(t, r.ParseForm())
		_, err := a.parseDeletion(r, 1e12)
		require.Equal(t, c.valid, err == nil, "%+v: %v", c, err)
	}
}

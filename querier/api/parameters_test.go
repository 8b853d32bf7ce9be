package api

import (
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestMalformedParametersAreRejectedOnlyOnStrictRoutes(t *testing.T) {
	for _, tc := range []struct {
		method, route, query, body string
		rejected                   bool
	}{
		{"GET", "query", "query=up&note=100%", "", false},
		{"GET", "query", "a;b&query=up", "", false},
		{"POST", "query", "note=100%", "query=up&x=%zz", false},
		{"POST", "query", "", "query=up&x=" + strings.Repeat("x", MaxFormBytes), true},
		{"POST", "delete_series", "", "match[]=up&end=100%", true},
		{"GET", "series", "match[]=up&end=100%", "", true},
	} {
		r := httptest.NewRequestWithContext(t.Context(), tc.method, "/?"+tc.query, strings.NewReader(tc.body))
		r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
		err := parseAndCheckForm(httptest.NewRecorder(), r, tc.route)
		if tc.rejected {
			require.ErrorContains(t, err, "parse request parameters", tc.query+tc.body[:min(len(tc.body), 50)])
			continue
		}
		require.NoError(t, err)
		require.Equal(t, "up", r.FormValue("query"))
	}
}

func TestSearchBatchSizeIsLimited(t *testing.T) {
	for _, route := range []string{"metric_names", "label_names", "label_values"} {
		check := func(query, body string) error {
			r := httptest.NewRequestWithContext(t.Context(), "POST", "/?"+query, strings.NewReader(body))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			return parseAndCheckForm(httptest.NewRecorder(), r, route)
		}
		require.NoError(t, check("batch_size=10000", ""))
		require.ErrorContains(t, check("batch_size=10001", ""), "batch_size")
		require.ErrorContains(t, check("batch_size=1", "batch_size=100000000000"), "batch_size")
	}
}

package cases

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestPrometheusClientCompatibility checks requests that third-party clients send to Prometheus and
// expect to succeed.
func TestPrometheusClientCompatibility(t *testing.T) {
	t.Parallel()
	c := newClient(t, start(t, t.TempDir()), "")
	for path, want := range map[string]string{
		"/prometheus":               "base URL",
		"/prometheus/":              "base URL",
		"/prometheus/version":       `"version":"3.`,
		"/version":                  `"version":"3.`,
		"/-/healthy":                "alive",
		"/-/ready":                  "ready",
		"/api/v1/query?query=1%2B1": `"2"`, // A data source URL without the /prometheus prefix.

		// Some remote-write clients probe the write URL with a GET request.
		"/api/v1/push":             "remote-write endpoint",
		"/api/v1/write":            "remote-write endpoint",
		"/api/prom/push":           "remote-write endpoint",
		"/prometheus/api/v1/write": "remote-write endpoint",

		// Rule linters compare query ranges with the retention reported here.
		"/prometheus/api/v1/status/flags":       `"storage.tsdb.retention.time":"100y"`,
		"/prometheus/api/v1/status/runtimeinfo": `"storageRetention":"100y"`,

		// Unknown parameters that are not properly escaped.
		"/prometheus/api/v1/query?query=1%2B1&note=100%":                `"2"`,
		"/prometheus/api/v1/query?note=a;b&query=1%2B1":                 `"2"`,
		"/prometheus/api/v1/query_range?query=1&start=1&end=2&step=1&%": `"matrix"`,
		"/prometheus/api/v1/labels?%zz":                                 `"success"`,
	} {
		response, err := c.Get(t.Context(), path)
		require.NoError(t, err)
		require.Equal(t, http.StatusOK, response.Status, "%s: %s", path, response.Body)
		require.Contains(t, response.Body, want, path)
	}
}

// TestDefaultTenantAndRepeatedHeader checks that a request without a tenant header reads the data
// of -tenancy.default-tenant. It also checks that two tenant headers that a proxy has joined into
// one are rejected with a specific error.
func TestDefaultTenantAndRepeatedHeader(t *testing.T) {
	t.Parallel()
	p := start(t, t.TempDir(), "-tenancy.default-tenant=fake")
	now := time.Now()
	a := pushAt(t, newClient(t, p, "fake"), "history", now, 1)
	require.True(t, a.OK(), a.Body)
	got, err := newClient(t, p, "").Samples(t.Context(), "history", now.UnixMilli(), 60_000)
	require.NoError(t, err)
	require.Len(t, got, 1)

	a, err = newClient(t, p, "team-a, team-b").Get(t.Context(), "/prometheus/api/v1/query?query=1")
	require.NoError(t, err)
	require.Equal(t, http.StatusBadRequest, a.Status)
	require.Contains(t, a.Body, "more than once")
}

// TestDashboardVariableWithManyValues checks the large queries that result when a dashboard expands
// all values of a variable into a regular expression, and uses that variable several times.
func TestDashboardVariableWithManyValues(t *testing.T) {
	t.Parallel()
	p := start(t, t.TempDir())
	c, now := newClient(t, p, ""), time.Now()
	require.True(t, pushAt(t, c, "up", now, 1).OK())
	for uses, n := range map[int]int{2: 15_000, 3: 10_000} {
		names := make([]string, n)
		for i := range names {
			// Escaped the way Grafana does it.
			names[i] = fmt.Sprintf(`node-%05d\\.rack-%02d\\.zone-b\\.example\\.internal`, i, i%40)
		}
		part := fmt.Sprintf(`count(up{instance!~"%s"})`, strings.Join(names, "|"))
		var got []json.RawMessage
		require.NoError(t, c.Query(t.Context(), part+strings.Repeat(" + "+part, uses-1), now.UnixMilli(), &got))
		require.Len(t, got, 1)
	}
}

package attacks

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// fuzzySearchPath returns a search with 32 terms of the given length that match no value.
func fuzzySearchPath(termBytes int) string {
	form := url.Values{"label": {"instance"}, "fuzz_alg": {"jarowinkler"}, "fuzz_threshold": {"1"}}
	for i := range 32 {
		form.Add("search[]", strings.Repeat("x", termBytes-1)+string(rune('A'+i)))
	}
	return "/prometheus/api/v1/search/label_values?" + form.Encode()
}

func TestFuzzySearchIsBoundedAndStopsOnDisconnect(t *testing.T) {
	t.Parallel()
	s := startTarget(t, t.TempDir())
	values := make([]string, 5000)
	for i := range values {
		values[i] = fmt.Sprintf("%04000d", i)
	}
	res := s.write("attacker", values...)
	require.Equal(t, http.StatusOK, res.Status, res.Body)

	c := s.client("attacker")
	res, err := c.Get(t.Context(), fuzzySearchPath(4000))
	require.NoError(t, err)
	require.Equal(t, http.StatusBadRequest, res.Status, res.Body)
	require.Contains(t, res.Body, "at most 128")

	ctx, disconnect := context.WithCancel(t.Context())
	defer disconnect()
	failed := make(chan error, 1)
	cpu := s.metric("process_cpu_seconds_total")
	go func() {
		_, err := c.Get(ctx, fuzzySearchPath(128))
		failed <- err
	}()
	s.awaitMetric("process_cpu_seconds_total", cpu+0.7, cpu+100) // By then, the search is scoring values.
	disconnect()
	require.ErrorIs(t, <-failed, context.Canceled)
	s.awaitMetric("duramen_querier_running_queries", 0, 0)
}

package loadverify

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/loadledger"
	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
)

// hookTransport calls do after a response has arrived and before the caller reads it.
type hookTransport struct {
	next http.RoundTripper
	do   func()
}

func (b *hookTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := b.next.RoundTrip(r)
	b.do()
	return resp, err
}

// CloseIdleConnections forwards the call from Server.Close to the wrapped transport.
func (b *hookTransport) CloseIdleConnections() { b.next.(*http.Transport).CloseIdleConnections() }

// TestSpotCheckDuringRun checks that samples acknowledged before the query are required, samples
// acknowledged during the query are optional, and samples that were never sent are reported.
func TestSpotCheckDuringRun(t *testing.T) {
	p := newPlan(t, nil)
	part := Part{Tenant: 1, FirstPod: 0, LastPod: 1, From: 5, To: 10}
	known := outcomeMap{}
	for scrape := range scrapes {
		known[[3]int{1, 0, scrape}] = loadledger.Acknowledged
	}
	known[[3]int{1, 0, 9}] = loadledger.NeverSent
	c := fullContent(p)
	without := func(scrape int) {
		for series := range seriesgen.SeriesPerPod {
			delete(c.series(p, 1, series).samples, p.Generator(1).Expected(series, scrape).T)
		}
	}
	without(9)

	unavailable := false
	s := serve(t, c, func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if unavailable {
				http.Error(w, "zone b is unavailable", http.StatusServiceUnavailable)
				return
			}
			h.ServeHTTP(w, r)
		})
	})
	hook := &hookTransport{next: s.HTTP.Transport, do: func() {}}
	s.HTTP.Transport = hook
	check := func() []Difference {
		t.Helper()
		found, warnings, err := SpotCheck(t.Context(), p, known, s, part)
		require.NoError(t, err)
		require.Empty(t, warnings)
		return found
	}
	require.Empty(t, check())
	hook.do = func() { known[[3]int{1, 0, 9}] = loadledger.Acknowledged }
	require.Empty(t, check(), "acknowledged after the query started")
	hook.do = func() {}
	found := check()
	require.NotEmpty(t, found)
	require.Equal(t, Missing, found[0].Kind)

	known[[3]int{1, 0, 9}] = loadledger.NeverSent
	known[[3]int{1, 0, 8}] = loadledger.NeverSent
	found = check()
	require.NotEmpty(t, found)
	require.Equal(t, Unexpected, found[0].Kind)

	unavailable = true
	_, _, err := SpotCheck(t.Context(), p, known, s, part)
	var statusErr *StatusError
	require.ErrorAs(t, err, &statusErr)
	require.Equal(t, http.StatusServiceUnavailable, statusErr.Status)
	require.Contains(t, statusErr.Text, "zone b")
}

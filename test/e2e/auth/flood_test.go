package auth

import (
	"context"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/issuertest"
	"github.com/duramendb/duramen/test/poll"
)

var floodConnections = flag.Int("auth.flood", 20, "Number of connections that send forged JWTs.")

// TestFloodOfForgedJWTs uses one address for all clients, as a proxy does. With several hundred
// connections, an unbounded queue would exceed the server's budget for unauthenticated headers.
func TestFloodOfForgedJWTs(t *testing.T) {
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	i, dir := issuertest.Start(t), t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "credentials.yaml"), []byte("issuers: ["+i.Entry("i")+"]\n"+
		"credentials: [{name: c, tenants: [a], may: [write], identities: [{issuer: i, claims: {sub: ada}}]}]"), 0o600))
	server := processtest.Duramen(t, binary, dir, "-auth.credentials-file=credentials.yaml")

	var flood sync.WaitGroup
	defer flood.Wait()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	// write returns 0 if the server has closed the connection. Prometheus retries in that case.
	var writes atomic.Int64
	write := func(transport *http.Transport, token string) int {
		// Each write has its own series, because a second point in the same millisecond is rejected.
		line := fmt.Sprintf("m,write=%d value=1", writes.Add(1))
		req, _ := http.NewRequestWithContext(ctx, http.MethodPost, server.URL+"/write", strings.NewReader(line))
		req.Header.Set("Authorization", "Bearer "+token)
		res, err := transport.RoundTrip(req)
		if err != nil {
			return 0
		}
		defer res.Body.Close()
		io.Copy(io.Discard, res.Body)
		return res.StatusCode
	}

	forger := issuertest.NewKey(t)
	forger.ID = i.Key.ID
	var sent atomic.Int64
	for n := range *floodConnections {
		// Large tokens cost the most, and small tokens fill the gaps in the queue.
		forged := i.Sign(forger, issuertest.Claims{"padding": make([]int, n%2*5500)})
		flood.Go(func() {
			transport := &http.Transport{}
			defer transport.CloseIdleConnections()
			for ; ctx.Err() == nil; sent.Add(1) {
				write(transport, forged)
			}
		})
	}
	poll.Until(t, func() bool { return int(sent.Load()) > *floodConnections }, time.Minute, time.Millisecond)

	for range 5 {
		token := i.Token(issuertest.Claims{"padding": strings.Repeat("a", 800)})
		for _, use := range []string{"first", "cached"} {
			began, attempts, status := time.Now(), 0, 0
			poll.Until(t, func() bool {
				attempts++
				status = write(&http.Transport{DisableKeepAlives: true}, token)
				return status != 0 && (use == "cached" || status != http.StatusServiceUnavailable)
			}, time.Minute, 30*time.Millisecond)
			require.Equal(t, http.StatusNoContent, status)
			t.Logf("%s use: %d attempts in %s", use, attempts, time.Since(began).Round(time.Millisecond))
		}
	}
	t.Logf("%d forged requests", sent.Load())
}

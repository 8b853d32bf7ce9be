package httpserver

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/grafana/regexp"
	"github.com/stretchr/testify/require"
)

func TestDNSRebindingCheckUsesLocalAddress(t *testing.T) {
	h := RejectDNSRebinding(regexp.MustCompile(`^http://mine\.example:9009$`),
		http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for _, tc := range []struct {
		local, host string
		want        int
	}{
		{"127.0.0.1", "page.example:9009", http.StatusForbidden},
		{"127.1.2.3", "page.example:9009", http.StatusForbidden},
		{"::1", "page.example:9009", http.StatusForbidden},
		{"10.0.0.1", "page.example:9009", http.StatusOK},
		{"127.0.0.1", "mine.example:9009", http.StatusOK},
		{"127.0.0.1", "proxy.example", http.StatusOK},
		{"127.0.0.1", "duramen-read.metrics.svc:9009", http.StatusOK},
		{"127.0.0.1", "duramen-read.metrics.svc.cluster.local:9009", http.StatusOK},
	} {
		local := &net.TCPAddr{IP: net.ParseIP(tc.local), Port: 9009}
		ctx := context.WithValue(t.Context(), http.LocalAddrContextKey, local)
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, "http://"+tc.host, http.NoBody)
		r.Header.Set("X-Forwarded-For", "10.0.0.2") // A web page can set this header too.
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		require.Equal(t, tc.want, w.Code, "%+v", tc)
	}
}

func TestInHostsFile(t *testing.T) {
	require.True(t, inHostsFile(t.Context(), "localhost"))
	require.False(t, inHostsFile(t.Context(), "example.com"))
}

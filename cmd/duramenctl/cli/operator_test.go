package cli

import (
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/tenant/auth"
)

// operatorServer echoes the name of the credential and the body. stored is the content of its token file.
func operatorServer(t *testing.T, token, stored string) (_ *httptest.Server, dir string) {
	dir = t.TempDir()
	path := filepath.Join(dir, auth.OperatorTokenFile)
	require.NoError(t, os.WriteFile(path, []byte(stored), 0o600))
	guard := auth.NewGuard(auth.Config{}, auth.Options{Operator: auth.Operator{Token: token, Path: path}},
		slog.New(slog.DiscardHandler), nil)
	server := httptest.NewServer(guard.Enforce(auth.Policy{})(http.HandlerFunc(
		func(w http.ResponseWriter, r *http.Request) {
			body, _ := io.ReadAll(r.Body)
			_, _ = io.WriteString(w, auth.FromContext(r.Context()).Name+":"+string(body))
		})))
	t.Cleanup(server.Close)
	return server, dir
}

func TestLocalCommandFindsOperatorToken(t *testing.T) {
	send := func(s Server) string {
		res, err := s.Send(t.Context(), http.MethodPost, "/", "", []byte("body"))
		require.NoError(t, err)
		return string(res.Body)
	}
	token := auth.NewToken()
	server, dir := operatorServer(t, token, token+"\n")
	require.Equal(t, "local operator:body", send(Server{URL: server.URL, isDuramen: true}))
	require.Equal(t, ":body", send(Server{URL: server.URL}), "another system gets no proof")
	require.Equal(t, ":body", send(Server{URL: server.URL, isDuramen: true, token: "own"}))
	found, err := (&Server{URL: server.URL, isDuramen: true}).DataDir(t.Context())
	require.NoError(t, err)
	require.Equal(t, dir, found)

	for _, stored := range []string{"", auth.NewToken()} {
		other, _ := operatorServer(t, token, stored)
		require.Equal(t, ":body", send(Server{URL: other.URL, isDuramen: true}))
	}

	// Another listener passes the challenge on, but cannot use what it receives.
	target, err := url.Parse(server.URL)
	require.NoError(t, err)
	relay := httptest.NewServer(&httputil.ReverseProxy{
		Transport: server.Client().Transport,
		Rewrite: func(r *httputil.ProxyRequest) {
			if r.SetURL(target); r.In.Header.Get(auth.OperatorHeader) == token {
				t.Error("the relay has received the token")
			}
		},
	})
	defer relay.Close()
	require.Equal(t, ":body", send(Server{URL: relay.URL, isDuramen: true}))
}

package httpserver

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestRouteRewritesPlainTextErrors(t *testing.T) {
	started := false
	route := Route{
		Path: "/{result}", Methods: []string{"POST"}, Access: open,
		WriteError: func(w http.ResponseWriter, _ *http.Request, status int, message string) {
			w.WriteHeader(http.StatusTeapot)
			fmt.Fprintf(w, "<%d %s%s>", status, message, w.Header().Get("Retry-After"))
		},
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch r.PathValue("result") {
			case "panic":
				panic("boom")
			case "json":
				WriteIndentedJSON(w, http.StatusBadRequest, 1)
			default:
				fmt.Fprint(w, "ok")
			}
		}),
	}
	opts := RouterOptions{Started: func() bool { return started }, NotFound: http.NotFound}
	h, err := NewRouter([]Route{route}, opts, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	response := func(method, path string) string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequest(method, path, nil))
		return fmt.Sprint(w.Code, " ", w.Body)
	}

	require.Equal(t, "418 <503 starting: see /ready1>", response("POST", "/ok"))
	started = true
	require.Equal(t, "200 ok", response("POST", "/ok"))
	require.Equal(t, "400 1\n", response("POST", "/json"))
	require.Equal(t, "418 <405 method not allowed; use POST>", response("GET", "/ok"))
	require.Contains(t, response("POST", "/panic"), "418 <500 internal error")
}

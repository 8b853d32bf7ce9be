package httpserver

import (
	"encoding/json"
	"net/http"
	"net/url"
)

// WriteIndentedJSON writes value as an indented JSON response. It is meant for endpoints that
// operators read in a terminal.
func WriteIndentedJSON(w http.ResponseWriter, status int, value any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(value) // A write error means that the client has disconnected.
}

// Redirect returns a handler that redirects to a relative URL and preserves the query string. A
// relative URL also works behind a reverse proxy that adds a path prefix.
func Redirect(to string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		target := url.URL{Path: to, RawQuery: r.URL.RawQuery}
		w.Header().Set("Location", target.String()) // http.Redirect would make the URL absolute.
		w.WriteHeader(http.StatusFound)
	})
}

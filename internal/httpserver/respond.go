package httpserver

import (
	"encoding/json"
	"net/http"
	"net/url"
)

// WriteIndentedJSON is errkind.WriteJSON for answers that people read.
func WriteIndentedJSON(w http.ResponseWriter, status int, answer any) {
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(status)
	e := json.NewEncoder(w)
	e.SetIndent("", "  ")
	_ = e.Encode(answer) // the client is gone when this fails
}

// Redirect leads to a page by a relative URL, which holds behind a proxy, and keeps the query.
func Redirect(to string) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		target := url.URL{Path: to, RawQuery: r.URL.RawQuery}
		w.Header().Set("Location", target.String()) // http.Redirect would make it absolute
		w.WriteHeader(http.StatusFound)
	})
}

package memberrpc

import (
	"context"
	"io"
	"maps"
	"net/http"
	"net/url"
)

// HTTPMethod forwards the form of an HTTP request to a handler on another member. See HTTPHandler.
type HTTPMethod = Method[url.Values, HTTPResponse]

// HTTPResponse is the recorded response of an HTTP handler on another member.
type HTTPResponse struct {
	Status  int         `json:"status"`
	Headers http.Header `json:"headers"`
	Body    string      `json:"body"`
}

// Header implements http.ResponseWriter.
func (r *HTTPResponse) Header() http.Header { return r.Headers }

// WriteHeader implements http.ResponseWriter.
func (r *HTTPResponse) WriteHeader(status int) { r.Status = status }

// Write implements http.ResponseWriter.
func (r *HTTPResponse) Write(text []byte) (int, error) {
	r.Body += string(text)
	return len(text), nil
}

// CopyTo writes the headers, status code and body of r to w.
func (r *HTTPResponse) CopyTo(w http.ResponseWriter) {
	maps.Copy(w.Header(), r.Headers)
	w.WriteHeader(r.Status)
	_, _ = io.WriteString(w, r.Body) // A write error means that the client has disconnected.
}

// HTTPHandler wraps an HTTP handler so that other ring members can call it by RPC. The HTTP handler
// receives a request with the given method, whose form values are the RPC parameters.
func HTTPHandler(httpMethod string, serve http.HandlerFunc) func(context.Context, url.Values) (HTTPResponse, error) {
	return func(ctx context.Context, params url.Values) (HTTPResponse, error) {
		r, err := http.NewRequestWithContext(ctx, httpMethod, "/", http.NoBody)
		if err != nil {
			return HTTPResponse{}, err
		}
		r.Form = params
		response := HTTPResponse{Status: http.StatusOK, Headers: http.Header{}}
		serve(&response, r)
		return response, nil
	}
}

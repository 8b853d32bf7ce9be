// Package foreignparams rejects the parameters of VictoriaMetrics and InfluxDB that a route does not
// implement. Ignoring them would store, return or delete other data than the client has requested.
package foreignparams

import (
	"bytes"
	"fmt"
	"iter"
	"mime"
	"mime/multipart"
	"net/http"
	"net/url"
	"strings"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

// maxNameBytes exceeds the length of each name in the table, even if all bytes are percent-encoded.
const maxNameBytes = 96

// Kind describes the request body of a route.
type Kind int

const (
	// Form routes may have parameters in the body.
	Form Kind = iota
	// Write routes receive samples.
	Write
	// Document routes receive a file. It is never a form, although curl sends that content type.
	Document
)

// Reject returns a handler that responds with status 400 if a request has an unsupported parameter.
// It must run inside inflight.Limiter.Handler. apiPrefix is the optional prefix of the Prometheus API.
func (f *Filter) Reject(kind Kind, apiPrefix string, next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		path := strings.TrimPrefix(r.URL.Path, apiPrefix)
		for name := range names(r, kind) {
			if p, ok := parameters[name]; ok && p.rejectedAt(path, kind) {
				if kind == Write {
					f.reportWrite(r, name)
				}
				respond(w, kind, fmt.Sprintf("parameter %s is not supported by this endpoint; %s", name, p.advice))
				return
			}
		}
		next.ServeHTTP(w, r)
	})
}

func respond(w http.ResponseWriter, kind Kind, message string) {
	status := errkind.Invalid.HTTPStatus()
	if kind == Write { // The router converts the error to the protocol of the route.
		http.Error(w, message, status)
		return
	}
	errkind.WriteJSON(w, status, map[string]string{"status": "error", "errorType": "bad_data", "error": message})
}

// names returns the names of a request's parameters. It does not use http.Request.ParseForm, which
// omits a parameter with a malformed value, and reports that error only to its first caller.
func names(r *http.Request, kind Kind) iter.Seq[string] {
	return func(yield func(string) bool) {
		body := inflight.BufferedBody(r)
		if !encodedNames([]byte(r.URL.RawQuery), yield) || kind != Form || len(body) == 0 {
			return
		}

		// After an error here, the handler cannot parse the rest of the form either.
		switch media, params, _ := mime.ParseMediaType(r.Header.Get("Content-Type")); media {
		case "application/x-www-form-urlencoded":
			encodedNames(body, yield)
		case "multipart/form-data":
			for parts := multipart.NewReader(bytes.NewReader(body), params["boundary"]); ; {
				if part, err := parts.NextRawPart(); err != nil || !yield(part.FormName()) {
					return
				}
			}
		}
	}
}

// encodedNames yields the names in a URL-encoded form that have a value. It returns false if yield does.
func encodedNames(form []byte, yield func(string) bool) bool {
	for pair := range bytes.SplitSeq(form, []byte("&")) {
		encoded, value, _ := bytes.Cut(pair, []byte("="))
		if len(value) == 0 || len(encoded) > maxNameBytes {
			continue
		}
		if name, err := url.QueryUnescape(string(encoded)); err == nil && !yield(name) {
			return false
		}
	}
	return true
}

package auth

import (
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/grafana/regexp"

	"github.com/duramendb/duramen/internal/errkind"
)

// Values of the reason label of the metric for rejected requests.
const (
	reasonNoToken      = "no_token"
	reasonUnknownToken = "unknown_token"
	reasonExpiredToken = "expired_token"
	reasonPermission   = "permission"
	reasonTenant       = "tenant"
	reasonInvalidJWT   = "invalid_jwt"
	reasonUncheckedJWT = "unchecked_jwt"
	reasonNoCredential = "no_credential"
	reasonLogin        = "login"
	// reasonExpiredJWT raises no alert, because every session of the web UI ends with it. A write with
	// an expired JWT that may write loses samples, and counts as reasonExpiredToken.
	reasonExpiredJWT = "expired_jwt"
)

var reasons = [...]string{
	reasonNoToken, reasonUnknownToken, reasonExpiredToken, reasonPermission, reasonTenant,
	reasonInvalidJWT, reasonUncheckedJWT, reasonNoCredential, reasonLogin, reasonExpiredJWT,
}

// jwtPattern matches a JWT or its beginning.
var jwtPattern = regexp.MustCompile(`eyJ[\w.-]{16,}`)

// rejection is an error with the reason under which it is counted.
type rejection struct {
	error

	reason string
}

func (r rejection) Unwrap() error { return r.error }

// reject returns a rejection. It has no side effects, because another credential may still admit the request.
func reject(reason string, kind errkind.Kind, format string, args ...any) error {
	return rejection{errkind.New(kind, format, args...), reason}
}

// reasonOf returns the reason of a rejection, or "" for another error.
func reasonOf(err error) string {
	r, _ := errors.AsType[rejection](err)
	return r.reason
}

// recordRejection counts a rejection, and logs it unless there are too many. p may be nil.
func (g *Guard) recordRejection(r *http.Request, p *Principal, err error) {
	reason := reasonOf(err)
	if reason == "" {
		return
	}
	g.rejected.WithLabelValues(reason).Inc()
	if g.logLimit[reason].Allow() {
		g.log.WarnContext(r.Context(), "request rejected by access control",
			append(requestAttrs(r, p), "reason", reason, "err", loggable(err.Error()))...)
	}
}

// requestAttrs returns the log attributes that describe a request and its sender. p may be nil.
func requestAttrs(r *http.Request, p *Principal) []any {
	attrs := []any{"method", r.Method, "path", loggable(r.URL.Path), "client", r.RemoteAddr}
	if forwarded := r.Header.Values("X-Forwarded-For"); len(forwarded) > 0 {
		attrs = append(attrs, "forwarded_for", loggable(strings.Join(forwarded, ", ")))
	}
	return append(attrs, p.logAttrs()...)
}

// loggable shortens text that a client controls. It also removes tokens, because a misconfigured
// client may send its token as a tenant ID or in the URL.
func loggable(text string) string {
	text = fmt.Sprintf("%.500s", tokenPattern.ReplaceAllString(text, "<token>"))
	return jwtPattern.ReplaceAllString(text, "<token>")
}

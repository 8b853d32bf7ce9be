package auth

import (
	"net/http"
	"net/url"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/auth/oidc"
)

const (
	// LoginHeader carries the form-encoded parameters of a login. The server reads no body before
	// authentication, and proxies log URLs.
	LoginHeader   = "X-Duramen-Login"
	maxLoginBytes = 8 << 10
)

// ServeLogin serves /api/v1/login, which needs no token. GET lists the issuers that offer a login.
// POST exchanges an authorization code for an ID token.
func (g *Guard) ServeLogin(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-store")
	if r.Method != http.MethodPost {
		errkind.WriteJSON(w, http.StatusOK, map[string]any{"issuers": g.directory.Load().verifier.LoginOptions()})
		return
	}

	var principal *Principal
	token, err := g.exchange(r)
	if err == nil {
		principal, err = g.authenticateJWT(r, token, HashToken(token))
	}
	if err != nil {
		g.recordRejection(r, principal, rejection{err, reasonLogin})
		if errkind.Of(err) == errkind.Unavailable { // The cause can contain internal addresses and paths.
			err = errkind.New(errkind.Unavailable, "the issuer is unavailable; the server log has the cause")
		}
		errkind.WriteError(w, err)
		return
	}
	g.log.InfoContext(r.Context(), "user logged in", requestAttrs(r, principal)...)
	errkind.WriteJSON(w, http.StatusOK, map[string]string{"id_token": token})
}

func (g *Guard) exchange(r *http.Request) (idToken string, _ error) {
	header := r.Header.Get(LoginHeader)
	if header == "" || len(header) > maxLoginBytes {
		return "", errkind.New(errkind.Invalid, "header %s must have 1 to %d bytes", LoginHeader, maxLoginBytes)
	}
	form, err := url.ParseQuery(header)
	if err != nil { // The error can quote the code.
		return "", errkind.New(errkind.Invalid, "header %s must be form-encoded", LoginHeader)
	}
	return g.directory.Load().verifier.Exchange(r, oidc.Grant{
		Issuer: form.Get("issuer"), Code: form.Get("code"), CodeVerifier: form.Get("code_verifier"),
		RedirectURI: form.Get("redirect_uri"), Nonce: form.Get("nonce"),
	})
}

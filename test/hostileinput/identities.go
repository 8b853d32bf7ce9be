package hostileinput

import (
	"encoding/base64"
	"slices"
	"strings"
)

// The server must have an issuer with this name, URL and key ID, and with the audience "duramen".
const (
	IssuerName  = "forged"
	IssuerURL   = "https://issuer.invalid"
	IssuerKeyID = "known"
)

// LoginIssuer is the name of an issuer with which the server must offer a login.
const LoginIssuer = "company"

// identityRoutes returns the inputs that a client can send without a valid token.
func identityRoutes() []Route {
	const grant = "issuer=" + LoginIssuer + "&nonce=n&code_verifier=v&redirect_uri=r&code="
	logins := place("login", func(r *Request, text string) { r.Header.Set("X-Duramen-Login", text) },
		repeat("code", maxHeader/2, grant, "%00", "").malformed(),
		widen("parameters", maxHeader/2, grant+"c", "&a§=", "").malformed())
	bearer := place("bearer", func(r *Request, text string) { r.Header.Set("Authorization", "Bearer "+text) },
		forgedJWTs()...)
	forwarded := place("id-token", func(r *Request, text string) {
		r.Header.Set("Authorization", "Bearer opaque")
		r.Header.Set("X-Id-Token", text)
	}, forgedJWTs()...)
	return having(Traits{Anonymous: true},
		route("login", "POST /api/v1/login", logins),
		route("login-page", "GET /login /api/v1/login"),
		route("jwt", "GET /api/v1/whoami", bearer, forwarded),
	)
}

func forgedJWTs() []shape {
	const (
		size    = maxHeader / 2
		header  = `{"alg":"ES256","kid":"` + IssuerKeyID + `"`
		payload = `{"iss":"` + IssuerURL + `","exp":9999999999`
	)
	encode := func(text string) string { return base64.RawURLEncoding.EncodeToString([]byte(text)) }
	token := func(moreHeader, morePayload string) string {
		if !strings.HasPrefix(morePayload, `,"aud"`) {
			morePayload += `,"aud":"duramen"`
		}
		return encode(header+moreHeader+"}") + "." + encode(payload+morePayload+"}") + "." +
			encode(strings.Repeat("s", 64))
	}
	members := []shape{
		nest("depth", size, "[", "1", "]").within(`,"a":`, ""),
		widen("members", size, "", `,"a§":{}`, ""),
	}

	shapes := []shape{repeat("signature", size, token("", ""), "AAAA", ""), repeat("dots", size, "e", ".", "")}
	for _, s := range slices.Concat(members, []shape{repeat("key-id", size, `,"kid":"`, "k", `"`)}) {
		shapes = append(shapes, grow("header-"+s.name, s.limit, func(n int) string { return token(s.text(n), "") }))
	}
	for _, s := range append(members,
		repeat("audiences", size, `,"aud":[`, `"",`, `"duramen"]`), repeat("expiry", size, `,"exp":`, "9", "")) {
		shapes = append(shapes, grow(s.name, s.limit, func(n int) string { return token("", s.text(n)) }))
	}
	for i := range shapes {
		shapes[i] = shapes[i].malformed()
	}
	return shapes
}

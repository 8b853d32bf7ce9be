package auth

import (
	"errors"
	"net/http"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
)

// errStaleConnection means that a client certificate has expired since the TLS handshake. The client
// may have a renewed certificate, so it must retry on a new connection.
var errStaleConnection = errors.New("the client certificate of this connection has expired; connect again")

// client is the sender of a request.
type client struct {
	// Credential is the credential that is being checked. For a principal, it is nil until authorization.
	*Credential

	user      string     // the user name of basic authentication
	principal *Principal // nil unless the request has a correctly signed JWT or a certificate
}

// authenticate returns the client that sent r. It does not read the body. With an error, the client
// serves only to attribute the rejection.
func (g *Guard) authenticate(r *http.Request, p Policy) (client, error) {
	if token := r.Header.Get(RolloutHeader); token != "" {
		if c, ok := g.rollout[HashToken(token)]; ok {
			return client{Credential: c}, nil
		}
		return client{}, reject(reasonUnknownToken, errkind.Unauthenticated,
			"the rollout token does not match a key in memberlist.encryption_keys")
	}
	token, user := requestToken(r)
	if g.operator.sent(r, token) {
		return client{Credential: g.operator.credential, user: user}, nil
	}
	if !g.cfg.Enabled() {
		return client{Credential: g.anonymous}, nil
	}

	// The lookup time depends only on the hash, which reveals nothing about a valid token.
	hash := HashToken(token)
	if s, ok := (*g.secrets.Load())[hash]; ok {
		return client{Credential: s.credential, user: user}, g.useSecret(s)
	}

	idToken := r.Header.Get(idTokenHeader)
	if token == "" && idToken == "" {
		principal, err := g.authenticateCertificate(r, p)
		return client{user: user, principal: principal}, err
	}
	principal, err := g.authenticateJWT(r, token, hash)
	if err != nil && idToken != "" && errkind.Of(err) == errkind.Unauthenticated {
		// Grafana's access token can be opaque, or have another audience.
		principal, err = g.authenticateJWT(r, idToken, HashToken(idToken))
	}
	if err != nil && p.Needs == Write && reasonOf(err) == reasonExpiredJWT && principal.mayWrite() {
		err = rejection{err, reasonExpiredToken}
	}
	return client{user: user, principal: principal}, err
}

// useSecret records the use of a static token, or returns an error if it has expired.
func (g *Guard) useSecret(s secret) error {
	now := g.opts.Now()
	if s.until.IsZero() || now.Before(s.until) {
		s.recordUse(now)
		return nil
	}
	// Prometheus drops its samples after a 401, so a wrong clock must cause a 503 instead.
	if err := g.opts.CheckClock(now); err != nil {
		return errkind.New(errkind.Unavailable, "cannot check the expiry of the token: %w", err)
	}
	return reject(reasonExpiredToken, errkind.Unauthenticated,
		"the token of credential %q expired at %s", s.credential.Name, s.until.Format(time.RFC3339))
}

// authenticateCertificate handles a request without a token. Only write routes consider certificates,
// so a browser that has one still gets the login form.
func (g *Guard) authenticateCertificate(r *http.Request, p Policy) (*Principal, error) {
	const missing = `missing token: send it in the header "Authorization: Bearer TOKEN", or as the basic auth password`
	if p.Needs != Write || r.TLS == nil || len(r.TLS.VerifiedChains) == 0 {
		return nil, reject(reasonNoToken, errkind.Unauthenticated, missing)
	}

	cert := r.TLS.VerifiedChains[0][0]
	switch principal := g.directory.Load().matchCertificate(cert); {
	case len(principal.Credentials) == 0:
		return nil, reject(reasonNoToken, errkind.Unauthenticated,
			missing+"; the URI and DNS names of the client certificate match no credential")
	case g.opts.Now().After(cert.NotAfter):
		return principal, errkind.Wrap(errkind.Unavailable, errStaleConnection)
	default:
		return principal, nil
	}
}

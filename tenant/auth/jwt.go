package auth

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/auth/oidc"
)

const (
	// idTokenHeader is the header in which Grafana forwards the ID token of its user.
	idTokenHeader = "X-Id-Token"
	maxCachedJWTs = 10_000
	// maxUndetectedSkew is the clock error that Options.CheckClock may miss.
	maxUndetectedSkew = 10 * time.Minute
)

// directory holds the identities and issuers of one version of the credentials file.
type directory struct {
	identities

	verifier *oidc.Verifier
	// cache holds only tokens that were accepted, so forged tokens cannot evict an entry.
	cache *lru.Cache[TokenHash, *verifiedJWT]
}

type verifiedJWT struct {
	Principal
	oidc.Validity
}

func newDirectory(ids identities, verifier *oidc.Verifier) *directory {
	cache, _ := lru.New[TokenHash, *verifiedJWT](maxCachedJWTs) // It fails only if the size is not positive.
	return &directory{ids, verifier, cache}
}

// authenticateJWT returns the holder of a token. If the signature is correct, it does so even with an error.
func (g *Guard) authenticateJWT(r *http.Request, text string, hash TokenHash) (*Principal, error) {
	d := g.directory.Load()
	if len(d.byIssuer) == 0 || !oidc.IsJWT(text) {
		return nil, reject(reasonUnknownToken, errkind.Unauthenticated, "unknown token")
	}
	if v, ok := d.cache.Get(hash); ok && !v.KeysChanged() {
		return &v.Principal, g.checkLifetime(v)
	}

	token, err := d.verifier.Verify(r, text)
	if err != nil {
		if errkind.Of(err) == errkind.Unavailable {
			return nil, rejection{err, reasonUncheckedJWT}
		}
		return nil, rejection{err, reasonInvalidJWT}
	}
	claim := func(name string) string { return fmt.Sprintf("%.255s", token.Claims.Text(name)) }
	v := &verifiedJWT{Principal{
		Issuer: token.Issuer, Subject: claim("sub"), Credentials: d.matchToken(token), expiry: token.Expiry,
		DisplayName: cmp.Or(claim("email"), claim("preferred_username"), claim("name"), claim("sub")),
	}, token.Validity}

	if err := g.checkLifetime(v); err != nil {
		return &v.Principal, err
	}
	if len(v.Credentials) == 0 {
		return &v.Principal, reject(reasonNoCredential, errkind.Forbidden,
			"subject %q of issuer %q matches no credential; its token has the claims %.300s",
			v.Subject, v.Issuer, strings.Join(slices.Sorted(maps.Keys(token.Claims)), ", "))
	}
	d.cache.Add(hash, v)
	return &v.Principal, nil
}

func (g *Guard) checkLifetime(v *verifiedJWT) error {
	now := g.opts.Now()
	expired, early := !now.Before(v.Expiry.Add(oidc.Leeway)), now.Add(oidc.Leeway).Before(v.NotBefore)
	if !expired && !early {
		return nil
	}

	// Prometheus drops its samples after a 401, so a wrong clock must cause a 503 instead.
	if err := g.opts.CheckClock(now); err != nil {
		return reject(reasonUncheckedJWT, errkind.Unavailable, "cannot check the expiry of the JWT: %w", err)
	}
	if expired {
		return reject(reasonExpiredJWT, errkind.Unauthenticated,
			"the JWT of subject %q expired at %s", v.Subject, v.Expiry.UTC().Format(time.RFC3339))
	}
	reason, kind := reasonInvalidJWT, errkind.Unauthenticated
	if v.NotBefore.Sub(now) < maxUndetectedSkew {
		reason, kind = reasonUncheckedJWT, errkind.Unavailable
	}
	return reject(reason, kind, "the JWT is not valid before %s; check the clocks of the issuer and the server",
		v.NotBefore.UTC().Format(time.RFC3339))
}

package oidc

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/duramendb/duramen/internal/errkind"
)

// Leeway is the tolerated difference between the clocks of an issuer and of this process.
const Leeway = time.Minute

// maxPublicationDelay is how long caches and replicas of an issuer may omit a key that is already in use.
const maxPublicationDelay = 10 * time.Minute

// Verifier checks tokens against a fixed list of issuers. It is safe for concurrent use.
type Verifier struct {
	issuers  []issuer
	throttle *throttle
}

// Token is a JWT with a valid signature, issuer and audience. It may have expired.
type Token struct {
	Validity

	// Issuer is the configured name of the issuer.
	Issuer string
	Claims Claims
}

// Validity holds the conditions that the caller must check at each use of a Token.
type Validity struct {
	// NotBefore is the zero time if the token has no such claim. Neither time includes the Leeway.
	NotBefore, Expiry time.Time

	source *keySource
	keys   *keySet
}

// KeysChanged reports whether the token must be verified again.
func (v Validity) KeysChanged() bool { return v.source.state.Load().keys != v.keys }

// unknownKeyError means that newer keys might verify a token.
type unknownKeyError struct {
	source   *keySource
	state    *keyState
	issuedAt time.Time
	// knownID is true if another key has the ID. Some issuers keep the ID when they replace a key.
	knownID bool
}

// certain reports whether the last fetch proves that the key does not exist. No fetch proves that
// for a token without the claim iat, because its key can be of any age.
func (e *unknownKeyError) certain() bool {
	return !e.issuedAt.IsZero() && e.issuedAt.Add(maxPublicationDelay).Before(e.state.confirmed)
}

func (e *unknownKeyError) Error() string {
	if e.knownID {
		return "wrong signature"
	}
	return fmt.Sprintf("the signing key is not among the known keys of issuer %q", e.source.name)
}

// Verify checks a token on behalf of a request.
//
// The error is errkind.Unauthenticated only if the token is certainly invalid, because Prometheus
// drops its samples after a 401. If the issuer may have a key that this process does not know yet,
// the error is errkind.Unavailable.
func (v *Verifier) Verify(r *http.Request, text string) (Token, error) {
	token, err := v.verifyThrottled(r, text)
	var unknown *unknownKeyError
	if !errors.As(err, &unknown) {
		return token, err
	}

	if v.throttle.awaitKeys(r, unknown.source) || unknown.source.state.Load() != unknown.state {
		if token, err = v.verifyThrottled(r, text); !errors.As(err, &unknown) {
			return token, err
		}
	}

	if unknown.certain() {
		return Token{}, err
	}
	return Token{}, errkind.New(errkind.Unavailable, "cannot check the JWT until the next fetch of keys: %w", unknown)
}

func (v *Verifier) verifyThrottled(r *http.Request, text string) (token Token, err error) {
	if !v.throttle.check(r, func() { token, err = v.verify(text) }) {
		return Token{}, errkind.New(errkind.Unavailable, "too many new JWTs are waiting for their check; retry")
	}
	if err != nil {
		return Token{}, errkind.New(errkind.Unauthenticated, "invalid JWT: %w", err)
	}
	return token, nil
}

// verify uses only the known keys. It ignores keys and URLs in the header of the token.
func (v *Verifier) verify(text string) (Token, error) {
	u, err := parseUnverified(text)
	if err != nil {
		return Token{}, err
	}
	source, err := v.selectKeys(u.claims.Issuer, u.claims.Audiences)
	if err != nil {
		return Token{}, err
	}

	state := source.state.Load()
	keys := state.keys.byID[u.header.KeyID]
	if slices.ContainsFunc(keys, u.signedBy) {
		return v.decodeClaims(text, Validity{source: source, keys: state.keys})
	}
	knownID := u.header.KeyID != "" && len(keys) > 0
	return Token{}, &unknownKeyError{source, state, timeOf(u.claims.IssuedAt), knownID}
}

// decodeClaims decodes a token whose signature is correct, and adds its times to validity.
func (v *Verifier) decodeClaims(text string, validity Validity) (Token, error) {
	claims := Claims{}
	standard := jwt.MapClaims(claims)
	if _, _, err := jwt.NewParser(jwt.WithJSONNumber()).ParseUnverified(text, standard); err != nil {
		return Token{}, jwt.ErrTokenMalformed // The details can quote the token.
	}
	// parseUnverified ignores the case of names, so a custom claim "AUD" could have selected the keys.
	if source, err := v.selectKeys(claims.Text("iss"), claims.Values("aud")); err != nil || source != validity.source {
		return Token{}, errors.New("the claims iss and aud are ambiguous")
	}

	expiry, expiryErr := standard.GetExpirationTime()
	notBefore, notBeforeErr := standard.GetNotBefore()
	if expiry == nil || expiryErr != nil || notBeforeErr != nil {
		return Token{}, errors.New("the claim exp is required, and exp and nbf must be numbers")
	}
	validity.NotBefore, validity.Expiry = timeOf(notBefore), expiry.Time
	return Token{validity, validity.source.name, claims}, nil
}

// selectKeys returns the keys of the first issuer that accepts the claims iss and aud.
func (v *Verifier) selectKeys(url string, audiences []string) (*keySource, error) {
	known := false
	for _, i := range v.issuers {
		if i.URL == url {
			if known = true; i.accepts(audiences) {
				return i.source, nil
			}
		}
	}
	if known {
		return nil, fmt.Errorf("the claim aud is %.200q, which is not in audiences", strings.Join(audiences, ", "))
	}
	return nil, fmt.Errorf("the claim iss is %.200q, which is not the url of an issuer", url)
}

func timeOf(date *jwt.NumericDate) time.Time {
	if date == nil {
		return time.Time{}
	}
	return date.Time
}

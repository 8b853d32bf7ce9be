package oidc

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// Leeway is the tolerated difference between the clocks of an issuer and of this process.
	Leeway = time.Minute

	maxTokenBytes = 16 << 10
	// maxDepth limits the nesting of JSON. The decoder is recursive, and the goroutine of a connection
	// keeps its grown stack.
	maxDepth = 32
)

var algorithms = []string{"RS256", "PS256", "ES256"}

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
}

func (e *unknownKeyError) Error() string {
	return fmt.Sprintf("the signing key is not among the known keys of issuer %q", e.source.name)
}

// IsJWT reports whether a token has the three parts of a JWT, and starts with a JSON object.
func IsJWT(token string) bool { return strings.HasPrefix(token, "e") && strings.Count(token, ".") == 2 }

// Verify checks a token that the client at a host:port address has sent.
//
// The error is errkind.Unauthenticated only if the token is certainly invalid, because Prometheus
// drops its samples after a 401. If the issuer may have a key that this process does not know yet,
// the error is errkind.Unavailable.
func (v *Verifier) Verify(ctx context.Context, text, address string) (Token, error) {
	token, err := v.verifyThrottled(ctx, text, address)
	var unknown *unknownKeyError
	if !errors.As(err, &unknown) {
		return token, err
	}

	fetched, started := unknown.source.refresh(ctx)
	if fetched || unknown.source.state.Load() != unknown.state {
		if token, err = v.verifyThrottled(ctx, text, address); !errors.As(err, &unknown) {
			return token, err
		}
	}

	// Only a fetch after the creation of the token proves that its key does not exist. Forged tokens
	// can use up the fetches just before a key rotation.
	confirmed := unknown.state.confirmed
	olderThanKeys := !unknown.issuedAt.IsZero() && unknown.issuedAt.Add(Leeway).Before(confirmed)
	if !confirmed.IsZero() && (started || olderThanKeys) {
		return Token{}, err
	}
	return Token{}, errkind.New(errkind.Unavailable, "cannot check the JWT until the next fetch of keys: %w", unknown)
}

func (v *Verifier) verifyThrottled(ctx context.Context, text, address string) (Token, error) {
	if err := v.throttle.acquire(ctx, address); err != nil {
		return Token{}, errkind.New(errkind.Unavailable, "wait for the check of the JWT: %w", err)
	}
	defer v.throttle.release(address)

	token, err := v.verify(text)
	if err != nil {
		return Token{}, errkind.New(errkind.Unauthenticated, "invalid JWT: %w", err)
	}
	return token, nil
}

// verify uses only the known keys. It ignores keys and URLs in the header of the token.
func (v *Verifier) verify(text string) (Token, error) {
	claims := jwt.MapClaims{}
	parsed, err := parse(text, claims)
	if err != nil {
		return Token{}, err
	}
	expiry, expiryErr := claims.GetExpirationTime()
	notBefore, notBeforeErr := claims.GetNotBefore()
	issuedAt, issuedAtErr := claims.GetIssuedAt()
	if expiry == nil || errors.Join(expiryErr, notBeforeErr, issuedAtErr) != nil {
		return Token{}, errors.New("the claim exp is required, and exp, nbf and iat must be numbers")
	}
	source, err := v.selectKeys(Claims(claims))
	if err != nil {
		return Token{}, err
	}

	keyID, _ := parsed.Header["kid"].(string)
	state, signed := source.state.Load(), text[:strings.LastIndexByte(text, '.')]
	keys := state.keys.byID[keyID]
	for _, key := range keys {
		suitable := key.Algorithm == "" || key.Algorithm == parsed.Method.Alg()
		if suitable && parsed.Method.Verify(signed, parsed.Signature, key.Key) == nil {
			return Token{Validity{timeOf(notBefore), expiry.Time, source, state.keys}, source.name, Claims(claims)}, nil
		}
	}
	if keyID == "" || len(keys) == 0 {
		return Token{}, &unknownKeyError{source, state, timeOf(issuedAt)}
	}
	return Token{}, errors.New("wrong signature")
}

// selectKeys returns the keys of the first issuer that accepts the claims iss and aud.
func (v *Verifier) selectKeys(claims Claims) (*keySource, error) {
	url, audiences := claims.Text("iss"), claims.Values("aud")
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

// parse decodes a token without checking its signature.
func parse(text string, claims jwt.MapClaims) (*jwt.Token, error) {
	if len(text) > maxTokenBytes {
		return nil, fmt.Errorf("the token has %d bytes; the limit is %d", len(text), maxTokenBytes)
	}
	// The Base64 decoder skips line breaks, which would give one token many spellings and cache entries.
	parts := strings.SplitN(text, ".", 3)
	if len(parts) < 3 || strings.ContainsAny(text, "\r\n") || !isShallow(parts[0]) || !isShallow(parts[1]) {
		return nil, jwt.ErrTokenMalformed
	}

	token, _, err := jwt.NewParser(jwt.WithJSONNumber(), jwt.WithStrictDecoding()).ParseUnverified(text, claims)
	switch {
	case errors.Is(err, jwt.ErrTokenMalformed):
		return nil, jwt.ErrTokenMalformed // The details can quote the token.
	case err != nil || !slices.Contains(algorithms, token.Method.Alg()):
		return nil, fmt.Errorf("the algorithm must be one of %s", strings.Join(algorithms, ", "))
	case token.Header["crit"] != nil:
		return nil, errors.New("the header crit is not supported")
	}
	return token, nil
}

// isShallow reports whether a part of a token is valid Base64, and its JSON stays within maxDepth.
func isShallow(part string) bool {
	data, err := base64.RawURLEncoding.DecodeString(part)
	depth, quoted := 0, false
	for i := 0; i < len(data) && depth <= maxDepth; i++ {
		switch c := data[i]; {
		case c == '\\':
			i++
		case c == '"':
			quoted = !quoted
		case quoted:
		case c == '[' || c == '{':
			depth++
		case c == ']' || c == '}':
			depth--
		}
	}
	return err == nil && depth <= maxDepth
}

func timeOf(date *jwt.NumericDate) time.Time {
	if date == nil {
		return time.Time{}
	}
	return date.Time
}

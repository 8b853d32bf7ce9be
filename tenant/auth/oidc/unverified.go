package oidc

import (
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-jose/go-jose/v4"
	"github.com/golang-jwt/jwt/v5"
)

const (
	maxTokenBytes    = 16 << 10
	maxAudienceBytes = 4 << 10
)

var algorithms = []string{"RS256", "PS256", "ES256"}

// unverified holds the parts of a token that select a key and check the signature. Any client controls
// them. The fields have fixed types, because decoding arbitrary JSON costs much more CPU time and stack.
type unverified struct {
	header struct {
		Algorithm string          `json:"alg"`
		KeyID     string          `json:"kid"`
		Critical  json.RawMessage `json:"crit"`
	}
	claims struct {
		Issuer    string           `json:"iss"`
		Audiences audienceList     `json:"aud"`
		IssuedAt  *jwt.NumericDate `json:"iat"`
	}
	signed    string
	signature []byte
}

// audienceList is a JSON string or a list of strings.
type audienceList []string

func (a *audienceList) UnmarshalJSON(data []byte) error {
	switch {
	case len(data) > maxAudienceBytes || *a != nil:
		return jwt.ErrTokenMalformed
	case data[0] == '[':
		return json.Unmarshal(data, (*[]string)(a))
	default:
		*a = audienceList{""}
		return json.Unmarshal(data, &(*a)[0])
	}
}

// IsJWT reports whether a token has the three parts of a JWT, and starts with a JSON object.
func IsJWT(token string) bool { return strings.HasPrefix(token, "e") && strings.Count(token, ".") == 2 }

func parseUnverified(text string) (*unverified, error) {
	if len(text) > maxTokenBytes {
		return nil, fmt.Errorf("the token has %d bytes; the limit is %d", len(text), maxTokenBytes)
	}
	// The Base64 decoder skips line breaks, which would give one token many spellings and cache entries.
	if !IsJWT(text) || strings.ContainsAny(text, "\r\n") {
		return nil, jwt.ErrTokenMalformed
	}
	var parts [][]byte
	for part := range strings.SplitSeq(text, ".") {
		data, err := base64.RawURLEncoding.Strict().DecodeString(part)
		if err != nil {
			return nil, jwt.ErrTokenMalformed
		}
		parts = append(parts, data)
	}

	u := &unverified{signed: text[:strings.LastIndexByte(text, '.')], signature: parts[2]}
	switch {
	case json.Unmarshal(parts[0], &u.header) != nil || json.Unmarshal(parts[1], &u.claims) != nil:
		return nil, jwt.ErrTokenMalformed // The details can quote the token.
	case !slices.Contains(algorithms, u.header.Algorithm):
		return nil, fmt.Errorf("the algorithm must be one of %s", strings.Join(algorithms, ", "))
	case u.header.Critical != nil:
		return nil, errors.New("the header crit is not supported")
	}
	return u, nil
}

func (u *unverified) signedBy(key jose.JSONWebKey) bool {
	suitable := key.Algorithm == "" || key.Algorithm == u.header.Algorithm
	return suitable && jwt.GetSigningMethod(u.header.Algorithm).Verify(u.signed, u.signature, key.Key) == nil
}

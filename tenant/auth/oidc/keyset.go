package oidc

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rsa"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/go-jose/go-jose/v4"
)

const (
	minRSABits = 2048
	// maxRSABits and maxKeysPerID bound the CPU time that one forged token costs.
	maxRSABits   = 8192
	maxKeysPerID = 4
)

// document is the public information of an issuer. It is also the format of the file on disk.
type document struct {
	Endpoints endpoints       `json:"endpoints"`
	JWKS      json.RawMessage `json:"jwks"`
}

// endpoints holds the relevant fields of an OpenID discovery document.
type endpoints struct {
	Issuer        string   `json:"issuer"`
	JWKS          string   `json:"jwks_uri"`
	Authorization string   `json:"authorization_endpoint"`
	Token         string   `json:"token_endpoint"`
	AuthMethods   []string `json:"token_endpoint_auth_methods_supported"`
}

// keySet is a parsed document. It must not be modified.
type keySet struct {
	document

	// byID lists each key under its ID, and under "" for tokens without a key ID.
	byID map[string][]jose.JSONWebKey
}

// parseKeySet skips unusable keys, because issuers also publish keys for other algorithms and for encryption.
func parseKeySet(doc document) (*keySet, error) {
	var set struct{ Keys []json.RawMessage }
	if err := json.Unmarshal(doc.JWKS, &set); err != nil {
		return nil, fmt.Errorf("parse the key set: %w", err)
	}

	byID := map[string][]jose.JSONWebKey{}
	for _, raw := range set.Keys {
		var key jose.JSONWebKey
		if key.UnmarshalJSON(raw) != nil || key.Use != "" && key.Use != "sig" || !isSupported(key.Key) {
			continue
		}
		for id := range map[string]bool{key.KeyID: true, "": true} {
			if len(byID[id]) < maxKeysPerID {
				byID[id] = append(byID[id], key)
			}
		}
	}
	if len(byID) == 0 {
		return nil, errors.New("the key set has no public signing key for P-256, or for RSA with 2048 to 8192 bits")
	}
	return &keySet{doc, byID}, nil
}

func isSupported(key any) bool {
	switch key := key.(type) {
	case *rsa.PublicKey:
		return key.N.BitLen() >= minRSABits && key.N.BitLen() <= maxRSABits
	case *ecdsa.PublicKey:
		return key.Curve == elliptic.P256()
	default:
		return false
	}
}

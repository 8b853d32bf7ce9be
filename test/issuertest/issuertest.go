// Package issuertest provides a minimal OpenID issuer for tests that forge tokens or inject faults.
// The suite "sso" uses real issuers.
package issuertest

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/golang-jwt/jwt/v5"
	"github.com/stretchr/testify/require"
)

// Audience is the audience and the client ID of an Issuer.
const Audience = "duramen"

// Claims is the payload of a token.
type Claims = map[string]any

// Key is a signing key.
type Key struct {
	ID      string
	Method  jwt.SigningMethod
	Private any
}

// NewKey returns a key for ES256 with a random ID.
func NewKey(t testing.TB) Key {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	return Key{rand.Text(), jwt.SigningMethodES256, key}
}

// Issuer is an HTTPS server. Its token endpoint returns the authorization code as the ID token.
type Issuer struct {
	URL string
	// ClientFile is an HTTP client configuration that trusts the server.
	ClientFile string
	// Key is the initially published key.
	Key Key
	// Fetches counts the responses with keys.
	Fetches atomic.Int64
	// RejectClient makes the token endpoint respond as it does to an expired client secret.
	RejectClient atomic.Bool

	t         testing.TB
	keys      atomic.Pointer[jose.JSONWebKeySet]
	intercept atomic.Pointer[http.HandlerFunc]
}

// Start starts an Issuer, which stops when the test ends. It must be called outside of fake time.
func Start(t testing.TB) *Issuer {
	t.Helper()
	i := &Issuer{t: t, Key: NewKey(t), ClientFile: filepath.Join(t.TempDir(), "client.yaml")}
	i.Publish(i.Key)
	i.Intercept(nil)
	server := httptest.NewUnstartedServer(http.HandlerFunc(i.serve))
	i.URL = "https://" + server.Listener.Addr().String()
	server.TLS = &tls.Config{Certificates: []tls.Certificate{newCertificate(t)}}
	server.StartTLS()
	t.Cleanup(server.Close)

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	require.NoError(t, os.WriteFile(i.ClientFile, fmt.Appendf(nil, "tls_config: {ca: %q}", ca), 0o600))
	return i
}

// newCertificate returns a certificate that is valid at each fake time. The default of httptest expires in 2084.
func newCertificate(t testing.TB) tls.Certificate {
	t.Helper()
	key := NewKey(t).Private.(crypto.Signer)
	template := &x509.Certificate{
		NotBefore: time.Unix(0, 0), NotAfter: time.Date(2200, 1, 1, 0, 0, 0, 0, time.UTC),
		IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1), net.IPv6loopback},
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	require.NoError(t, err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}
}

// Entry returns the entry of the issuer for a credentials file, as one line of YAML.
func (i *Issuer) Entry(name string) string {
	return fmt.Sprintf("{name: %s, url: %q, http_client_file: %q, audiences: [%s], login: {client_id: %[4]s}}",
		name, i.URL, i.ClientFile, Audience)
}

// Publish replaces the published keys.
func (i *Issuer) Publish(keys ...Key) {
	var set jose.JSONWebKeySet
	for _, k := range keys {
		set.Keys = append(set.Keys, jose.JSONWebKey{KeyID: k.ID, Key: k.Private.(crypto.Signer).Public()})
	}
	i.keys.Store(&set)
}

// Intercept passes all requests to a handler. A nil handler restores the normal responses.
func (i *Issuer) Intercept(h http.HandlerFunc) { i.intercept.Store(&h) }

// Token returns a token that is signed with i.Key.
func (i *Issuer) Token(claims Claims) string { return i.Sign(i.Key, claims) }

// Sign returns a token for the subject "ada" that is valid for an hour. The claims override these
// defaults, and a nil value removes a claim.
func (i *Issuer) Sign(key Key, claims Claims) string {
	now := time.Now().Unix()
	all := jwt.MapClaims{"iss": i.URL, "aud": Audience, "sub": "ada", "iat": now, "exp": now + 3600}
	maps.Copy(all, claims)
	maps.DeleteFunc(all, func(_ string, value any) bool { return value == nil })
	token := jwt.NewWithClaims(key.Method, all)
	token.Header["kid"] = key.ID
	text, err := token.SignedString(key.Private)
	require.NoError(i.t, err)
	return text
}

func (i *Issuer) serve(w http.ResponseWriter, r *http.Request) {
	if h := *i.intercept.Load(); h != nil {
		h(w, r)
		return
	}
	var response any
	switch r.URL.Path {
	case "/keys":
		i.Fetches.Add(1)
		response = i.keys.Load()
	case "/token":
		response = map[string]string{"id_token": r.PostFormValue("code")}
		if i.RejectClient.Load() {
			w.WriteHeader(http.StatusUnauthorized)
			response = map[string]string{"error": "invalid_client"}
		}
	default:
		response = map[string]string{
			"issuer": i.URL, "jwks_uri": i.URL + "/keys",
			"authorization_endpoint": i.URL + "/authorize", "token_endpoint": i.URL + "/token",
		}
	}
	_ = json.NewEncoder(w).Encode(response) // An error means that the client has disconnected.
}

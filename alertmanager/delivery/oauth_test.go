package delivery

import (
	"compress/gzip"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"github.com/stretchr/testify/require"
)

// The operator's configuration uses Alertmanager's own OAuth2 client, so it serves as the reference.
func TestOAuth2RequestsEqualUpstream(t *testing.T) {
	key, err := rsa.GenerateKey(rand.Reader, 1024)
	require.NoError(t, err)
	signed := fmt.Sprintf("grant_type: %q, client_certificate_key: %q", jwtGrant,
		pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}))
	headers := make(chan string, 2)
	s := newServers(t, func(w http.ResponseWriter, r *http.Request) {
		headers <- r.Header.Get("Authorization") + " " + r.UserAgent()
		accept(w, r)
	})

	observe := func(settings string, operator bool) []any {
		text := s.configuration("webhook", "url: $URL, http_config: {oauth2: {client_id: a, token_url: $URL, "+
			"scopes: [b, c], endpoint_params: {d: e}, "+settings+"}}")
		require.Equal(t, Result{}, s.send(t, newMessage(t, text, operator)))
		form, err := url.ParseQuery(s.take()[0])
		require.NoError(t, err)
		observed := []any{<-headers, <-headers, form}
		if form.Has("assertion") {
			claims := jwt.MapClaims{}
			token, err := jwt.ParseWithClaims(form.Get("assertion"), claims,
				func(*jwt.Token) (any, error) { return key.Public(), nil })
			require.NoError(t, err)
			form.Del("assertion")
			claims["iat"], claims["exp"], claims["jti"] = nil, nil, nil
			observed = append(observed, token.Header, claims)
		}
		return observed
	}
	for _, settings := range []string{
		"client_secret: $SECRET", signed,
		signed + ", signature_algorithm: RS384, iss: f, audience: g, claims: {h: i}, client_certificate_key_id: j",
	} {
		require.Equal(t, observe(settings, true), observe(settings, false))
	}
}

func TestOAuth2ResponseIsNotDecompressed(t *testing.T) {
	s := newServers(t, func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.Header().Set("Content-Encoding", "gzip")
		compressed := gzip.NewWriter(w)
		io.WriteString(compressed, `{"access_token":"a","b":[`+strings.Repeat(`{"":0},`, 149_000)+"0]}")
		compressed.Close()
	})
	result := s.send(t, s.message(t, "webhook", "url: $URL, http_config: {oauth2: {client_id: a, token_url: $URL}}"))
	require.ErrorContains(t, result.Err, "cannot parse")
}

package delivery

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"net/url"

	"github.com/golang-jwt/jwt/v5"
	"github.com/prometheus/alertmanager/notify"
	commonconfig "github.com/prometheus/common/config"
	"golang.org/x/oauth2"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/duramendb/duramen/alertmanager/amconfig"
)

const jwtGrant = "urn:ietf:params:oauth:grant-type:jwt-bearer"

// maxLocationBytes limits the redirect of a token request. The OAuth2 client repeats a failed request, which
// would double the cost that maxResponseBytes allows.
const maxLocationBytes = 4 << 10

// shortRedirects rejects a long redirect before the HTTP client processes its host name.
type shortRedirects struct{ next http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (s shortRedirects) RoundTrip(r *http.Request) (*http.Response, error) {
	response, err := s.next.RoundTrip(r)
	if err == nil && len(response.Header.Get("Location")) > maxLocationBytes {
		response.Body.Close()
		return nil, fmt.Errorf("the URL of a redirect exceeds the limit of %d bytes", maxLocationBytes)
	}
	return response, err
}

// fetchToken replaces a tenant's OAuth2 settings with an access token. Alertmanager's own OAuth2 client accepts
// compressed responses, which avoid the limit and the charge for received bytes. c may be nil.
func (a *attempt) fetchToken(c *commonconfig.HTTPClientConfig) error {
	if c == nil || c.OAuth2 == nil || a.Config.Operator {
		return nil
	}
	client, err := commonconfig.NewClientFromConfig(
		commonconfig.HTTPClientConfig{TLSConfig: c.OAuth2.TLSConfig, FollowRedirects: true}, "oauth2",
		append(a.network.clientOptions(), commonconfig.WithUserAgent(notify.UserAgentHeader))...)
	if err != nil {
		return err
	}
	client.Transport = shortRedirects{client.Transport}
	token, err := tokenSource(context.WithValue(a.network.ctx, oauth2.HTTPClient, client), c.OAuth2).Token()
	if err != nil {
		return err
	}
	a.secrets.add(amconfig.Field{Secret: true}, token.AccessToken)
	credentials := commonconfig.Secret(token.AccessToken)
	c.OAuth2, c.Authorization = nil, &commonconfig.Authorization{Type: token.Type(), Credentials: credentials}
	return nil
}

// tokenSource ignores the settings for files and proxies, because tenants cannot use them.
func tokenSource(ctx context.Context, c *commonconfig.OAuth2) oauth2.TokenSource {
	params := url.Values{}
	for name, value := range c.EndpointParams {
		params.Set(name, value)
	}
	if c.GrantType != jwtGrant {
		return (&clientcredentials.Config{
			TokenURL: c.TokenURL, Scopes: c.Scopes, EndpointParams: params,
			ClientID: c.ClientID, ClientSecret: string(c.ClientSecret),
		}).TokenSource(ctx)
	}
	method, _ := jwt.GetSigningMethod(c.SignatureAlgorithm).(*jwt.SigningMethodRSA)
	return (&commonconfig.JwtGrantTypeConfig{
		TokenURL: c.TokenURL, Scopes: c.Scopes, EndpointParams: params,
		Subject: c.ClientID, Iss: cmp.Or(c.Iss, c.ClientID), Audience: c.Audience, PrivateClaims: c.Claims,
		PrivateKey: []byte(c.ClientCertificateKey), PrivateKeyID: c.ClientCertificateKeyID,
		SigningAlgorithm: cmp.Or(method, jwt.SigningMethodRS256),
	}).TokenSource(ctx)
}

package oidc

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/errkind"
)

// LoginOption holds the values with which a browser starts the authorization code flow.
type LoginOption struct {
	Name string `json:"name"`
	URL  string `json:"url"`
	// Endpoint is empty until discovery has succeeded.
	Endpoint string `json:"authorization_endpoint"`
	ClientID string `json:"client_id"`
	Scope    string `json:"scope"`
	// Redirect is the redirect URI, relative to the web UI. It differs between issuers, so the browser
	// knows which issuer has sent a code (RFC 9700, section 4.4.2.2).
	Redirect string `json:"redirect"`
}

// Grant holds the authorization code that a browser has received, and the values with which it
// requested the code. Issuer is the name of a LoginOption.
type Grant struct{ Issuer, Code, CodeVerifier, RedirectURI, Nonce string }

// LoginOptions returns the issuers that offer a login.
func (v *Verifier) LoginOptions() []LoginOption {
	options := []LoginOption{}
	for _, i := range v.issuers {
		if i.Login == nil {
			continue
		}
		scopes := slices.Compact(slices.Sorted(slices.Values(append([]string{"openid"}, i.Login.Scopes...))))
		option := LoginOption{Name: i.Name, URL: i.URL, ClientID: i.Login.ClientID, Scope: strings.Join(scopes, " ")}
		if endpoint := i.source.state.Load().keys.Endpoints.Authorization; isHTTPS(endpoint) {
			option.Endpoint = endpoint
		}
		option.Redirect = "login"
		if len(options) > 0 {
			option.Redirect += "?issuer=" + url.QueryEscape(i.Name)
		}
		options = append(options, option)
	}
	return options
}

// Exchange redeems the grant of a request, and returns the ID token. An
// errkind.Unavailable error can contain internal addresses and paths.
func (v *Verifier) Exchange(r *http.Request, g Grant) (string, error) {
	at := slices.IndexFunc(v.issuers, func(i issuer) bool { return i.Name == g.Issuer && i.Login != nil })
	switch {
	case at < 0:
		return "", errkind.New(errkind.Invalid, "issuer %.100q offers no login", g.Issuer)
	case slices.Contains([]string{g.Code, g.CodeVerifier, g.RedirectURI, g.Nonce}, ""):
		return "", errkind.New(errkind.Invalid, "code, code_verifier, redirect_uri and nonce are required")
	case !v.throttle.allowLogin(r.RemoteAddr):
		v.issuers[at].logins.recordThrottling()
		return "", &errkind.Error{Kind: errkind.Limited, RetryAfter: time.Second, Err: errors.New("too many logins")}
	}

	i := v.issuers[at]
	text, err := i.redeem(r.Context(), g)
	wrongCode := err != nil && errkind.Of(err) == errkind.Unauthenticated
	var token Token
	if err == nil {
		token, err = v.verifyIDToken(r, i, text)
	}
	switch {
	case r.Context().Err() != nil: // The client has left, which is no fault of the issuer.
	case wrongCode: // Any client can send a wrong code.
		i.logins.record(nil)
	default:
		i.logins.record(err)
	}
	if err != nil {
		return "", errkind.Transient(err)
	}
	if token.Claims.Text("nonce") != g.Nonce {
		return "", errkind.New(errkind.Unauthenticated, "the ID token has the nonce of another login")
	}
	return text, nil
}

// verifyIDToken is like Verify, but also requires that i has issued the token to its login client.
func (v *Verifier) verifyIDToken(r *http.Request, i issuer, text string) (Token, error) {
	token, err := v.Verify(r, text)
	if err == nil && (token.Issuer != i.Name || !slices.Contains(token.Claims.Values("aud"), i.Login.ClientID)) {
		return Token{}, errkind.New(errkind.Unauthenticated, "the ID token is for another issuer or client")
	}
	return token, err
}

// redeem calls the token endpoint. It discards access tokens and refresh tokens.
func (i issuer) redeem(ctx context.Context, g Grant) (idToken string, _ error) {
	req, err := i.tokenRequest(ctx, g)
	if err != nil {
		return "", err
	}
	status, body, err := i.source.send(req)
	if err != nil {
		return "", err
	}

	var response struct {
		IDToken string `json:"id_token"`
		Error   string `json:"error"`
	}
	if json.Unmarshal(body, &response) == nil && status < http.StatusInternalServerError {
		if response.Error == "invalid_client" || response.Error == "unauthorized_client" {
			return "", fmt.Errorf("the issuer rejected the client ID or the client secret: %s", response.Error)
		}
		if response.Error != "" {
			return "", errkind.New(errkind.Unauthenticated, "the issuer rejected the login: %.100q", response.Error)
		}
		if status == http.StatusOK && response.IDToken != "" {
			return response.IDToken, nil
		}
	}
	return "", fmt.Errorf("the token endpoint returned status %d and no ID token", status)
}

func (i issuer) tokenRequest(ctx context.Context, g Grant) (*http.Request, error) {
	secret, err := i.Login.secret()
	if err != nil {
		return nil, err
	}
	e := i.source.state.Load().keys.Endpoints
	basic := secret != "" && (len(e.AuthMethods) == 0 || slices.Contains(e.AuthMethods, "client_secret_basic"))

	form := url.Values{
		"grant_type": {"authorization_code"}, "code": {g.Code}, "code_verifier": {g.CodeVerifier},
		"redirect_uri": {g.RedirectURI},
	}
	if !basic {
		form.Set("client_id", i.Login.ClientID)
		if secret != "" {
			form.Set("client_secret", secret)
		}
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, e.Token, strings.NewReader(form.Encode()))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if basic {
		req.SetBasicAuth(url.QueryEscape(i.Login.ClientID), url.QueryEscape(secret))
	}
	return req, nil
}

// secret returns the current client secret, or "" for a public client.
func (c *LoginConfig) secret() (string, error) {
	if c.ClientSecretFile == "" {
		return "", nil
	}
	data, err := os.ReadFile(c.ClientSecretFile)
	if err != nil {
		return "", fmt.Errorf("login.client_secret_file: %w", err)
	}
	return strings.TrimSpace(string(data)), nil
}

package cli

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"

	"github.com/duramendb/duramen/internal/settings/tlsfiles"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/protocol/httpserver"
	"github.com/duramendb/duramen/tenant"
)

// DefaultURL is the address of a local Duramen server with default settings.
const DefaultURL = "http://localhost:9009"

// Server holds the address and credentials of a Duramen server, and sends HTTP requests to it.
type Server struct {
	URLFlag string // name of the flag that sets URL; "url" if empty
	URL     string
	Tenant  string // If empty, no tenant header is sent, and a single node uses its default tenant.
	IfMatch string // value of the If-Match header; not sent if empty

	// Authentication and TLS settings.
	TokenFile                 string
	Username, PasswordFile    string
	CAFile, CertFile, KeyFile string

	// NoDefaultContext keeps the current context and DURAMENCTL_URL from selecting the server.
	NoDefaultContext bool

	token         string // from the environment or a context
	isDuramen     bool   // true if contexts apply, so that the server is not another system
	contextTenant bool   // true if a context supplies the default of Tenant
}

// RegisterFlags registers the -url, -tenant, authentication and TLS flags on f.
func (s *Server) RegisterFlags(f *flag.FlagSet) {
	s.RegisterDefaultURL(f)
	s.contextTenant = true
	f.StringVar(&s.Tenant, "tenant", "",
		"Tenant ID, sent in the X-Scope-OrgID header. If empty, the server uses the only tenant of the token, or "+
			"its default tenant. A query can read several tenants, such as 'a|b'.")
}

// RegisterTenant registers -tenant for a command that writes to a bucket. A context supplies its default.
func (s *Server) RegisterTenant(f *flag.FlagSet, usage string) {
	s.contextTenant = true
	f.Func("tenant", usage, func(id string) error {
		if s.Tenant = id; id == "" { // An unset variable in a script must not select a default tenant.
			return errors.New("the tenant ID is empty")
		}
		return nil
	})
}

// RegisterURL registers the same flags as RegisterFlags, except -tenant. value and usage are the
// default and the help text of -url. If value is empty, the command has a server only if a flag selects it.
func (s *Server) RegisterURL(f *flag.FlagSet, value, usage string) {
	s.RegisterConnection(f, value, usage)
	s.registerContext(f)
}

// RegisterOnlyURL registers an optional -url and -context, for a command whose authentication and TLS flags
// belong to another server.
func (s *Server) RegisterOnlyURL(f *flag.FlagSet, usage string) {
	f.StringVar(&s.URL, "url", "", usage)
	s.registerContext(f)
}

func (s *Server) registerContext(f *flag.FlagSet) {
	s.isDuramen = true
	f.Var(&contextFlag{server: s}, "context", "Saved context to use, by `name`. See \"duramenctl context\".")
}

// RegisterDefaultURL calls RegisterURL for a command that always needs a server.
func (s *Server) RegisterDefaultURL(f *flag.FlagSet) {
	s.RegisterURL(f, DefaultURL, "Base URL of the Duramen server, without an API path.")
}

// RegisterConnection is like RegisterURL, but neither contexts nor environment variables apply. Use it for
// another system, which must not receive a token of Duramen.
func (s *Server) RegisterConnection(f *flag.FlagSet, value, usage string) {
	f.StringVar(&s.URL, cmp.Or(s.URLFlag, "url"), value, usage)
	f.StringVar(&s.TokenFile, "token-file", "", "File with the token for the server. A trailing newline is ignored.")
	f.StringVar(&s.Username, "basic-auth.username", "", "Username for HTTP basic authentication.")
	f.StringVar(&s.PasswordFile, "basic-auth.password-file", "",
		"File with the password for HTTP basic authentication. A trailing newline is ignored.")
	f.StringVar(&s.CAFile, "tls.ca-file", "",
		"PEM file with the CA certificates for verifying an HTTPS server. If empty, the system CAs are used.")
	f.StringVar(&s.CertFile, "tls.cert-file", "", "PEM file with the TLS client certificate.")
	f.StringVar(&s.KeyFile, "tls.key-file", "", "PEM file with the private key of the TLS client certificate.")
}

// Validate checks the URL, the tenant ID and the combination of authentication and TLS flags. It
// also removes trailing slashes from s.URL.
func (s *Server) Validate() error {
	u, err := url.Parse(s.URL)
	if err == nil && u.Scheme != "http" && u.Scheme != "https" || err == nil && u.Host == "" {
		err = fmt.Errorf("%q must be an http:// or https:// URL", s.URL)
	}
	// A password with special characters makes the URL invalid, and the errors above quote the URL.
	if err == nil && u.User != nil || err != nil && strings.Contains(s.URL, "@") {
		err = fmt.Errorf("%q must not contain credentials, because command lines are visible to other users; use "+
			"-token-file, or -basic-auth.username and -basic-auth.password-file", redactURL(s.URL))
	}
	if err != nil {
		return Usagef("-%s: %w", cmp.Or(s.URLFlag, "url"), err)
	}

	s.URL = strings.TrimRight(s.URL, "/")
	switch {
	case (s.Username == "") != (s.PasswordFile == ""):
		return Usagef("-basic-auth.username and -basic-auth.password-file must be set together")
	case s.TokenFile != "" && s.PasswordFile != "":
		return Usagef("-token-file cannot be combined with -basic-auth.password-file")
	case (s.CertFile == "") != (s.KeyFile == ""):
		return Usagef("-tls.cert-file and -tls.key-file must be set together")
	case (s.CAFile != "" || s.CertFile != "") && u.Scheme != "https":
		return Usagef("-tls.ca-file and -tls.cert-file require an https:// URL, but the URL is %s", s.URL)
	case s.Tenant == "":
		return nil
	}
	if _, err := tenant.SplitIDs(s.Tenant); err != nil {
		return Usagef("-tenant: %w", err)
	}
	return nil
}

// redactURL hides the secret in a URL that contains "@" and may be invalid. A username alone can be a token.
func redactURL(address string) string {
	if u, err := url.Parse(address); err == nil {
		if password, _ := u.User.Password(); password != "" {
			return u.Redacted()
		}
	}
	return "xxxxx" + address[strings.LastIndex(address, "@"):]
}

// Transport loads the TLS, token and password files and returns a RoundTripper that uses them. A
// secret is sent only to the host in s.URL, which must be valid. Transport modifies base, so base
// must be a new transport. Errors name the offending flag.
func (s *Server) Transport(base *http.Transport) (http.RoundTripper, error) {
	to, err := url.Parse(s.URL)
	if err != nil {
		return nil, fmt.Errorf("-url: %w", err)
	}
	if s.CAFile != "" || s.CertFile != "" {
		config, err := (&tlsfiles.ClientConfig{CAFile: s.CAFile, CertFile: s.CertFile, KeyFile: s.KeyFile}).Read()
		if err != nil {
			return nil, fmt.Errorf("-tls: %w", err)
		}
		base.TLSClientConfig, base.ForceAttemptHTTP2 = config, true
	}

	var next http.RoundTripper = base
	if s.isDuramen && s.TokenFile == "" && s.token == "" && httpserver.IsLoopback(to.Host) {
		next = newOperatorTransport(base, to)
	}

	switch {
	case s.TokenFile != "":
		token, err := readSecret("-token-file", s.TokenFile)
		return &authTransport{next, to, "Bearer " + token}, err
	case s.PasswordFile != "":
		password, err := readSecret("-basic-auth.password-file", s.PasswordFile)
		encoded := base64.StdEncoding.EncodeToString([]byte(s.Username + ":" + password))
		return &authTransport{next, to, "Basic " + encoded}, err
	case s.token != "":
		return &authTransport{next, to, "Bearer " + s.token}, nil
	default:
		return next, nil
	}
}

// readSecret returns the content of a file without its trailing newline.
func readSecret(flagName, path string) (string, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return "", fmt.Errorf("%s: %w", flagName, err)
	}
	return strings.TrimRight(string(data), "\r\n"), nil
}

// authTransport adds the Authorization header to requests for one server. It does not send the
// header after a redirect to another host, or from HTTPS to HTTP.
type authTransport struct {
	next          http.RoundTripper
	server        *url.URL
	authorization string
}

// RoundTrip implements http.RoundTripper.
func (t *authTransport) RoundTrip(r *http.Request) (*http.Response, error) {
	if strings.EqualFold(r.URL.Host, t.server.Host) && (r.URL.Scheme == "https" || t.server.Scheme != "https") {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", t.authorization)
	}
	return t.next.RoundTrip(r)
}

// CloseIdleConnections is called by the method of http.Client with the same name.
func (t *authTransport) CloseIdleConnections() {
	(&http.Client{Transport: t.next}).CloseIdleConnections()
}

// Client validates the flags and returns an HTTP client with keep-alives disabled.
func (s *Server) Client() (*http.Client, error) {
	if err := s.Validate(); err != nil {
		return nil, err
	}
	transport, err := s.Transport(&http.Transport{Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true})
	return &http.Client{Transport: transport}, err
}

// Response holds the status code and the complete body of an HTTP response.
type Response struct {
	Status int
	Body   []byte
}

// Request sends form to path in a POST request, which avoids URL length limits. If form is nil,
// Request sends a GET request.
func (s *Server) Request(ctx context.Context, path string, form url.Values) (Response, error) {
	if form == nil {
		return s.Send(ctx, http.MethodGet, path, "", nil)
	}
	return s.Send(ctx, http.MethodPost, path, "application/x-www-form-urlencoded", []byte(form.Encode()))
}

// Open is like Send, but returns the response with its body unread. The caller must close the body.
func (s *Server) Open(ctx context.Context, method, path, contentType string, body []byte) (*http.Response, error) {
	client, err := s.Client()
	if err != nil {
		return nil, err
	}

	req, err := http.NewRequestWithContext(ctx, method, s.URL+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("User-Agent", "duramenctl/"+version.Read().Version)
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	if s.Tenant != "" {
		req.Header.Set(tenant.HeaderName, s.Tenant)
	}
	if s.IfMatch != "" {
		req.Header.Set("If-Match", s.IfMatch)
	}

	return client.Do(req)
}

// Send sends an HTTP request with the given method and body to the server. The path must already be
// URL-escaped.
func (s *Server) Send(ctx context.Context, method, path, contentType string, body []byte) (Response, error) {
	res, err := s.Open(ctx, method, path, contentType, body)
	if err != nil {
		return Response{}, err
	}
	defer res.Body.Close()
	data, err := io.ReadAll(res.Body)
	if err != nil {
		return Response{}, fmt.Errorf("read response from %s: %w", res.Request.URL.Redacted(), err)
	}
	return Response{Status: res.StatusCode, Body: data}, nil
}

// RequestJSON calls Request and decodes the JSON response into v. It returns an error if the status
// is not 200.
func (s *Server) RequestJSON(ctx context.Context, path string, form url.Values, v any) error {
	res, err := s.Request(ctx, path, form)
	if err != nil {
		return err
	}
	if res.Status != http.StatusOK {
		return res.Error()
	}
	if err := json.Unmarshal(res.Body, v); err != nil {
		return fmt.Errorf("unexpected response from %s%s (check -url): %w", s.URL, path, err)
	}
	return nil
}

// ResolveTenant sets an empty s.Tenant to the tenant that the server would select.
func (s *Server) ResolveTenant(ctx context.Context) error {
	if s.Tenant != "" {
		return nil
	}
	var client struct{ Tenant string }
	if err := s.RequestJSON(ctx, "/api/v1/whoami", nil, &client); err != nil {
		return err
	}
	if s.Tenant = client.Tenant; s.Tenant == "" {
		return Usagef("-tenant is required, because the server has no default tenant for this client")
	}
	return nil
}

// maxErrorBodyBytes is the maximum number of bytes of a response body that an error message
// includes.
const maxErrorBodyBytes = 500

// Error returns an error that describes an unexpected response by its status and the start of its
// body.
func (r Response) Error() error {
	text := strings.TrimSpace(strings.ToValidUTF8(string(r.Body[:min(len(r.Body), maxErrorBodyBytes)]), ""))
	switch { // The server describes headers, which users of the command cannot set.
	case strings.HasPrefix(text, "missing token"):
		text = "missing token: set -token-file; a context applies only to its own URL"
	case strings.HasPrefix(text, "missing tenant ID"):
		text += " (flag -tenant)"
	}
	return fmt.Errorf("server returned HTTP status %d %s: %s", r.Status, http.StatusText(r.Status), text)
}

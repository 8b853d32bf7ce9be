package oidc

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/prometheus/common/config"
)

const (
	requestTimeout   = 10 * time.Second
	maxResponseBytes = 1 << 20
)

// origin holds the settings that determine the keys of an issuer.
type origin struct{ name, url, jwksURL, jwksFile, httpClientFile string }

// fetch reads the current keys.
func (o origin) fetch(ctx context.Context) (_ *keySet, err error) {
	var doc document
	switch {
	case o.jwksFile != "":
		doc.JWKS, err = os.ReadFile(o.jwksFile)
	case o.jwksURL != "":
		err = o.get(ctx, o.jwksURL, &doc.JWKS)
	default:
		if doc.Endpoints, err = o.discover(ctx); err == nil {
			err = o.get(ctx, doc.Endpoints.JWKS, &doc.JWKS)
		}
	}
	if err != nil {
		return nil, err
	}
	return parseKeySet(doc)
}

func (o origin) discover(ctx context.Context) (e endpoints, err error) {
	if err := o.get(ctx, strings.TrimSuffix(o.url, "/")+"/.well-known/openid-configuration", &e); err != nil {
		return e, err
	}
	if e.Issuer != o.url {
		return e, fmt.Errorf("url is %q, but the discovery document has the issuer %.200q", o.url, e.Issuer)
	}
	return e, nil
}

func (o origin) get(ctx context.Context, url string, into any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}
	status, body, err := o.send(req)
	if err != nil {
		return err
	}
	if status != http.StatusOK {
		return fmt.Errorf("get %.200s: status %d", url, status)
	}
	if err := json.Unmarshal(body, into); err != nil {
		return fmt.Errorf("get %.200s: %w", url, err)
	}
	return nil
}

// send sends a request over HTTPS, and follows no redirect.
func (o origin) send(req *http.Request) (status int, body []byte, _ error) {
	if req.URL.Scheme != "https" {
		return 0, nil, fmt.Errorf("endpoint %.200q does not use https", req.URL.Redacted())
	}
	client, err := o.newClient()
	if err != nil {
		return 0, nil, err
	}
	res, err := client.Do(req)
	if err != nil {
		return 0, nil, err
	}
	defer res.Body.Close()

	if body, err = io.ReadAll(http.MaxBytesReader(nil, res.Body, maxResponseBytes)); err != nil {
		return 0, nil, fmt.Errorf("read at most 1 MiB from %.200s: %w", req.URL.Redacted(), err)
	}
	return res.StatusCode, body, nil
}

// newClient returns a client for one request. Requests are rare, and a new client uses the current
// version of all files.
func (o origin) newClient() (_ *http.Client, err error) {
	cfg := &config.HTTPClientConfig{ProxyConfig: config.ProxyConfig{ProxyFromEnvironment: true}}
	if o.httpClientFile != "" {
		if cfg, _, err = config.LoadHTTPConfigFile(o.httpClientFile); err != nil {
			return nil, fmt.Errorf("http_client_file: %w", err)
		}
	}
	cfg.FollowRedirects = false
	client, err := config.NewClientFromConfig(*cfg, "issuer",
		config.WithKeepAlivesDisabled(), config.WithHTTP2Disabled())
	if err != nil {
		return nil, fmt.Errorf("http_client_file: %w", err)
	}
	client.Timeout = requestTimeout
	return client, nil
}

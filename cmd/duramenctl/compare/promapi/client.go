// Package promapi reads uncached, complete results from any server with the Prometheus query API.
//
// Its errors separate three cases. A RejectedError means that the server does not evaluate the query. An
// error that matches ErrNoResult affects one request. After any other error, further requests are pointless.
package promapi

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/internal/version"
	"github.com/duramendb/duramen/tenant"
)

const (
	// maxResponseBytes applies after decompression. It fits about 5 million samples.
	maxResponseBytes = 128 << 20
	// attempts is the number of requests that an overloaded or restarting server receives for one query.
	attempts   = 3
	retryDelay = 250 * time.Millisecond
)

var (
	// ErrNoResult marks a timeout, an overload, a server error, a partial result or an oversized response.
	ErrNoResult = errors.New("no complete result")
	// ErrTooLarge marks an oversized response. It also matches ErrNoResult.
	ErrTooLarge = fmt.Errorf("%w: the response exceeds %d MiB", ErrNoResult, maxResponseBytes>>20)
)

// RejectedError is the response to a query that is invalid, or that exceeds a limit.
type RejectedError struct{ Message string }

func (e *RejectedError) Error() string { return "query rejected: " + e.Message }

// IsRejected reports whether err is a RejectedError.
func IsRejected(err error) bool {
	var rejected *RejectedError
	return errors.As(err, &rejected)
}

// IsFatal reports whether err affects all queries.
func IsFatal(err error) bool { return err != nil && !IsRejected(err) && !errors.Is(err, ErrNoResult) }

// Config describes one server.
type Config struct {
	Server     cli.Server
	Name       string // starts each error message
	FlagPrefix string // precedes the flag names in error messages
	HeaderFile string // optional file with one "Name: value" per line
	Timeout    time.Duration
}

// Client sends requests to one server. It follows no redirects, so credentials reach no other server.
type Client struct {
	cfg    Config
	header http.Header
	http   *http.Client
}

// Open validates cfg and reads its credentials. The caller must call Close.
func Open(cfg Config) (*Client, error) {
	if strings.ContainsAny(cfg.Server.URL, "?#") {
		return nil, cli.Usagef("-%surl must not contain parameters", cfg.FlagPrefix)
	}
	if err := cfg.Server.Validate(); err != nil {
		return nil, err
	}
	header, err := readHeaders(cfg.HeaderFile)
	if err != nil {
		return nil, fmt.Errorf("-%sheader-file: %w", cfg.FlagPrefix, err)
	}
	transport, err := cfg.Server.Transport(&http.Transport{Proxy: http.ProxyFromEnvironment})
	if err != nil {
		return nil, err
	}
	return &Client{cfg, header, &http.Client{
		Transport:     transport,
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}, nil
}

// Close closes the idle connections.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// envelope is the part that all API responses share.
type envelope struct {
	Status, Error string
	Data          json.RawMessage
	Warnings      []string
	IsPartial     bool // set by a VictoriaMetrics cluster

	latency time.Duration
}

// call requests an endpoint below /api/v1. The result has only the warnings that can indicate missing data.
func (c *Client) call(ctx context.Context, method, endpoint string, form url.Values) (envelope, error) {
	// Each system ignores the parameters of the other systems.
	form.Set("nocache", "1")                // VictoriaMetrics
	form.Set("partial_response", "false")   // Thanos
	form.Set("max_source_resolution", "0s") // Thanos

	for attempt := 1; ; attempt++ {
		var body envelope
		res, err := c.send(ctx, method, c.cfg.Server.URL+"/api/v1/"+endpoint, form)
		retry := IsFatal(err)
		if err == nil {
			body, err = c.decode(res)
			retry = errors.Is(err, ErrNoResult)
		}
		if err == nil {
			return body, nil
		}
		if !retry || attempt == attempts {
			return body, fmt.Errorf("%s: %w", c.cfg.Name, err)
		}
		select {
		case <-ctx.Done():
			return body, ctx.Err()
		case <-time.After(time.Duration(attempt*attempt) * retryDelay):
		}
	}
}

type response struct {
	status  int
	body    []byte
	latency time.Duration
	secrets *strings.Replacer
}

func (c *Client) send(ctx context.Context, method, address string, form url.Values) (_ response, err error) {
	limited, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
	defer cancel()
	defer func() {
		if err != nil && ctx.Err() == nil && limited.Err() != nil {
			err = fmt.Errorf("%w within %s (-timeout)", ErrNoResult, c.cfg.Timeout)
		}
	}()

	var body io.Reader
	if method == http.MethodPost {
		body = strings.NewReader(form.Encode())
	} else if len(form) > 0 {
		address += "?" + form.Encode()
	}
	req, err := http.NewRequestWithContext(limited, method, address, body)
	if err != nil {
		return response{}, err
	}
	maps.Copy(req.Header, c.header)
	req.Host = cmp.Or(c.header.Get("Host"), req.Host)
	req.Header.Set("User-Agent", "duramenctl/"+version.Read().Version)
	req.Header.Set("Cache-Control", "no-store")
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	if c.cfg.Server.Tenant != "" {
		req.Header.Set(tenant.HeaderName, c.cfg.Server.Tenant)
	}

	started := time.Now()
	res, err := c.http.Do(req)
	if err != nil {
		return response{}, fmt.Errorf("unreachable (check -%surl): %w", c.cfg.FlagPrefix, err)
	}
	defer res.Body.Close()
	data, err := io.ReadAll(io.LimitReader(res.Body, maxResponseBytes+1))
	if err != nil {
		return response{}, fmt.Errorf("read response: %w", err)
	}
	if len(data) > maxResponseBytes {
		return response{}, ErrTooLarge
	}
	return response{res.StatusCode, data, time.Since(started), newRedactor(res.Request, c.header)}, nil
}

func (c *Client) decode(res response) (envelope, error) {
	body := envelope{latency: res.latency}
	valid := json.Unmarshal(res.body, &body) == nil
	clean := func(text string) string {
		return fmt.Sprintf("%.400s", cli.Printable(strings.TrimSpace(res.secrets.Replace(text))))
	}
	if res.status == http.StatusOK && valid && body.Status == "success" {
		// The annotations of PromQL describe the query, not the completeness of the data.
		body.Warnings = slices.DeleteFunc(body.Warnings, func(w string) bool { return strings.HasPrefix(w, "PromQL ") })
		for i, warning := range body.Warnings {
			body.Warnings[i] = clean(warning)
		}
		if body.IsPartial {
			body.Warnings = append(body.Warnings, "partial response (isPartial)")
		}
		return body, nil
	}

	message := clean(cmp.Or(body.Error, string(res.body)))
	status := fmt.Sprintf("HTTP status %d %s", res.status, http.StatusText(res.status))
	switch code := res.status; {
	case code == http.StatusUnauthorized, code == http.StatusForbidden:
		return body, fmt.Errorf("access denied (check -%[1]stoken-file and -%[1]stenant): %s: %s",
			c.cfg.FlagPrefix, status, message)
	case code == http.StatusBadRequest, code == http.StatusUnprocessableEntity:
		return body, &RejectedError{message}
	case code >= http.StatusInternalServerError, code == http.StatusTooManyRequests,
		code == http.StatusRequestEntityTooLarge, code == http.StatusRequestURITooLong:
		return body, fmt.Errorf("%w: %s: %s", ErrNoResult, status, message)
	default:
		return body, fmt.Errorf("the response is not from the Prometheus API, and may be a login page "+
			"(check the credentials and the path of -%surl): %s: %.100s", c.cfg.FlagPrefix, status, message)
	}
}

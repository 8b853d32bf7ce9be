// Package writeclient is a minimal client for remote write 1.0 and 2.0. Client.Push sends an
// already encoded request with the same headers as Prometheus. It never retries, and it returns
// every HTTP response to the caller, including error responses. Package loadgen adds retries on top
// of it.
package writeclient

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"time"
)

// Version is a version of the remote write protocol.
type Version int

// The supported remote write versions.
const (
	V1 Version = 1
	V2 Version = 2
)

// maxResponseBytes limits how much of a response body is read. Error responses are normally only a
// few lines long.
const maxResponseBytes = 1 << 20

// Client sends remote write requests to one URL for one tenant. It is safe for concurrent use.
type Client struct {
	// URL is the remote write endpoint.
	URL string
	// Tenant is sent as X-Scope-OrgID unless empty.
	Tenant string
	// UserAgent is sent in the User-Agent header.
	UserAgent string
	HTTP      *http.Client
}

// Response is the HTTP response to a remote write request.
type Response struct {
	Status int
	Body   string
	Header http.Header
}

// OK reports whether the response has a 2xx status, which means that the request was accepted.
func (a Response) OK() bool { return a.Status/100 == 2 }

// Retryable reports whether the client should retry the request, which is the case for status 5xx
// and 429.
func (a Response) Retryable() bool {
	return a.Status/100 == 5 || a.Status == http.StatusTooManyRequests
}

// Written returns the number of float and histogram samples that the response headers report as
// written. Remote write 2.0 receivers must set these headers. If they are absent, ok is false,
// which means that the receiver treated the request as version 1.0.
func (a Response) Written() (n int, ok bool) {
	for _, kind := range []string{"Samples", "Histograms"} {
		written, err := strconv.Atoi(a.Header.Get("X-Prometheus-Remote-Write-" + kind + "-Written"))
		if err == nil {
			n, ok = n+written, true
		}
	}
	return n, ok
}

// RetryAfter returns the delay requested by the Retry-After header, or 0 if the header is absent or
// invalid.
func (a Response) RetryAfter(now time.Time) time.Duration {
	value := a.Header.Get("Retry-After")
	if seconds, err := strconv.Atoi(value); err == nil {
		return max(0, time.Duration(seconds)*time.Second)
	}
	if at, err := http.ParseTime(value); err == nil {
		return max(0, at.Sub(now))
	}
	return 0
}

// ErrInvalidRequest means that the client's URL or tenant ID cannot be used in an HTTP request. The
// request was not sent, and retrying cannot help.
var ErrInvalidRequest = errors.New("invalid remote write request")

// Push sends body, a snappy-compressed remote write request of version v. An error other than
// ErrInvalidRequest means that no response was received, so the samples may or may not be stored.
func (c *Client) Push(ctx context.Context, v Version, body []byte) (Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.URL, bytes.NewReader(body))
	switch {
	case err != nil:
		return Response{}, fmt.Errorf("%w: %w", ErrInvalidRequest, err)
	case req.URL.Scheme != "http" && req.URL.Scheme != "https" || req.URL.Host == "":
		return Response{}, fmt.Errorf("%w: %q must be an http:// or https:// URL",
			ErrInvalidRequest, req.URL.Redacted())
	case strings.ContainsFunc(c.Tenant, invalidInHeader):
		return Response{}, fmt.Errorf("%w: tenant %q is not a valid HTTP header value", ErrInvalidRequest, c.Tenant)
	}

	req.Header.Set("Content-Encoding", "snappy")
	req.Header.Set("User-Agent", c.UserAgent)
	if v == V2 {
		req.Header.Set("Content-Type", "application/x-protobuf;proto=io.prometheus.write.v2.Request")
		req.Header.Set("X-Prometheus-Remote-Write-Version", "2.0.0")
	} else {
		req.Header.Set("Content-Type", "application/x-protobuf")
		req.Header.Set("X-Prometheus-Remote-Write-Version", "0.1.0")
	}
	if c.Tenant != "" {
		req.Header.Set("X-Scope-OrgID", c.Tenant)
	}

	resp, err := c.HTTP.Do(req)
	if err != nil {
		return Response{}, err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(io.LimitReader(resp.Body, maxResponseBytes))
	if err != nil {
		return Response{}, fmt.Errorf("read response: %w", err)
	}
	return Response{Status: resp.StatusCode, Body: string(text), Header: resp.Header}, nil
}

// invalidInHeader reports whether r is not allowed in an HTTP header value.
func invalidInHeader(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }

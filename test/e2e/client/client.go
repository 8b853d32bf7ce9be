// Package client provides an HTTP client for end-to-end tests and benchmarks. Duramen and
// Prometheus create a Client, which sends remote-write requests in both protocol versions, runs
// queries, and reads a server's own metrics. The client never retries and returns every response,
// so that each test decides how to handle failures.
package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/klauspost/compress/s2"
	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/cmd/duramenctl/load/writeclient"
)

// Version is a version of the remote-write protocol.
type Version = writeclient.Version

// The supported remote-write protocol versions.
const (
	V1 = writeclient.V1
	V2 = writeclient.V2
)

// Response holds the status, header and body of an HTTP response.
type Response = writeclient.Response

// Client sends writes, queries and other HTTP requests to one server. It is safe for concurrent
// use.
type Client struct {
	// PushURL is the remote-write endpoint. QueryURL is the prefix of the query API, to which paths
	// such as /api/v1/query are appended. BaseURL is the root URL of the server.
	PushURL, QueryURL, BaseURL string
	// Tenant is sent in the X-Scope-OrgID header, unless it is empty.
	Tenant string
	// NoStore sends Cache-Control: no-store, so that queries bypass the result cache.
	NoStore bool
	// OnWarning receives the warnings of a query. If it is nil, warnings are returned as errors,
	// because most tests expect none.
	OnWarning func(text string)
	// HTTP is the underlying HTTP client. It may be replaced before the first request.
	HTTP *http.Client
}

// Duramen returns a client for the Duramen node at baseURL that sends requests as the given tenant.
func Duramen(baseURL, tenant string) *Client {
	c := newClient(baseURL)
	c.PushURL, c.QueryURL, c.Tenant = baseURL+"/api/v1/push", baseURL+"/prometheus", tenant
	return c
}

// Prometheus returns a client for the Prometheus server at baseURL.
func Prometheus(baseURL string) *Client {
	c := newClient(baseURL)
	c.PushURL, c.QueryURL = baseURL+"/api/v1/write", baseURL
	return c
}

func newClient(baseURL string) *Client {
	return &Client{BaseURL: baseURL, HTTP: &http.Client{
		Timeout:   time.Minute,
		Transport: &http.Transport{MaxIdleConnsPerHost: 64, DisableCompression: true},
	}}
}

// CloseIdle closes the client's idle HTTP connections.
func (c *Client) CloseIdle() { c.HTTP.CloseIdleConnections() }

// Push compresses an encoded remote-write request with Snappy and sends it. An error means that no
// response was received, so the samples may or may not have been stored.
func (c *Client) Push(ctx context.Context, v Version, raw []byte) (Response, error) {
	return c.Writer().Push(ctx, v, s2.EncodeSnappy(nil, raw))
}

// Writer returns a remote-write client with the same URL, tenant and HTTP client as c.
func (c *Client) Writer() *writeclient.Client {
	return &writeclient.Client{URL: c.PushURL, Tenant: c.Tenant, UserAgent: "duramen-e2e", HTTP: c.HTTP}
}

// Post sends a POST request to a path of the server, such as /ingester/flush?wait=true. The
// optional body strings are concatenated.
func (c *Client) Post(ctx context.Context, path string, body ...string) (Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, c.BaseURL+path,
		strings.NewReader(strings.Join(body, "")))
	if err != nil {
		return Response{}, err
	}
	return c.do(req)
}

// TryPost sends an administrative request that an ongoing fault may prevent, and reports whether it
// succeeded. It returns an error only for a permanent rejection such as 403, which means that the
// operation can never happen in this test.
func (c *Client) TryPost(ctx context.Context, path string) (bool, error) {
	a, err := c.Post(ctx, path)
	switch {
	case err != nil || a.Retryable():
		return false, nil
	case a.OK():
		return true, nil
	default:
		return false, fmt.Errorf("POST %s: status %d: %s", path, a.Status, a.Body)
	}
}

// Get sends a GET request to a path of the server.
func (c *Client) Get(ctx context.Context, path string) (Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.BaseURL+path, nil)
	if err != nil {
		return Response{}, err
	}
	return c.do(req)
}

func (c *Client) do(req *http.Request) (Response, error) {
	if c.Tenant != "" {
		req.Header.Set("X-Scope-OrgID", c.Tenant)
	}
	if c.NoStore {
		req.Header.Set("Cache-Control", "no-store")
	}

	resp, err := c.HTTP.Do(req)
	if err != nil {
		return Response{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return Response{}, fmt.Errorf("read response body: %w", err)
	}
	return Response{Status: resp.StatusCode, Body: string(body), Header: resp.Header}, nil
}

// Series is one series of a matrix result from the query API.
type Series struct {
	Metric     map[string]string `json:"metric"`
	Values     []Point           `json:"values"`
	Histograms []Point           `json:"histograms"`
}

// Point is one sample in a query result. It holds a float in V or a native histogram in H.
type Point struct {
	// T is the timestamp in milliseconds since the Unix epoch.
	T int64
	V float64
	H *model.SampleHistogram
}

// UnmarshalJSON decodes the API formats [seconds, "value"] and [seconds, {histogram}].
func (p *Point) UnmarshalJSON(data []byte) error {
	if bytes.IndexByte(data, '{') < 0 {
		var pair model.SamplePair
		err := pair.UnmarshalJSON(data)
		p.T, p.V = int64(pair.Timestamp), float64(pair.Value)
		return err
	}
	var pair model.SampleHistogramPair
	err := pair.UnmarshalJSON(data)
	p.T, p.H = int64(pair.Timestamp), pair.Histogram
	return err
}

// QueryError describes an unsuccessful response from the query API.
type QueryError struct {
	Status          int
	ErrorType, Text string
}

// Error returns the HTTP status, the error type and the server's message.
func (e *QueryError) Error() string {
	return fmt.Sprintf("query failed with status %d, %s: %s", e.Status, e.ErrorType, e.Text)
}

// Samples returns the raw samples of the series that match selector, in the range (at-lookback,
// at]. Both arguments are in milliseconds.
func (c *Client) Samples(ctx context.Context, selector string, at, lookback int64) ([]Series, error) {
	var result []Series
	err := c.Query(ctx, fmt.Sprintf("%s[%dms]", selector, lookback), at, &result)
	return result, err
}

// Query evaluates an instant query at the timestamp at, in milliseconds, and decodes the "result"
// field into result. See Client.OnWarning for the handling of warnings.
func (c *Client) Query(ctx context.Context, expr string, at int64, result any) error {
	form := url.Values{"query": {expr}, "time": {strconv.FormatFloat(float64(at)/1000, 'f', 3, 64)}}
	return c.api(ctx, "/api/v1/query", form, result)
}

// GetAPI sends a GET request to a path of the query API, such as "/api/v1/metadata", and decodes
// the "data" field of the response into result.
func (c *Client) GetAPI(ctx context.Context, path string, result any) error {
	return c.api(ctx, path, nil, result)
}

// api calls the query API. If form is not nil, it posts the form and decodes the "data.result"
// field. Otherwise it sends a GET request and decodes the "data" field.
func (c *Client) api(ctx context.Context, path string, form url.Values, result any) error {
	method := http.MethodGet
	if form != nil {
		method = http.MethodPost
	}
	req, err := http.NewRequestWithContext(ctx, method, c.QueryURL+path, strings.NewReader(form.Encode()))
	if err != nil {
		return err
	}
	if form != nil {
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	a, err := c.do(req)
	if err != nil {
		return err
	}

	var envelope struct {
		Status, ErrorType, Error string
		Warnings                 []string
		Data                     json.RawMessage
	}
	if err := json.Unmarshal([]byte(a.Body), &envelope); err != nil || envelope.Status != "success" {
		text := envelope.Error
		if text == "" {
			text = a.Body
		}
		return &QueryError{Status: a.Status, ErrorType: envelope.ErrorType, Text: text}
	}
	if text := strings.Join(envelope.Warnings, "; "); text != "" {
		if c.OnWarning == nil {
			return &QueryError{Status: a.Status, ErrorType: "warnings", Text: text}
		}
		c.OnWarning(text)
	}

	if method == http.MethodPost {
		var typed struct{ Result json.RawMessage }
		if err := json.Unmarshal(envelope.Data, &typed); err != nil {
			return err
		}
		return json.Unmarshal(typed.Result, result)
	}
	return json.Unmarshal(envelope.Data, result)
}

// Metric scrapes the server's /metrics endpoint and returns the sum of all series of the named
// metric whose labels contain every given fragment, such as `reason="too_old"`. It returns an error
// if no series matches.
func (c *Client) Metric(ctx context.Context, name string, fragments ...string) (float64, error) {
	a, err := c.Get(ctx, "/metrics")
	if err != nil {
		return 0, err
	}

	sum, found := 0.0, false
	for line := range strings.Lines(a.Body) {
		rest, ok := strings.CutPrefix(strings.TrimSpace(line), name)
		lacks := func(fragment string) bool { return !strings.Contains(rest, fragment) }
		if !ok || rest == "" || rest[0] != ' ' && rest[0] != '{' || slices.ContainsFunc(fragments, lacks) {
			continue
		}
		v, err := strconv.ParseFloat(rest[strings.LastIndexByte(rest, ' ')+1:], 64)
		if err != nil {
			return 0, fmt.Errorf("metric %s: %w", name, err)
		}
		sum, found = sum+v, true
	}
	if !found {
		return 0, fmt.Errorf("no metric %s with labels %v found", name, fragments)
	}
	return sum, nil
}

// Now returns the current time in milliseconds since the Unix epoch.
func Now() int64 { return time.Now().UnixMilli() }

// Sort sorts series by their labels.
func Sort(series []Series) {
	slices.SortFunc(series, func(a, b Series) int {
		return cmp.Compare(labels.FromMap(a.Metric).String(), labels.FromMap(b.Metric).String())
	})
}

// Difference describes the first difference between two matrices, or returns "" if they are equal.
// Both matrices must be sorted with Sort.
func Difference(want, got []Series) string {
	if len(want) != len(got) {
		return fmt.Sprintf("got %d series, want %d", len(got), len(want))
	}
	for i, w := range want {
		name := labels.FromMap(w.Metric).String()
		if other := labels.FromMap(got[i].Metric).String(); other != name {
			return fmt.Sprintf("got series %s, want %s", other, name)
		}
		for _, p := range [][2][]Point{{w.Values, got[i].Values}, {w.Histograms, got[i].Histograms}} {
			if len(p[0]) != len(p[1]) {
				return fmt.Sprintf("series %s has %d samples, want %d", name, len(p[1]), len(p[0]))
			}
			for j := range p[0] {
				if text, other := fmt.Sprint(p[0][j].T, p[0][j].V, p[0][j].H), fmt.Sprint(p[1][j].T, p[1][j].V,
					p[1][j].H); text != other {
					return fmt.Sprintf("series %s has sample %s, want %s", name, other, text)
				}
			}
		}
	}
	return ""
}

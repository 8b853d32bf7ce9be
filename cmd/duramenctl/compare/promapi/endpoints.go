package promapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"strconv"
	"strings"

	"github.com/prometheus/common/model"
)

// Query is a range query, or an instant query at End if Step is 0. All numbers are in milliseconds.
type Query struct {
	Expr             string
	Start, End, Step int64
	Lookback         int64 // 0 selects the server's default
}

// Instant returns an instant query.
func Instant(expr string, at int64) Query { return Query{Expr: expr, Start: at, End: at} }

// Query evaluates q. The caller must check Result.Warning.
func (c *Client) Query(ctx context.Context, q Query) (Result, error) {
	endpoint, form := "query", url.Values{"time": {seconds(q.End)}}
	if q.Step > 0 {
		endpoint, form = "query_range", rangeForm("", q.Start, q.End)
		form.Set("step", seconds(q.Step))
	}
	if q.Lookback > 0 {
		form.Set("lookback_delta", fmt.Sprintf("%dms", q.Lookback))
	}
	form.Set("query", q.Expr)
	body, err := c.call(ctx, http.MethodPost, endpoint, form)
	if err != nil {
		return Result{}, err
	}
	result, err := decodeResult(body.Data)
	if err != nil {
		return Result{}, fmt.Errorf("%s: invalid query result: %w", c.cfg.Name, err)
	}
	result.Latency, result.Warning = body.latency, c.warning(body)
	return result, nil
}

// Complete is like Query, but returns a warning as an error.
func (c *Client) Complete(ctx context.Context, q Query) (Result, error) {
	result, err := c.Query(ctx, q)
	if err != nil {
		return result, err
	}
	return result, result.Warning
}

// LabelNames returns the label names of the series that match selector, which may be empty.
func (c *Client) LabelNames(ctx context.Context, selector string, start, end int64) ([]string, error) {
	return list[string](ctx, c, "labels", rangeForm(selector, start, end))
}

// LabelValues returns the values of a label in the series that match selector, which may be empty.
func (c *Client) LabelValues(ctx context.Context, name, selector string, start, end int64) ([]string, error) {
	name = url.PathEscape(model.EscapeName(name, model.ValueEncodingEscaping))
	return list[string](ctx, c, "label/"+name+"/values", rangeForm(selector, start, end))
}

// Series returns the series that match selector.
func (c *Client) Series(ctx context.Context, selector string, start, end int64) ([]Labels, error) {
	return list[Labels](ctx, c, "series", rangeForm(selector, start, end))
}

// SupportsMetricsQL reports whether the server evaluates the query language of VictoriaMetrics. The build
// information is no evidence, because VictoriaMetrics reports a version of Prometheus.
func (c *Client) SupportsMetricsQL(ctx context.Context, at int64) (bool, error) {
	result, err := c.Query(ctx, Instant("WITH (x = 6) x * 7", at))
	if IsRejected(err) {
		return false, nil
	}
	return len(result.Series) == 1 && result.Series[0].Points[0].V == 42, err
}

// Identity helps to recognize one server behind two URLs.
type Identity struct {
	URL     string // without the suffix /prometheus
	Started string // start time of the process; empty if unknown
	Tenant  string
	Duramen bool
}

// Identify requests optional endpoints. Most systems lack them, so a failure only leaves fields empty.
func (c *Client) Identify(ctx context.Context) Identity {
	get := func(address string, v any) bool {
		res, err := c.send(ctx, http.MethodGet, address, nil)
		return err == nil && res.status == http.StatusOK && json.Unmarshal(res.body, v) == nil
	}
	id := Identity{URL: strings.TrimSuffix(c.cfg.Server.URL, "/prometheus"), Tenant: c.cfg.Server.Tenant}
	var status struct {
		Data struct{ StartTime, BuildUser string }
	}
	if get(c.cfg.Server.URL+"/api/v1/status/runtimeinfo", &status) {
		id.Started = status.Data.StartTime
	}
	id.Duramen = get(c.cfg.Server.URL+"/api/v1/status/buildinfo", &status) && status.Data.BuildUser == "duramen"
	var client struct{ Tenant string }
	if id.Duramen && id.Tenant == "" && get(id.URL+"/api/v1/whoami", &client) {
		id.Tenant = client.Tenant
	}
	return id
}

func list[T any](ctx context.Context, c *Client, endpoint string, form url.Values) (items []T, _ error) {
	body, err := c.call(ctx, http.MethodGet, endpoint, form)
	if err != nil {
		return nil, err
	}
	if len(body.Data) > 0 {
		if err := json.Unmarshal(body.Data, &items); err != nil {
			return nil, fmt.Errorf("%s: invalid response from %s: %w", c.cfg.Name, endpoint, err)
		}
	}
	return items, c.warning(body)
}

func (c *Client) warning(body envelope) error {
	if len(body.Warnings) == 0 {
		return nil
	}
	return fmt.Errorf("%s: %w: warning: %s", c.cfg.Name, ErrNoResult, body.Warnings[0])
}

func rangeForm(selector string, start, end int64) url.Values {
	form := url.Values{"start": {seconds(start)}, "end": {seconds(end)}}
	if selector != "" {
		form.Set("match[]", selector)
	}
	return form
}

func seconds(ms int64) string { return strconv.FormatFloat(float64(ms)/1000, 'f', -1, 64) }

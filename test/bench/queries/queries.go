package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"
)

// query is a Prometheus API request of the kind that dashboards send.
type query struct {
	// path is the endpoint below /api/v1. selector is the PromQL expression or the match[]
	// parameter.
	path, selector string
	// lookback is the length of the queried range, which ends at the end of the loaded data. It is
	// 0 for an instant query. step is the resolution of a range query.
	lookback, step time.Duration
	// mayBeEmpty is true if an empty result is not an error.
	mayBeEmpty bool
}

// podPlaceholder is replaced in selectors with the name of an existing pod.
const podPlaceholder = "POD"

// workload defines the queries of a benchmark run and the data that they read.
type workload struct {
	queries []query
	// servers is the default for the -servers flag.
	servers string
	// series is the number of series, and scrapes is the number of samples per series.
	series, scrapes int
	interval        time.Duration
	// refreshed simulates a dashboard that refreshes. Before each round, new samples are written
	// and the queried range advances by one step.
	refreshed bool
}

var workloads = map[string]workload{
	// This workload has its own data and queries. See classBenchmark.
	"dashboards": {servers: "prometheus,duramen,victoria-metrics"},
	// This workload also has its own data and queries. See years.
	"years": {servers: "duramen,raw,prometheus,victoria-metrics"},
	// 24 hours and 10 minutes.
	"refresh":    {refreshQueries, "duramen,three-queriers", 20_000, 5800, 15 * time.Second, true},
	"everything": {allSeriesQueries, "prometheus,duramen", 1_000_000, 4, 15 * time.Second, false},
}

var refreshQueries = panels(24*time.Hour, time.Minute,
	`sum by (job) (rate(http_requests_total[5m]))`,
	`histogram_quantile(0.99, sum by (le, job) (rate(http_request_duration_seconds_bucket[5m])))`,
	`sum(rate(http_requests_total{code=~"5.."}[5m])) / sum(rate(http_requests_total[5m]))`,
	`max by (node) (container_memory_working_set_bytes) - min by (node) (container_memory_working_set_bytes)`,
	`avg by (job) (go_goroutines)`,
	`max by (namespace) (max_over_time(http_requests_in_flight[10m]))`,
	`sum by (node) (irate(container_network_receive_bytes_total[5m]))`,
	`container_memory_rss{pod="`+podPlaceholder+`"}`,
)

const allSeries = `{__name__=~".+"}`

var allSeriesQueries = []query{
	{path: "/query", selector: `count(` + allSeries + `)`},
	{path: "/query", selector: `count by (__name__) (` + allSeries + `)`},
	{path: "/labels", selector: allSeries, lookback: time.Hour},
	{path: "/label/__name__/values", selector: allSeries, lookback: time.Hour},
	{path: "/label/pod/values", selector: allSeries, lookback: time.Hour},
	{path: "/label/pod/values", selector: `up`, lookback: time.Hour},
	{path: "/series", selector: allSeries, lookback: time.Hour},
	{path: "/series", selector: `up`, lookback: time.Hour},
}

// panels returns one query per expression, all with the same range and step.
func panels(lookback, step time.Duration, expressions ...string) (all []query) {
	path := "/query_range"
	if lookback == 0 {
		path = "/query"
	}
	for _, e := range expressions {
		all = append(all, query{path: path, selector: e, lookback: lookback, step: step})
	}
	return all
}

// name returns the query's row title in the result table.
func (q *query) name() string {
	switch {
	case q.step > 0:
		return fmt.Sprintf("`%s`, %gh", q.selector, q.lookback.Hours())
	case q.lookback > 0:
		return fmt.Sprintf("%s of `%s`", q.path, q.selector)
	}
	return fmt.Sprintf("`%s`, now", q.selector)
}

// listLimit is the limit parameter that Grafana sends with label and series requests.
const listLimit = 40_000

// url returns the path and query string of the request. The queried range ends at end, in
// milliseconds, and pod replaces podPlaceholder.
func (q *query) url(end int64, pod string) string {
	seconds := func(ms int64) []string { return []string{strconv.FormatFloat(float64(ms)/1000, 'f', 3, 64)} }
	selector := []string{strings.ReplaceAll(q.selector, podPlaceholder, pod)}
	form := url.Values{"start": seconds(end - q.lookback.Milliseconds()), "end": seconds(end)}
	switch {
	case q.step > 0:
		form["query"], form["step"] = selector, seconds(q.step.Milliseconds())
	case q.lookback > 0:
		form["match[]"], form["limit"] = selector, []string{strconv.Itoa(listLimit)}
	default:
		form = url.Values{"query": selector, "time": seconds(end)}
	}
	return "/api/v1" + q.path + "?" + form.Encode()
}

var errEmptyResult = errors.New("empty result")

// normalizeResponse returns the series or names in an API response as sorted lines, because servers
// order them differently. It returns errEmptyResult if the result is empty.
func normalizeResponse(response string) (string, error) {
	var a struct{ Data json.RawMessage }
	var typed struct{ Result json.RawMessage }
	var list []json.RawMessage
	err := json.Unmarshal([]byte(response), &a)
	if err == nil && json.Unmarshal(a.Data, &typed) == nil { // a PromQL result
		a.Data = typed.Result
	}
	if err = errors.Join(err, json.Unmarshal(a.Data, &list)); err != nil {
		return "", fmt.Errorf("invalid response %.500q: %w", response, err)
	}

	if len(list) == 0 {
		return "", errEmptyResult
	}
	if len(list) == listLimit {
		return "truncated list", nil // Servers truncate to different elements, so the lists cannot be compared.
	}
	all := make([]string, len(list))
	for i, part := range list {
		all[i] = string(part)
	}
	slices.Sort(all)
	return strings.Join(all, "\n"), nil
}

// equalExceptRounding reports whether two normalized responses differ only in the last digits of
// their values.
func equalExceptRounding(a, b string) bool {
	return slices.EqualFunc(strings.Split(a, `"`), strings.Split(b, `"`), func(a, b string) bool {
		x, errX := strconv.ParseFloat(a, 64)
		y, errY := strconv.ParseFloat(b, 64)
		return a == b || errX == nil && errY == nil && math.Abs(x-y)/math.Abs(x) < 1e-14
	})
}

// difference returns an error that describes the first difference between two normalized responses,
// or nil if they are equal.
func difference(want, got string) error {
	if want == got {
		return nil
	}
	at := 0
	for at < min(len(want), len(got)) && want[at] == got[at] {
		at++
	}
	line := strings.LastIndexByte(want[:at], '\n') + 1
	return fmt.Errorf("responses differ in %.300s …: got %.100q, want %.100q", want[line:], got[at:], want[at:])
}

package main

import (
	"encoding/json"
	"errors"
	"fmt"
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
	// 6.5 hours.
	"dashboards": {dashboardQueries, "prometheus,duramen,victoria-metrics", 20_000, 1560, 15 * time.Second, false},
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
	{"/query", `count(` + allSeries + `)`, 0, 0},
	{"/query", `count by (__name__) (` + allSeries + `)`, 0, 0},
	{"/labels", allSeries, time.Hour, 0},
	{"/label/__name__/values", allSeries, time.Hour, 0},
	{"/label/pod/values", allSeries, time.Hour, 0},
	{"/label/pod/values", `up`, time.Hour, 0},
	{"/series", allSeries, time.Hour, 0},
	{"/series", `up`, time.Hour, 0},
}

var dashboardQueries = slices.Concat(
	panels(6*time.Hour, time.Minute,
		`sum by (job) (rate(http_requests_total[5m]))`,
		`sum by (code) (increase(http_requests_total[1h]))`,
		`histogram_quantile(0.99, sum by (le, job) (rate(http_request_duration_seconds_bucket[5m])))`,
		`histogram_quantile(0.5, sum by (le) (rate(http_request_duration_seconds_bucket{job="payments"}[5m])))`,
		`topk(5, sum by (pod) (rate(container_cpu_usage_seconds_total[5m])))`,
		`sum(rate(http_requests_total{code=~"5.."}[5m])) / sum(rate(http_requests_total[5m]))`,
		`max by (node) (container_memory_working_set_bytes) - min by (node) (container_memory_working_set_bytes)`,
		`avg by (job) (go_goroutines)`,
		`avg by (job) (avg_over_time(db_pool_connections{state="busy"}[10m]))`,
		`max by (namespace) (max_over_time(http_requests_in_flight[10m]))`,
		`max by (job) (quantile_over_time(0.9, process_open_fds[10m]))`,
		`sum by (node) (irate(container_network_receive_bytes_total[5m]))`,
		`count by (job) (rate(grpc_client_handled_total[5m]) > 0.5)`,
		`sum by (namespace) (rate(container_fs_writes_bytes_total[5m]) * 60)`,
		`container_memory_rss{pod="`+podPlaceholder+`"}`,
	),
	panels(time.Hour, 15*time.Second, `db_pool_connections`),
	panels(0, 0, `count by (node) (up == 1)`,
		`topk(10, sum by (pod) (rate(container_network_transmit_bytes_total[5m])))`),
	[]query{
		{"/labels", `{job="payments"}`, time.Hour, 0},
		{"/label/pod/values", `up`, time.Hour, 0},
		{"/series", `go_goroutines`, time.Hour, 0},
	},
)

// panels returns one query per expression, all with the same range and step.
func panels(lookback, step time.Duration, expressions ...string) (all []query) {
	path := "/query_range"
	if lookback == 0 {
		path = "/query"
	}
	for _, e := range expressions {
		all = append(all, query{path, e, lookback, step})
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
	form := url.Values{
		"query": selector, "match[]": selector,
		"time": seconds(end), "start": seconds(end - q.lookback.Milliseconds()), "end": seconds(end),
	}
	if q.step > 0 {
		form["step"] = seconds(q.step.Milliseconds())
	} else if q.lookback > 0 {
		form.Set("limit", strconv.Itoa(listLimit))
	}
	return "/api/v1" + q.path + "?" + form.Encode()
}

// normalizeResponse returns the series or names in an API response as sorted lines, because servers
// order them differently. It returns an error if the result is empty.
func normalizeResponse(response string) (string, error) {
	var a struct{ Data json.RawMessage }
	var typed struct{ Result json.RawMessage }
	var list []json.RawMessage
	err := json.Unmarshal([]byte(response), &a)
	if err == nil && json.Unmarshal(a.Data, &typed) == nil { // a PromQL result
		a.Data = typed.Result
	}
	if err = errors.Join(err, json.Unmarshal(a.Data, &list)); err != nil || len(list) == 0 {
		return "", errors.Join(fmt.Errorf("empty or invalid response: %.500s", response), err)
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

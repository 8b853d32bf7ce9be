package main

import (
	"fmt"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/prompb"
)

// setting is the place of the data in a read row. Its value is the suffix of the row's name.
type setting string

const (
	inHead       setting = ""
	inBucket     setting = ", bucket"
	inS3         setting = ", S3"
	inS3Uncached setting = ", S3, no disk cache"
	inPacked     setting = ", packed"
	inCluster    setting = ", cluster"
	duringWrites setting = ", cluster, during writes"
)

// readRangeMs is the time range of a read.
const readRangeMs = 2 * 3600 * 1000

// requestBuilder returns the request for data that ends at endMs.
type requestBuilder func(endMs int64) (request, error)

// readCase describes one read row in the head, and one for each other setting.
type readCase struct {
	row

	build requestBuilder
	peers []string
	also  []setting
	// ownFormat is true if the response differs between products, so that lengths are not comparable.
	ownFormat bool
}

// selection is the part of the data that a read selects.
type selection struct {
	name    string
	large   bool
	matcher string
	// remoteName and remoteValue are the matcher of a remote read.
	remoteName, remoteValue string
}

var selections = []selection{
	{"small", false, `job="` + smallJob + `"`, "job", smallJob},
	{"large", true, `namespace=~"team-.+"`, "__name__", "node_cpu_seconds_total"},
}

func (s selection) newCase(name string, build requestBuilder, peers []string, also ...setting) readCase {
	r := row{name: name + ", " + s.name, unit: "request", large: s.large}
	return readCase{row: r, build: build, peers: peers, also: also}
}

// expand replaces "$}" in a PromQL expression with the matcher and a closing brace.
func expand(expr, matcher string) string { return strings.ReplaceAll(expr, "$}", matcher+"}") }

// readCases returns the reads of floatSeries.
func readCases(in inputs) []readCase {
	var cases []readCase
	for _, s := range selections { // Federation comes first, because it needs recent samples.
		federate := getRequest("/federate", "match[]", "{"+s.matcher+"}")
		cases = append(cases, s.newCase("federation", timeless(federate), bothPeers))
	}
	for _, s := range selections {
		cases = slices.Concat(cases, s.listCases(), s.queryCases(in))
	}
	return append(cases, readCase{
		row:   row{name: "status/tsdb", unit: "request", large: true},
		build: timeless(getRequest("/api/v1/status/tsdb")), peers: bothPeers, ownFormat: true,
	})
}

// listCases returns the reads that evaluate no PromQL.
func (s selection) listCases() []readCase {
	selector := "{" + s.matcher + "}"
	counts := getRequest("/api/v1/cardinality/label_values", "label_names[]", "pod", "selector", selector)
	counts.victoriaPath = getRequest("/api/v1/status/tsdb", "focusLabel", "pod", "match[]", selector, "topN", "20").path
	cardinality := s.newCase("cardinality", timeless(counts), onlyVictoria)
	cardinality.ownFormat = true

	return []readCase{
		s.newCase("series", overRange("/api/v1/series", "match[]", selector), bothPeers, inBucket, inS3, inCluster),
		s.newCase("labels", overRange("/api/v1/labels", "match[]", selector), bothPeers, inBucket),
		s.newCase("label values", overRange("/api/v1/label/pod/values", "match[]", "http_requests_total"+selector),
			bothPeers, inBucket, inS3),
		s.newCase("remote read, samples", s.remoteRead(), onlyPrometheus),
		s.newCase("remote read, streamed", s.remoteRead(prompb.ReadRequest_STREAMED_XOR_CHUNKS), onlyPrometheus,
			inBucket, inS3, inPacked),
		cardinality,
	}
}

func (s selection) queryCases(in inputs) []readCase {
	query := func(name, expr string, also ...setting) readCase {
		return s.newCase(name, s.rangeQuery(expr, false), bothPeers, also...)
	}
	return []readCase{
		s.newCase("range response with gzip", s.rangeQuery(`rate(http_requests_total{code="200",$}[5m])`, true),
			bothPeers),
		query("subquery", `max_over_time(sum by (job) (rate(http_requests_total{$}[5m]))[30m:1m])`),
		query("topk", `topk(5, sum by (pod) (rate(http_requests_total{$}[5m])))`,
			inS3, inS3Uncached, inPacked, inCluster, duringWrites),
		query("label_replace",
			`sum by (app) (label_replace(rate(http_requests_total{$}[5m]), "app", "$1", "pod", "(.*)-[^-]+-[^-]+"))`),
		query("or, unless", `count by (job) (rate(http_requests_total{code="500",$}[5m]) > 0.02 unless on (pod) `+
			`container_memory_working_set_bytes{$} > 2e8 or up{$})`, inCluster),
		query("regex matchers", `sum by (code) (rate(http_requests_total{pod=~".*-`+in.hash[:4]+`.*[0-8]",`+
			`code=~"4..|5..",route!~".*(0|1)",$}[5m]))`),
		query("quantile_over_time",
			`max by (job) (quantile_over_time(0.95, container_memory_working_set_bytes{$}[30m]))`, inPacked),
	}
}

// histogramCases returns the reads of histogramSeries.
func histogramCases() []readCase {
	const expr = `histogram_quantile(0.99, sum by (job) (rate(http_request_duration_seconds{$}[5m])))`
	var cases []readCase
	for _, s := range selections {
		cases = append(cases, s.newCase("native histogram quantile", s.rangeQuery(expr, false), onlyPrometheus))
	}
	return cases
}

func timeless(r request) requestBuilder {
	return func(int64) (request, error) { return r, nil }
}

// overRange builds a GET request with the given parameters and a time range.
func overRange(path string, pairs ...string) requestBuilder {
	return func(endMs int64) (request, error) {
		times := []string{"start", fmt.Sprint((endMs - readRangeMs) / 1000), "end", fmt.Sprint(endMs / 1000)}
		return getRequest(path, slices.Concat(pairs, times)...), nil
	}
}

func (s selection) rangeQuery(expr string, acceptGzip bool) requestBuilder {
	return func(endMs int64) (request, error) {
		r, err := overRange("/api/v1/query_range", "query", expand(expr, s.matcher), "step", "30")(endMs)
		r.acceptGzip = acceptGzip
		return r, err
	}
}

func (s selection) remoteRead(accepted ...prompb.ReadRequest_ResponseType) requestBuilder {
	return func(endMs int64) (request, error) {
		query := &prompb.Query{
			StartTimestampMs: endMs - readRangeMs, EndTimestampMs: endMs,
			Matchers: []*prompb.LabelMatcher{{Type: prompb.LabelMatcher_EQ, Name: s.remoteName, Value: s.remoteValue}},
		}
		return snappyRequest("/api/v1/read",
			&prompb.ReadRequest{Queries: []*prompb.Query{query}, AcceptedResponseTypes: accepted})
	}
}

// selectReads returns the cases that run in a setting and match -only, with their full names.
func (b *bench) selectReads(cases []readCase, in setting) []readCase {
	var selected []readCase
	for _, c := range cases {
		c.name += string(in)
		if (in == inHead || slices.Contains(c.also, in)) && b.only.MatchString(c.name) {
			selected = append(selected, c)
		}
	}
	return selected
}

// peersOf returns the peers that the cases need, and the additional peers, without duplicates.
func peersOf(cases []readCase, additional ...string) []string {
	peers := slices.Clone(additional)
	for _, c := range cases {
		peers = append(peers, c.peers...)
	}
	slices.Sort(peers)
	return slices.Compact(peers)
}

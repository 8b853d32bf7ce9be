package main

import (
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/prompb"
)

const importPath = "/api/v1/import/prometheus"

// influx encodes a batch in the Influx line protocol, with 4 fields per line.
func influx(b batch) (request, error) {
	var body []byte
	for i := b.first; i < b.end; i++ {
		body = fmt.Appendf(body, "%s,cluster=production,host=%s,job=%s,namespace=shop,pod=%s,route=%s ",
			metricOf(i), nodeOf(i), serviceOf(i), b.pod(i), routeOf(i))
		body = fmt.Appendf(body, "calls=%di,errors=%di,bytes=%di,seconds=%g %d\n",
			b.count(i), b.scrape/7, b.count(i)*1024, b.value(i)/8, b.ms()*1e6)
	}
	return gzipRequest("/write", "text/plain", body)
}

// textImport encodes a batch in the Prometheus text format.
func textImport(b batch) (request, error) {
	var body []byte
	for i := b.first; i < b.end; i++ {
		body = fmt.Appendf(body, "%s %g %d\n", formatSeries(b.labels(i)), b.value(i), b.ms())
	}
	return request{path: importPath, body: body, contentType: "text/plain"}, nil
}

// pushgateway encodes a batch as the replacement of one group. The first item identifies the group.
func pushgateway(b batch) (request, error) {
	inPath := func(l prompb.Label) bool { return l.Name == "job" || l.Name == "instance" }
	var body []byte
	for i := b.first; i < b.end; i++ {
		body = fmt.Appendf(body, "%s %g\n", formatSeries(slices.DeleteFunc(b.labels(i), inPath)), b.value(i))
	}
	path := fmt.Sprintf("/metrics/job/%s/instance/worker-%d", serviceOf(b.first), b.first)
	return request{
		method: http.MethodPut, path: path, victoriaPath: importPath + path, body: body, contentType: "text/plain",
	}, nil
}

// formatSeries returns a series in the text format. The first label must be the metric name.
func formatSeries(labels []prompb.Label) string {
	var pairs []string
	for _, l := range labels[1:] {
		pairs = append(pairs, fmt.Sprintf("%s=%q", l.Name, l.Value))
	}
	return labels[0].Value + "{" + strings.Join(pairs, ",") + "}"
}

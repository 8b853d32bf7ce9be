package migration

import (
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/common/model"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/e2e/client"
)

// selectors are used to query raw samples, series, label names and label values. Some match on
// external labels, which only the blocks of other systems have. Each selector also matches on a
// regular label, because Thanos returns nothing for a selector with only external labels.
var selectors = []string{
	`{__name__=~".+"}`, `requests_total`, `requests_total{instance="api-1:80"}`, `requests_total{instance!="api-1:80"}`,
	`{job=~"api|sensor"}`, `{job!~"api|sensor",__name__!=""}`, `temperature{room=""}`, `{path="/ü"}`,
	`latency_seconds`, `nothing`,
	`shortlived`, `shortlived{cluster="own"}`, `shortlived{cluster="eu-1"}`, `{cluster=~"eu.*",job="api"}`,
	`{cluster!="eu-1",__name__=~".+"}`, `{cluster="",__name__=~".+"}`, `{replica="a",job="api"}`,
	`{replica!="a",__name__=~".+"}`,
	`{replica=~"a|b",room="0"}`, `{tenant_id=~".+",room="1"}`, `{tenant_id="team-a",__name__=~".+"}`,
	`{tenant_id="",__name__=~".+"}`, `{__org_id__=~".+",job="api"}`, `{__org_id__="",__name__="shortlived"}`,
}

// expressions are PromQL queries that are evaluated at the time of the last sample in the range.
var expressions = []string{
	`sum by (job) (count_over_time({__name__=~".+"}[4h]))`,
	`sum by (cluster, replica, tenant_id) (rate(requests_total[1h]))`,
	`count by (__name__) (last_over_time({__name__=~".+"}[4h]))`,
	`histogram_quantile(0.9, sum(rate(latency_seconds[2h])))`,
	`max_over_time(temperature[30m])`, `group by (replica) (requests_total)`, `absent(nothing)`,
}

// labelNames are the labels whose values are queried, both for all series and for some of the
// selectors.
var labelNames = []string{
	"__name__", "job", "instance", "room", "cluster", "replica", "tenant_id", "__org_id__", "path",
}

// queryResults maps the description of each query to the lines of its result. The keys are stored
// in testdata and must not change.
type queryResults map[string][]string

// rawSamplesKey returns the queryResults key for the raw samples of a selector.
func rawSamplesKey(selector string) string { return "samples of " + selector }

// seriesCount returns the total number of series. It relies on the first selector matching all of
// them.
func (a queryResults) seriesCount() int { return len(a[rawSamplesKey(selectors[0])]) }

// requireSame runs all queries over [from, to) against both servers and requires equal results. It
// returns the number of series.
func requireSame(t *testing.T, want, got *client.Client, from, to int64) int {
	t.Helper()
	w := runQueries(t, want, from, to)
	w.requireEqual(t, runQueries(t, got, from, to))
	return w.seriesCount()
}

// requireEqual fails the test unless got has the same result for every query.
func (a queryResults) requireEqual(t *testing.T, got queryResults) {
	t.Helper()
	for _, key := range slices.Sorted(maps.Keys(a)) {
		require.Equal(t, a[key], got[key], key)
	}
	require.Len(t, got, len(a))
}

// runQueries runs all test queries over [from, to) and returns their results.
func runQueries(t *testing.T, c *client.Client, from, to int64) queryResults {
	t.Helper()
	last := to - interval // Timestamp of the last sample.
	a := queryResults{}
	for _, expr := range expressions {
		a[expr] = instantQuery(t, c, expr, last)
	}
	for _, s := range selectors {
		a[rawSamplesKey(s)] = instantQuery(t, c, fmt.Sprintf("%s[%dms]", s, to-from), last) // (last-(to-from), last]
		a["series of "+s] = querySeries(t, c, s, from, to)
		a["names of labels of "+s] = queryLabelNames(t, c, s, from, to)
	}
	a["names of labels"] = queryLabelNames(t, c, "", from, to)
	for _, name := range labelNames {
		if name != "cluster" { // of all series Thanos lists also the values that external labels have replaced
			a["values of "+name] = queryLabelValues(t, c, name, "", from, to)
		}
		for _, s := range selectors[:5] {
			a["values of "+name+" in "+s] = queryLabelValues(t, c, name, s, from, to)
		}
	}
	return a
}

// instantQuery runs an instant query and returns its result as sorted lines, one per series.
func instantQuery(t *testing.T, c *client.Client, expr string, at int64) []string {
	t.Helper()
	var result []struct {
		client.Series
		Value     *client.Point `json:"value"`
		Histogram *client.Point `json:"histogram"`
	}
	require.NoError(t, c.Query(t.Context(), expr, at, &result), expr)
	lines := make([]string, 0, len(result))
	for _, s := range result {
		points := slices.Concat(s.Values, s.Histograms)
		for _, p := range []*client.Point{s.Value, s.Histogram} {
			if p != nil {
				points = append(points, *p)
			}
		}
		var b strings.Builder
		b.WriteString(formatLabels(s.Metric))
		for _, p := range points {
			fmt.Fprintf(&b, " %d:%v", p.T, p.V)
			if p.H != nil {
				b.WriteString(formatHistogram(p.H))
			}
		}
		lines = append(lines, b.String())
	}
	slices.Sort(lines)
	return lines
}

// formatHistogram formats a histogram. The format must match the results recorded in testdata.
func formatHistogram(h *model.SampleHistogram) string {
	parts := make([]string, 0, len(h.Buckets))
	for _, b := range h.Buckets {
		parts = append(parts, fmt.Sprintf("{%d %v %v %v}",
			b.Boundaries, float64(b.Lower), float64(b.Upper), float64(b.Count)))
	}
	return fmt.Sprintf("{%v %v %v}", float64(h.Count), float64(h.Sum), parts)
}

// formatLabels formats a label set with its names in sorted order.
func formatLabels(lset map[string]string) string {
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(lset)) {
		fmt.Fprintf(&b, "%s=%q ", name, lset[name])
	}
	return b.String()
}

func querySeries(t *testing.T, c *client.Client, selector string, from, to int64) []string {
	t.Helper()
	var result []map[string]string
	require.NoError(t, c.GetAPI(t.Context(), "/api/v1/series?"+encodeParams(selector, from, to), &result), selector)
	lines := make([]string, 0, len(result))
	for _, lset := range result {
		lines = append(lines, formatLabels(lset))
	}
	slices.Sort(lines)
	return lines
}

func queryLabelNames(t *testing.T, c *client.Client, selector string, from, to int64) []string {
	t.Helper()
	return queryStringList(t, c, "/api/v1/labels?"+encodeParams(selector, from, to))
}

func queryLabelValues(t *testing.T, c *client.Client, name, selector string, from, to int64) []string {
	t.Helper()
	return queryStringList(t, c, "/api/v1/label/"+name+"/values?"+encodeParams(selector, from, to))
}

func queryStringList(t *testing.T, c *client.Client, path string) []string {
	t.Helper()
	var result []string
	require.NoError(t, c.GetAPI(t.Context(), path, &result), path)
	require.True(t, slices.IsSorted(result), path)
	return append([]string{}, result...)
}

// encodeParams returns the URL parameters that limit an API request to the time range [from, to)
// and, unless it is empty, to a selector.
func encodeParams(selector string, from, to int64) string {
	v := url.Values{
		"start": {fmt.Sprintf("%.3f", float64(from)/1000)}, "end": {fmt.Sprintf("%.3f", float64(to-1)/1000)},
	}
	if selector != "" {
		v.Set("match[]", selector)
	}
	return v.Encode()
}

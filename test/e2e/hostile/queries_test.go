package hostile

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/prompb"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/load/seriesgen"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
	"github.com/duramendb/duramen/test/testseed"
)

var (
	queries = flag.Int("hostile.queries", 40,
		"Number of generated queries that are expensive although they select few samples.")
	senders = flag.Int("hostile.senders", 8, "Number of generated queries that are sent concurrently.")
	timeout = flag.Duration("hostile.timeout", 4*time.Second, "Query timeout of the server.")
	trace   = flag.Bool("hostile.trace", false, "Log every generated query and its response.")
)

const (
	// hardLimit simulates a container memory limit. The server's peak RSS must stay below it.
	// softLimit is the GOMEMLIMIT, which is one third lower.
	hardLimit = 3 << 29
	softLimit = 1 << 30
	// stuckThreshold is the duration after which a query is considered to have ignored its timeout.
	stuckThreshold = time.Minute
)

// allowedStatuses lists the acceptable responses to a hostile query: success, rejection or timeout.
// Very long queries are rejected with 431.
var allowedStatuses = []int{
	http.StatusOK, http.StatusBadRequest, http.StatusRequestHeaderFieldsTooLarge, http.StatusUnprocessableEntity,
	http.StatusTooManyRequests, http.StatusServiceUnavailable,
}

// TestNoQueryCrashesServer sends generated queries whose cost is not proportional to the number of
// selected samples. The server has a GOMEMLIMIT of 1 GiB. It must keep running with less than 1.5
// GiB, and another tenant's dashboard query must return the correct result throughout.
func TestNoQueryCrashesServer(t *testing.T) {
	seed := testseed.New(t)
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	t.Setenv("GOMEMLIMIT", strconv.Itoa(softLimit))
	p := processtest.Duramen(t, binary, t.TempDir(), "-log.level=warn", "-querier.timeout="+timeout.String(),
		"-ingester.min-free-bytes=1", "-querier.enable-promql-experimental-functions")
	start := time.Now().Add(-10 * time.Minute).Truncate(time.Minute)
	pushMany(t, p.URL, start)
	dashboard := pushDashboard(t, p.URL, start)

	s := &scenario{url: p.URL}
	web := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: *senders + 1}}
	defer web.CloseIdleConnections()
	s.measureLatency(t, web, dashboard, 1)
	var (
		wg        sync.WaitGroup
		responses [600]atomic.Int64 // Indexed by status code.
		done      = make(chan struct{})
	)
	defer wg.Wait()
	for from := range *senders {
		wg.Go(func() {
			for i := from; i < *queries && !t.Failed(); i += *senders {
				r := generateRequest(i, rand.New(rand.NewPCG(seed, uint64(i))), start)
				began := time.Now()
				status, body, err := s.do(context.Background(), web, r)
				took := time.Since(began).Round(time.Millisecond)
				responses[status].Add(1)
				switch used, _ := p.Usage(); {
				case err != nil, !slices.Contains(allowedStatuses, status), took > stuckThreshold:
					t.Errorf("%d: %d after %s, peak RSS %d MiB: %s %.2000s: %.300s %.300v",
						i, status, took, used.Peak>>20, r.path, r.form, body, err)
				case *trace:
					t.Logf("%d: %d after %s, peak RSS %d MiB: %s %.500s: %.300s",
						i, status, took, used.Peak>>20, r.path, r.form, body)
				}
			}
		})
	}
	go func() {
		wg.Wait()
		close(done)
	}()
	var underLoad []time.Duration
	for busy := true; busy; {
		underLoad = append(underLoad, s.measureLatency(t, web, dashboard, 1)...)
		select {
		case <-done:
			busy = false
		case <-p.Done():
			t.Fatalf("the server exited: %s", p.LogTail(2000))
		case <-time.After(50 * time.Millisecond):
		}
	}
	used, err := p.Usage()
	require.NoError(t, err)
	for _, status := range allowedStatuses {
		t.Logf("%d responses with status %d", responses[status].Load(), status)
	}
	t.Logf("peak RSS %d MiB; the other tenant's dashboard: %s", used.Peak>>20, latencySummary(underLoad))
	require.Less(t, used.Peak, int64(hardLimit))
}

// pushMany writes a few samples for each of 20,000 series, including native histograms.
func pushMany(t *testing.T, server string, start time.Time) {
	t.Helper()
	const many, each = 20_000, 2000
	g, err := seriesgen.New(seriesgen.Config{
		Seed: 1, Series: many, Start: start.UnixMilli(), Interval: time.Minute, Histograms: true,
	})
	require.NoError(t, err)
	c := client.Duramen(server, "hostile")
	defer c.CloseIdle()
	for scrape := range 8 {
		for from := 0; from < many; from += each {
			a, err := c.Push(t.Context(), client.V1, g.AppendRequest1(nil, scrape, from, from+each))
			require.NoError(t, err)
			require.True(t, a.OK(), a.Body)
		}
	}
}

// pushDashboard writes ten series to the tenant "small". It returns a query for these series,
// together with the expected result.
func pushDashboard(t *testing.T, server string, start time.Time) request {
	t.Helper()
	var w prompb.WriteRequest
	for i := range 10 {
		series := prompb.TimeSeries{
			Labels: []prompb.Label{{Name: "__name__", Value: "visits"}, {Name: "i", Value: strconv.Itoa(i)}},
		}
		for minute := range 5 {
			at := start.Add(time.Duration(minute) * time.Minute)
			series.Samples = append(series.Samples,
				prompb.Sample{Timestamp: at.UnixMilli(), Value: float64(i * minute)})
		}
		w.Timeseries = append(w.Timeseries, series)
	}
	raw, err := w.Marshal()
	require.NoError(t, err)
	c := client.Duramen(server, "small")
	defer c.CloseIdle()
	a, err := c.Push(t.Context(), client.V1, raw)
	require.NoError(t, err)
	require.True(t, a.OK(), a.Body)
	var values []string
	for minute := range 5 {
		values = append(values, fmt.Sprintf(`[%d,"%d"]`, start.Unix()+int64(60*minute), 45*minute))
	}
	return request{tenant: "small", path: "query_range", form: url.Values{
		"query": {"sum(visits)"}, "start": {unix(start)}, "end": {unix(start.Add(4 * time.Minute))}, "step": {"60"},
	}, want: `"values":[` + strings.Join(values, ",") + `]`}
}

// grammar lists the productions from which hostile queries are generated. $v is a vector, $s a
// selector, $l a label name, $d a duration, $t a subquery step and $n a number. $c is a long chain
// of binary operators.
var grammar = map[byte][]string{
	'v': {
		"$s", "$s", "$s", "vector(time())", "$v or $v", "$v and $v", "$v unless on ($l) $v",
		"$v * on ($l) group_left ($l, $l) $v",
		"$v * ignoring ($l) group_right ($l) $v", "$v + time()", "-$v", "($v) > $n", "sum by ($l) ($v)",
		"avg without ($l) ($v)",
		"quantile by ($l) (0.5, $v)", "topk by ($l) ($n, $v)", "bottomk without ($l) ($n, $v)",
		"limitk by ($l) ($n, $v)",
		"limit_ratio(0.9, $v)", `count_values("v", $v)`, `count_values by ($l) ("v", $v * time())`,
		`count_values without ($l) ("$l", $v)`,
		`label_join($v, "$l", "some text", "$l", "$l", "$l", "$l")`,
		`label_replace($v, "$l", "$1$1$1$1$1$1$1$1", "$l", "(.*)")`,
		`label_replace($v, "$l", "$0", "$l", "(.*a){50}")`, "info($v)", `info($v, {__name__=~".+"})`, "absent($v)",
		"absent_over_time($v[$d:$t])", "max_over_time($v[$d:$t])", "sum_over_time($v[$d:$t] offset $d)",
		"rate($v[$d:$t] @ end())",
		"quantile_over_time(0.9, $v[$d:$t])", "mad_over_time($s[$d])", "rate($s[$d])", "changes($s[$d])",
		"predict_linear($s[$d], $n)",
		"histogram_quantile(0.9, $v)", `histogram_quantiles($v, "$l", time() % 7 / 7, time() % 11 / 11, 0.5)`,
		"histogram_avg($v)",
		`sort_by_label($v, "$l")`, "sort_desc($v)", "timestamp($s)", "clamp($v, $n, time())", "scalar($v) * $v",
		"day_of_year($v)",
		"$c",
	},
	's': {
		`{__name__=~".+"}`, `{__name__!=""}`, `{pod=~".*-.*"}`, `{pod=~"(.*[a-f].*){5}"}`, "up",
		"http_requests_total", `{le=~".+"}`,
		`{__name__=~".+"} offset $d`, `{__name__=~".+"} @ start()`,
	},
	'l': {"pod", "job", "instance", "__name__", "le", "v", "made", "namespace"},
	'd': {"5m", "1h", "1d", "40d", "2y"},
	't': {"1ms", "1s", "15s", "1m", "1h", ""},
	'n': {"1", "50", "1e9", "1e15"},
}

var placeholder = regexp.MustCompile(`\$[a-z]`)

// expand replaces the placeholders in text with random productions. levels limits the nesting depth
// of vector expressions.
func expand(r *rand.Rand, text string, levels int) string {
	return placeholder.ReplaceAllStringFunc(text, func(p string) string {
		choices, below := grammar[p[1]], levels
		switch p {
		case "$c":
			link := expand(r, "$v", min(levels, 1))
			operator := []string{" or ", " + on (pod) ", " unless "}[r.IntN(3)]
			return "(" + strings.Repeat(link+operator, 1+r.IntN(1900/(1+strings.Count(link, "(")))) + link + ")"
		case "$v":
			if below--; below < 0 {
				choices = choices[:4]
			}
		}
		return expand(r, choices[r.IntN(len(choices))], below)
	})
}

// knownBadQueries lists queries that each used to crash the server or keep it busy for minutes.
var knownBadQueries = []string{
	"max_over_time(up[40d:1ms])",
	"sum_over_time(vector(1)[2y:1s])",
	`topk by (pod) (1e9, {__name__=~".+"})`,
	`max_over_time(count_values("v", vector(time()))[1d:1s])`,
	strings.Repeat("label_join(", 30) + `{__name__=~".+"}` + strings.Repeat(`, "pod", "", "pod", "pod")`, 30),
	`label_join({__name__=~".+"}, "` + strings.Repeat("long", 50_000) + `", "", "pod")`,
	`label_replace(label_replace({__name__=~".+"}, "a", "` + strings.Repeat("ab",
		350) + `", "", ""), "b", "", "a", "((a|b)*[ab]){900}c")`,
}

// generateRequest returns the i-th hostile request: first the known bad queries, then random ones.
// The request is either an instant query or a range query with up to 11,000 steps.
func generateRequest(i int, r *rand.Rand, start time.Time) request {
	query := ""
	if i < len(knownBadQueries) {
		query = knownBadQueries[i]
	}
	for valid := query != ""; !valid; {
		query = expand(r, "$v", 1+r.IntN(5))
		_, err := parser.NewParser(parser.Options{EnableExperimentalFunctions: true}).ParseExpr(query)
		valid = err == nil
	}
	form := url.Values{"query": {query}}
	if r.IntN(2) == 0 {
		form.Set("time", unix(start.Add(7*time.Minute)))
		return request{tenant: "hostile", path: "query", form: form}
	}
	step := []int{1, 15, 60, 3600}[r.IntN(4)]
	end := start.Add(10 * time.Minute)
	form.Set("start", unix(end.Add(-time.Duration(step*(1+r.IntN(10_999)))*time.Second)))
	form.Set("end", unix(end))
	form.Set("step", strconv.Itoa(step))
	return request{tenant: "hostile", path: "query_range", form: form}
}

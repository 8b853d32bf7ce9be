package hostile

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/test/blockgen"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

// The defaults are small enough for every test run. "make suites ONLY=hostile" uses one year of data.
var (
	days        = flag.Int("hostile.days", 10, "Days of samples in the bucket.")
	series      = flag.Int("hostile.series", 100, "Number of series of the hostile tenant.")
	interval    = flag.Duration("hostile.interval", time.Hour, "Interval between the samples of a series.")
	limit       = flag.Int64("hostile.memory", 384<<20, "Memory limit of the server in bytes.")
	parallel    = flag.Int("hostile.parallel", 32, "Number of concurrent hostile queries.")
	minDuration = flag.Duration("hostile.duration", 2*time.Second,
		"Minimum time for which hostile queries are sent. They continue until one is rejected.")
)

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	goleak.VerifyTestMain(m)
}

// TestOneTenantQueriesEverything sends queries over all series and the entire time range. It checks
// the server's peak memory and that rejections name the exceeded limit. It also logs the latency of
// another tenant's small query.
func TestOneTenantQueriesEverything(t *testing.T) {
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	dir := t.TempDir()
	first := time.Now().UTC().Truncate(24*time.Hour).AddDate(0, 0, -*days-1)
	fillBucket(t, filepath.Join(dir, "data", "bucket"), "hostile", 10, *series/10, first)
	fillBucket(t, filepath.Join(dir, "data", "bucket"), "small", 1, 10, first)
	// The value that the server sets itself in a container with this limit.
	t.Setenv("GOMEMLIMIT", strconv.FormatInt(*limit/10*9, 10))
	p := processtest.Duramen(t, binary, dir, "-log.level=warn", "-querier.timeout=30s",
		"-memory.limit-bytes="+strconv.FormatInt(*limit, 10), "-ingester.min-free-bytes=1")
	idle, err := p.Usage()
	require.NoError(t, err)

	s := &scenario{url: p.URL, responses: map[string]int{}}
	client := &http.Client{
		Transport: &http.Transport{MaxConnsPerHost: *parallel + 8, MaxIdleConnsPerHost: *parallel + 8},
	}
	defer client.CloseIdleConnections()
	small := request{tenant: "small", path: "query", form: url.Values{
		"query": {"sum(grid_metric_000)"}, "time": {unix(first.Add(36 * time.Hour))},
	}, want: `"resultType":"vector"`}
	baseline := s.measureLatency(t, client, small, 5)

	ctx, cancel := context.WithTimeout(t.Context(), *minDuration+time.Minute)
	defer cancel()
	end := time.Now().Add(*minDuration)
	var wg sync.WaitGroup
	requests := hostileRequests(first)
	for i := range *parallel {
		wg.Go(func() {
			for n := i; ctx.Err() == nil; n++ {
				s.send(ctx, t, client, requests[n%len(requests)])
			}
		})
	}
	var underLoad []time.Duration
	for ctx.Err() == nil && (time.Now().Before(end) || !s.anyRejected()) {
		underLoad = append(underLoad, s.measureLatency(t, client, small, 1)...)
	}
	cancel()
	wg.Wait()
	after := s.measureLatency(t, client, small, 5)
	used, err := p.Usage()
	require.NoError(t, err)
	t.Logf("%d days × %d series, %d hostile queries at a time, memory limit %d MiB",
		*days, *series, *parallel, *limit>>20)
	t.Logf("peak RSS %d MiB (idle %d MiB)", used.Peak>>20, idle.Peak>>20)
	t.Logf("responses to the hostile tenant: %v", s.responses)
	t.Logf("latency of the other tenant's small query: before %s, under load %s, after %s",
		latencySummary(baseline), latencySummary(underLoad), latencySummary(after))
	for _, text := range s.examples {
		t.Logf("rejected with %s", text)
	}
	require.Less(t, used.Peak, *limit)
	require.True(t, s.anyRejected(), "no query was rejected")
}

// fillBucket writes a tenant's blocks and manifest to the bucket directory.
func fillBucket(t *testing.T, dir, tenant string, metrics, seriesPerMetric int, first time.Time) {
	t.Helper()
	grid := blockgen.Grid{
		Seed: 1, Metrics: metrics, Series: seriesPerMetric, Interval: interval.Milliseconds(), Start: first.UnixMilli(),
	}
	bkt, err := bucket.NewFilesystem(dir)
	require.NoError(t, err)
	defer func() { require.NoError(t, bkt.Close()) }()
	blocks, err := grid.Write(filepath.Join(dir, tenant), *days)
	require.NoError(t, err)
	var change manifest.Change
	for _, b := range blocks {
		change.Add = append(change.Add, b.Entry)
	}
	_, err = manifest.NewOwner(bkt, time.Now, slog.New(slog.DiscardHandler), nil).Swap(t.Context(), tenant, change)
	require.NoError(t, err)
}

// request is a GET request to the Prometheus HTTP API. Its path is relative to /api/v1/.
type request struct {
	tenant, path string
	form         url.Values
	want         string // Expected substring of the response, if the request must succeed.
}

// hostileRequests returns requests that select all series over the entire time range, through
// several API endpoints.
func hostileRequests(first time.Time) []request {
	all, start := `{__name__=~".+"}`, unix(first)
	end := first.AddDate(0, 0, *days)
	step := strconv.Itoa(int(end.Sub(first).Seconds()) / 10_000)
	get := func(path string, kv ...string) request {
		form := url.Values{}
		for i := 0; i < len(kv); i += 2 {
			form.Add(kv[i], kv[i+1])
		}
		return request{tenant: "hostile", path: path, form: form}
	}
	span := fmt.Sprintf("[%dd]", *days)
	return []request{
		get("query_range", "query", all, "start", start, "end", unix(end), "step", step),
		get("query_range", "query", "count("+all+") by (pod)", "start", start, "end", unix(end), "step", step),
		get("query", "query", "last_over_time("+all+span+")", "time", unix(end)),
		get("query", "query", all+span, "time", unix(end)),
		get("query", "query", `last_over_time({__name__=~".*metric.*",pod=~".*[0-9]+.*"}`+span+`)`, "time", unix(end)),
		get("series", "match[]", all, "start", start, "end", unix(end)),
		get("query_range", "query", "last_over_time("+all+"[1d])", "start", start, "end", unix(end), "step", step),
		get("label/pod/values", "match[]", all, "start", start, "end", unix(end)),
	}
}

func unix(t time.Time) string { return strconv.FormatInt(t.Unix(), 10) }

// scenario sends requests to the server. It counts the responses and keeps one example of each kind
// of rejection.
type scenario struct {
	url string

	mu        sync.Mutex
	responses map[string]int
	examples  []string
}

// rejectionPattern matches a rejection message that contains a number and names a limit.
var rejectionPattern = regexp.MustCompile(`\d.*(limit|memory|querier\.|chunkstore\.)`)

// send sends a hostile request. It fails the test unless the response is a success, a 503, or a
// rejection that matches rejectionPattern.
func (s *scenario) send(ctx context.Context, t *testing.T, client *http.Client, r request) {
	status, body, err := s.do(ctx, client, r)
	if err != nil {
		if ctx.Err() == nil {
			t.Errorf("%s: %v", r.path, err)
		}
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.responses[strconv.Itoa(status)+" "+r.path]++
	switch status {
	case http.StatusOK, http.StatusServiceUnavailable:
	case http.StatusUnprocessableEntity, http.StatusTooManyRequests:
		if !rejectionPattern.MatchString(body) {
			t.Errorf("%s: %d response does not name a value and a limit: %s", r.path, status, body)
		}
		text := fmt.Sprintf("%d: %s", status, errorText(body))
		kind := regexp.MustCompile(`\d+`).ReplaceAllString(text[3:], "N")
		if !slices.ContainsFunc(s.examples, func(e string) bool {
			return regexp.MustCompile(`\d+`).ReplaceAllString(e[3:], "N") == kind
		}) {
			s.examples = append(s.examples, text)
		}
	default:
		t.Errorf("%s: %d: %s", r.path, status, body[:min(len(body), 300)])
	}
}

func errorText(body string) string {
	var response struct{ Error string }
	if json.Unmarshal([]byte(body), &response) != nil {
		return body
	}
	return response.Error
}

// anyRejected reports whether at least one query has been rejected.
func (s *scenario) anyRejected() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.examples) > 0
}

// measureLatency sends a request n times and returns the latencies. It fails the test if a request
// does not return the expected result.
func (s *scenario) measureLatency(t *testing.T, client *http.Client, r request, n int) (took []time.Duration) {
	for range n {
		began := time.Now()
		status, body, err := s.do(context.Background(), client, r)
		if err != nil || status != http.StatusOK || !strings.Contains(body, r.want) {
			t.Fatalf("small query failed: %d %v: %s", status, err, body)
		}
		took = append(took, time.Since(began))
	}
	return took
}

// do sends a request and reads the entire response. It returns the status code and the first 4 KiB
// of the body.
func (s *scenario) do(ctx context.Context, client *http.Client, r request) (status int, body string, err error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet,
		s.url+"/prometheus/api/v1/"+r.path+"?"+r.form.Encode(), nil)
	if err != nil {
		return 0, "", err
	}
	req.Header.Set("X-Scope-OrgID", r.tenant)
	resp, err := client.Do(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	head, err := io.ReadAll(io.LimitReader(resp.Body, 4096))
	if err == nil {
		_, err = io.Copy(io.Discard, resp.Body)
	}
	return resp.StatusCode, string(head), err
}

func latencySummary(took []time.Duration) string {
	slices.Sort(took)
	at := func(q float64) time.Duration {
		return took[min(len(took)-1, int(q*float64(len(took))))].Round(time.Millisecond)
	}
	return fmt.Sprintf("median %s, p99 %s, worst %s of %d", at(0.5), at(0.99), at(1), len(took))
}

package compare

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"math"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/prompb"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/cmd/duramenctl/cli"
	"github.com/duramendb/duramen/cmd/duramenctl/compare"
	"github.com/duramendb/duramen/cmd/duramenctl/compare/report"
	"github.com/duramendb/duramen/test/e2e/client"
	"github.com/duramendb/duramen/test/e2e/process"
	"github.com/duramendb/duramen/test/e2e/processtest"
)

var runThirdParty = flag.Bool("e2e.peers", false,
	"Run the tests that need VictoriaMetrics. Build it with 'make victoriametrics' first.")

func TestMain(m *testing.M) {
	flag.Parse()
	processtest.SelectSmokeTests()
	m.Run()
}

// systems is an old system and a Duramen. The tenant "same" has the old system's data, and "lossy" has defects.
type systems struct {
	old, new string
	end      time.Time
}

func load(t *testing.T, old *process.Process, histograms bool) systems {
	binary, err := process.Build(t.Context(), false)
	require.NoError(t, err)
	duramen := processtest.Duramen(t, binary, t.TempDir(), "-ingester.min-free-bytes=1")
	s := systems{old.URL, duramen.URL, time.Now().Add(-10 * time.Minute).Truncate(time.Minute)}
	for _, c := range []*client.Client{
		client.Prometheus(s.old), client.Duramen(s.new, "same"), client.Duramen(s.new, "lossy"),
	} {
		data, err := (&prompb.WriteRequest{Timeseries: s.series(c.Tenant == "lossy", histograms)}).Marshal()
		require.NoError(t, err)
		res, err := c.Push(t.Context(), client.V1, data)
		require.NoError(t, err)
		require.Less(t, res.Status, 300, "%s", res.Body)
		c.CloseIdle()
	}
	return s
}

const hostile = "</code><script>alert(1)</script>\x1b[2J"

// series returns 40 minutes of samples. They lie on the steps, where the engines differ most.
func (s systems) series(lossy, histograms bool) (all []prompb.TimeSeries) {
	at := func(i int) int64 { return s.end.UnixMilli() - int64(80-i)*30_000 }
	add := func(name, job, pod string, value func(i int) float64) *prompb.TimeSeries {
		ts := prompb.TimeSeries{
			Labels: prompb.FromLabels(labels.FromStrings("__name__", name, "job", job, "pod", pod), nil),
		}
		for i := 0; i <= 80 && value != nil; i++ {
			ts.Samples = append(ts.Samples, prompb.Sample{Timestamp: at(i), Value: value(i)})
		}
		all = append(all, ts)
		return &all[len(all)-1]
	}
	for n, pod := range []string{"a.1", "b.2", "c.10"} {
		if !lossy || n > 0 {
			add("requests_total", "api", pod, func(i int) float64 { return float64(i * i * (n + 1)) })
			add("up", "api", pod, func(int) float64 { return 1 })
		}
	}
	add("up", "db", "d", func(int) float64 { return 1 })
	add("special", "db", "d", func(i int) float64 { return []float64{math.NaN(), math.Inf(1), 1}[i%3] })
	add("precise", "db", "d", func(i int) float64 { return math.Pi + float64(i)/7 })
	if ts := add("gap", "db", hostile, func(i int) float64 { return float64(i) }); lossy {
		ts.Samples = append(ts.Samples[:50], ts.Samples[51:]...)
	}
	if ts := add("large_total", "db", "d", func(i int) float64 { return 1e10 + float64(5*i) }); lossy {
		ts.Samples[60].Value++
	}
	if histograms {
		h := &histogram.FloatHistogram{
			Count: 3, Sum: 3, PositiveSpans: []histogram.Span{{Length: 2}}, PositiveBuckets: []float64{1, 2},
		}
		if lossy {
			h.PositiveBuckets = []float64{2, 1}
		}
		add("latency", "db", "d", nil).Histograms = []prompb.Histogram{prompb.FromFloatHistogram(at(78), h)}
	}
	return all
}

type outcome struct {
	report.Report

	code           int
	stdout, stderr string
}

func (s systems) run(t *testing.T, args ...string) outcome {
	return s.runContext(t.Context(), t, args...)
}

func (s systems) runContext(ctx context.Context, t *testing.T, args ...string) (o outcome) {
	var stdout, stderr strings.Builder
	o.code = cli.Main(ctx, compare.Command(), append([]string{
		"-old.url=" + s.old, "-url=" + s.new, "-tenant=same", "-range=20m", "-step=1m", "-format=json",
		fmt.Sprint("-end=", s.end.Unix()),
	}, args...), cli.Env{Stdout: &stdout, Stderr: &stderr})
	o.stdout, o.stderr = stdout.String(), stderr.String()
	if strings.HasPrefix(o.stdout, "{") {
		require.NoError(t, json.Unmarshal([]byte(o.stdout), &o.Report))
	}
	return o
}

// requireVerdicts compares the keys of want as range queries. Each value has the form "status" or "status cause".
func (s systems) requireVerdicts(t *testing.T, code int, want map[string]string, args ...string) outcome {
	t.Helper()
	var exprs []string
	for expr := range want {
		exprs = append(exprs, expr)
	}
	o := s.run(t, append(args, ruleFile(t, exprs...))...)
	got := map[string]string{}
	for _, q := range o.Queries {
		got[q.Expr] = strings.TrimSpace(fmt.Sprint(q.Status, " ", q.Cause))
	}
	require.Equal(t, want, got, o.stderr)
	require.Equal(t, code, o.code, o.stderr)
	return o
}

func ruleFile(t *testing.T, exprs ...string) string {
	var b strings.Builder
	b.WriteString("groups:\n- name: g\n  concurrency: 2 # vmalert\n  rules:\n")
	for _, expr := range exprs {
		fmt.Fprintf(&b, "  - {record: r, expr: %q}\n", expr)
	}
	return file(t, "rules.yaml", b.String())
}

func file(t *testing.T, name, content string) string {
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// interceptor can change r.Form before it calls forward, and can change the response.
type interceptor func(r *http.Request, forward func() (int, string)) (status int, body string)

func proxy(t *testing.T, to string, intercept interceptor) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.ParseForm()
		status, body := intercept(r, func() (int, string) {
			req, _ := http.NewRequest(http.MethodGet, to+r.URL.Path+"?"+r.Form.Encode(), nil)
			req.Header["X-Scope-Orgid"] = r.Header["X-Scope-Orgid"]
			res, err := http.DefaultClient.Do(req)
			if err != nil {
				return http.StatusBadGateway, err.Error()
			}
			defer res.Body.Close()
			body, _ := io.ReadAll(res.Body)
			return res.StatusCode, string(body)
		})
		w.Header().Set("Location", to+r.URL.Path)
		w.WriteHeader(status)
		io.WriteString(w, body)
	}))
	t.Cleanup(server.Close)
	return server.URL
}

// rewriting returns systems whose old engine behaves differently, because a proxy replaces parts of each query.
func (s systems) rewriting(t *testing.T, pairs ...string) systems {
	s.old = proxy(t, s.old, func(r *http.Request, forward func() (int, string)) (int, string) {
		r.Form.Set("query", strings.NewReplacer(pairs...).Replace(r.Form.Get("query")))
		return forward()
	})
	return s
}

package metricusage

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const memoryBytes = 128 << 20

var (
	nopLog    = slog.New(slog.DiscardHandler)
	dashboard = Source{Kind: Dashboard, Name: "overview"}
)

// world is a bucket that counts requests and can fail, with a clock. Only the tenant "a" has series.
type world struct {
	bucket.Bucket

	t           testing.TB
	clock       time.Time
	lists, puts atomic.Int64
	listErr     error
	beforePut   func()
}

func newWorld(t testing.TB) *world {
	return &world{Bucket: bucket.NewInMemory(), t: t, clock: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)}
}

func (w *world) now() time.Time   { return w.clock }
func (w *world) advance(days int) { w.clock = w.clock.AddDate(0, 0, days) }

func (w *world) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	if w.lists.Add(1); w.listErr != nil {
		return w.listErr
	}
	return w.Bucket.List(ctx, prefix, recursive, fn)
}

func (w *world) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	w.puts.Add(1)
	if hook := w.beforePut; hook != nil {
		w.beforePut = nil
		hook()
	}
	return w.Bucket.Put(ctx, key, r, size)
}

func (*world) UserStats(_ context.Context, tenantID string) (stats ingesterapi.UserStats, _ error) {
	if tenantID == "a" {
		stats.Series = 1
	}
	return stats, nil
}

func (w *world) manifests() *manifest.Owner { return manifest.NewOwner(w.Bucket, w.now, nopLog, nil) }

func (w *world) recorder() *Recorder {
	return New(w, w.manifests(), w, memoryBytes, w.now, nopLog, nil)
}

func (w *world) flush(r *Recorder) {
	w.t.Helper()
	require.NoError(w.t, r.Flush(w.t.Context()))
}

func (w *world) parse(query string) parser.Expr {
	expr, err := parser.NewParser(parser.Options{EnableExperimentalFunctions: true}).ParseExpr(query)
	require.NoError(w.t, err)
	return expr
}

func (w *world) query(r *Recorder, query string) {
	VisitSelectors(w.parse(query), func(matchers []*labels.Matcher) { r.Record("a", dashboard, matchers) })
}

// report returns the report for the given metrics, and the names of the used metrics.
func (w *world) report(r *Recorder, names string) (report *Report, used string) {
	w.t.Helper()
	req := Request{UnusedDays: 30, Limit: 100}
	for name := range strings.FieldsSeq(names) {
		req.Metrics = append(req.Metrics, ingesterapi.Count{Name: name, Value: 1})
	}
	report, err := r.Report(w.t.Context(), "a", req)
	require.NoError(w.t, err)
	for _, m := range report.Metrics {
		if !m.Unused {
			used += " " + m.Name
		}
	}
	return report, strings.TrimSpace(used)
}

func (w *world) requireUsed(r *Recorder, names, want string) *Report {
	w.t.Helper()
	report, used := w.report(r, names)
	require.Equal(w.t, want, used)
	return report
}

func named(name string) []*labels.Matcher {
	return []*labels.Matcher{labels.MustNewMatcher(labels.MatchEqual, "__name__", name)}
}

func TestExpensivePatternsEndReportWithWarning(t *testing.T) {
	w := newWorld(t)
	r := w.recorder()
	for i := range 500 {
		w.query(r, fmt.Sprintf(`{__name__=~"(.*[ab]){20}[c-z]{%d}[c-y]{%d}"}`, i/25+1, i%25+1))
	}
	req := Request{UnusedDays: 30, OnlyUnused: true, Limit: 100}
	for i := range 2000 {
		req.Metrics = append(req.Metrics, ingesterapi.Count{Name: fmt.Sprint(strings.Repeat("a", 1000), i), Value: 1})
	}

	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	report, err := r.Report(ctx, "a", req)
	require.NoError(t, err)
	require.Zero(t, report.UnusedMetrics)
	require.Empty(t, report.Metrics)
	require.Len(t, report.Warnings, 1)
	require.Contains(t, report.Warnings[0], "were not checked")
}

func TestSelectorsDetermineUsedMetrics(t *testing.T) {
	const metrics = "a b build_info c h_bucket h_count h_sum target_info thread thread_count"
	for query, want := range map[string]string{
		`topk(scalar(a), -max_over_time(rate(b[1m])[1h:])) or (c)`: "a b c",
		`{__name__=~"a|b.*"}`: "a b build_info",
		`{job="x"} or {__name__=~".+"} or {__name__!="a", x="y"}`: "",
		`info(a)`:                          "a target_info",
		`info(a, {version=~".+"})`:         "a target_info",
		`info(a, {__name__="build_info"})`: "a build_info",
		`info(a, {__name__!="x", v="1"})`:  "a build_info target_info",
		`h_bucket`:                         "h_bucket h_count h_sum",
		`h_count`:                          "h_count h_sum",
		`thread`:                           "thread",
	} {
		w := newWorld(t)
		r := w.recorder()
		w.query(r, query)
		report, used := w.report(r, metrics)
		require.Equal(t, want, used, query)
		require.Equal(t, want == "", len(report.Unnamed) == 3, "%s: %v", query, report.Unnamed)
	}
}

func TestUseExpiresAfterUnusedDays(t *testing.T) {
	w := newWorld(t)
	r, began := w.recorder(), w.clock
	w.query(r, `a or {job="x"}`)
	w.flush(r)

	w.advance(30)
	require.Len(t, w.requireUsed(w.recorder(), "a b", "a").Unnamed, 1)
	w.advance(1)
	report := w.requireUsed(w.recorder(), "a b", "")
	require.Empty(t, report.Unnamed)
	require.Equal(t, LastQuery{"2026-03-01", dashboard}, report.Metrics[0].LastQuery)
	require.Equal(t, began.UnixMilli(), report.ObservedSince)

	w.query(r, "a")
	w.flush(r)
	w.requireUsed(w.recorder(), "a b", "a")
	w.advance(1)
	w.flush(r)
	require.Empty(t, r.tenants)
	require.Zero(t, r.seen+r.pendingBytes)
}

func TestNothingIsWrittenWithoutNewUses(t *testing.T) {
	w := newWorld(t)
	first, second := w.recorder(), w.recorder()
	for range 3 {
		for _, r := range []*Recorder{first, second} {
			w.query(r, "a")
			w.flush(r)
		}
	}
	require.EqualValues(t, 1, w.puts.Load())
	require.EqualValues(t, 2, w.lists.Load())
}

func TestOverlappingWritesLoseNothing(t *testing.T) {
	w := newWorld(t)
	slow, fast := w.recorder(), w.recorder()
	w.query(slow, "a")
	w.flush(slow)

	w.query(slow, "b")
	w.beforePut = func() {
		w.query(slow, "e")
		for _, name := range []string{"c", "d"} {
			w.query(fast, name)
			w.flush(fast)
		}
	}
	w.flush(slow)
	w.requireUsed(w.recorder(), "a b c d e", "a b c d")

	w.flush(slow)
	w.requireUsed(w.recorder(), "a b c d e", "a b c d e")
	require.Len(t, buckettest.Keys(t, w, prefix, true), 1)
}

func TestConcurrentRecordersConverge(t *testing.T) {
	w := newWorld(t)
	var wg sync.WaitGroup
	shared := w.recorder()
	for i, r := range []*Recorder{w.recorder(), w.recorder(), shared, shared} {
		wg.Go(func() {
			for j := range 20 {
				r.Record("a", dashboard, named(fmt.Sprint("m", i, "_", j)))
				if err := r.Flush(t.Context()); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
	h, err := w.recorder().load(t.Context(), "a")
	require.NoError(t, err)
	require.Len(t, h.uses, 80)
}

func TestInventedTenantLeavesNothing(t *testing.T) {
	w := newWorld(t)
	r := w.recorder()
	r.Record("invented", dashboard, named("a"))
	_, err := r.Report(t.Context(), "other", Request{})
	require.NoError(t, err)
	w.flush(r)
	require.Empty(t, buckettest.Keys(t, w, "", true))
	require.Empty(t, r.tenants)
	require.Zero(t, r.seen+r.pendingBytes)
}

func TestDeletionDuringWriteLeavesNothing(t *testing.T) {
	w := newWorld(t)
	r := w.recorder()
	w.query(r, "a")
	w.flush(r)

	w.query(r, "b")
	w.beforePut = func() {
		owner := w.manifests()
		_, err := owner.MarkTenantDeleted(t.Context(), "a", 0)
		require.NoError(t, err)
		finished, err := tenantdeletion.Purge(t.Context(), w.Bucket, owner, "a", w.clock, nil, nopLog)
		require.NoError(t, err)
		require.True(t, finished)
	}
	w.flush(r)
	require.Nil(t, w.beforePut, "the flush must have written an object")
	require.Empty(t, buckettest.Keys(t, w, prefix, true))
}

func TestUnavailableBucketFailsReportAndKeepsUses(t *testing.T) {
	w := newWorld(t)
	r := w.recorder()
	w.query(r, "a")
	w.listErr = errors.New("connection refused")
	require.Error(t, r.Flush(t.Context()))
	require.Error(t, r.Check())
	_, err := r.Report(t.Context(), "a", Request{})
	require.Equal(t, errkind.Unavailable, errkind.Of(err))

	w.listErr = nil
	w.flush(r)
	require.NoError(t, r.Check())
	w.requireUsed(w.recorder(), "a b", "a")
}

func TestCorruptObjectIsReplacedAndReported(t *testing.T) {
	w := newWorld(t)
	r := w.recorder()
	buckettest.Put(t, w, prefix+"a/x", "garbage")
	require.Len(t, w.requireUsed(r, "a", "").Warnings, 1)
	w.flush(r)

	w.advance(30)
	require.Contains(t, w.requireUsed(w.recorder(), "a", "").Warnings[0], "corrupt on 2026-03-01")
	w.advance(1)
	require.Empty(t, w.requireUsed(w.recorder(), "a", "").Warnings)
}

func TestNewerFormatIsKept(t *testing.T) {
	var data bytes.Buffer
	zw := gzip.NewWriter(&data)
	_, err := io.WriteString(zw, `{"version":2,"uses":"other"}`)
	require.NoError(t, errors.Join(err, zw.Close()))
	w := newWorld(t)
	buckettest.Put(t, w, prefix+"a/x", data.String())

	r := w.recorder()
	w.query(r, "a")
	require.ErrorContains(t, r.Flush(t.Context()), "newer release")
	require.Equal(t, []string{prefix + "a/x"}, buckettest.Keys(t, w, prefix, true))
}

func TestExceededLimitsAreReported(t *testing.T) {
	patterns := func(w *world, r *Recorder, prefix string, n int) {
		for i := range n {
			w.query(r, fmt.Sprintf(`{__name__=~"%s%d.*"}`, prefix, i))
		}
	}
	for name, exceed := range map[string]func(w *world, r *Recorder){
		"patterns in memory": func(w *world, r *Recorder) { patterns(w, r, "p", maxSelectors+1) },
		"patterns in the bucket": func(w *world, r *Recorder) {
			patterns(w, r, "p", maxSelectors)
			w.flush(r)
			require.Empty(t, w.requireUsed(r, "", "").Warnings)
			patterns(w, r, "q", 1)
		},
		"names": func(_ *world, r *Recorder) {
			for i := range maxNames + 1 {
				r.Record("a", dashboard, named(fmt.Sprint("m", i)))
			}
		},
		"bytes of all tenants": func(w *world, r *Recorder) {
			large := named(strings.Repeat("m", 1<<20-entryOverhead-len(dashboard.Name)))
			for i := range memoryBytes / 2 >> 20 {
				r.Record(fmt.Sprint("invented", i), dashboard, large)
			}
			require.Len(t, r.flushEarly, 1)
			w.query(r, "a")
		},
		"tenants": func(w *world, r *Recorder) {
			for i := range maxTenants {
				r.tenants[fmt.Sprint("idle", i)] = &tenantState{}
			}
			w.query(r, "a")
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			r := w.recorder()
			exceed(w, r)
			w.flush(r)
			require.Len(t, w.requireUsed(w.recorder(), "a", "").Warnings, 1)
		})
	}
}

func TestKnownSelectorsDoNotAllocate(t *testing.T) {
	w := newWorld(t)
	r, expr := w.recorder(), w.parse(`sum(rate(a{job="x"}[5m])) / (b + {__name__=~"c.*"})`)
	require.Zero(t, testing.AllocsPerRun(10, func() {
		VisitSelectors(expr, func(matchers []*labels.Matcher) { r.Record("a", dashboard, matchers) })
	}))
}

func FuzzDecode(f *testing.F) {
	h := newHistory()
	h.put(target{byPattern, "a.*"}, use{1, dashboard})
	data, err := json.Marshal(encode(h))
	require.NoError(f, err)
	f.Add(data)
	f.Fuzz(func(t *testing.T, data []byte) {
		var o object
		if json.Unmarshal(data, &o) != nil {
			return
		}
		if h, err := decode(o); err == nil {
			require.False(t, h.merge(h.clone()))
		}
	})
}

func BenchmarkRecordKnownName(b *testing.B) {
	w := newWorld(b)
	r, matchers := New(w, w.manifests(), w, memoryBytes, time.Now, nopLog, nil), named("node_cpu_seconds_total")
	b.ReportAllocs()
	for b.Loop() {
		r.Record("a", dashboard, matchers)
	}
}

package ruler

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"math"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/rulefmt"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/cputime"
)

// stubBackend implements all dependencies of a Ruler. It holds the rules of many tenants as JSON
// until Sets is called, and returns at most one series per query.
type stubBackend struct {
	stored [][]byte
	sets   map[string]*rulestore.Set
}

// Queryable implements Store. It returns no stored alert state.
func (w *stubBackend) Queryable(string) storage.Queryable {
	return storage.QueryableFunc(func(int64, int64) (storage.Querier, error) { return storage.NoopQuerier(), nil })
}

// Sets implements Source.
func (w *stubBackend) Sets(context.Context) (map[string]*rulestore.Set, error) {
	for _, data := range w.stored {
		set := new(rulestore.Set)
		if err := json.Unmarshal(data, set); err != nil {
			return nil, err
		}
		w.sets[set.Tenant] = set
	}
	w.stored = nil
	return w.sets, nil
}

func (w *stubBackend) Owns(string) bool                       { return true }
func (w *stubBackend) EvaluatedUpTo() time.Time               { return time.Time{} }
func (w *stubBackend) Announce(time.Time)                     {}
func (w *stubBackend) Notify(string, string, ...*rules.Alert) {}

var benchLimits = &tenant.Limits{Values: tenant.Values{RuleQueryOffset: time.Minute, MaxAlertsPerRule: 1000}}

func (w *stubBackend) For(string) *tenant.Limits            { return benchLimits }
func (w *stubBackend) Appendable(string) storage.Appendable { return w }

func (w *stubBackend) CreatedAt() time.Time                               { return time.Time{} }
func (w *stubBackend) GroupProgress(context.Context) map[string]time.Time { return nil }

// WriteStatus implements Cluster. It never reports an outage.
func (w *stubBackend) WriteStatus(context.Context, bool) []writestatus.Report {
	return []writestatus.Report{{Uptime: math.MaxInt64}}
}

// QueryRule implements Store. It returns one series for every recording rule and for a tenth of the
// alerting rules.
func (w *stubBackend) QueryRule(
	ctx context.Context, _ string, _ []string, expr string, at time.Time,
) (promql.Vector, []string, error) {
	if rules.FromOriginContext(ctx).Kind == rules.KindAlerting && !strings.Contains(expr, `7",tenant=`) {
		return nil, nil, nil
	}
	return promql.Vector{{Metric: labels.FromStrings("job", "node"), T: at.UnixMilli(), F: 1}}, nil, nil
}

// Appender implements storage.Appendable.
func (w *stubBackend) Appender(context.Context) storage.Appender { return discardAppender{} }

// discardAppender is a storage.Appender that discards all samples.
type discardAppender struct{ storage.Appender }

func (discardAppender) SetOptions(*storage.AppendOptions) {}
func (discardAppender) Commit() error                     { return nil }
func (discardAppender) Append(storage.SeriesRef, labels.Labels, int64, float64) (storage.SeriesRef, error) {
	return 0, nil
}

// newStubBackend returns a backend with the given total number of rule groups, spread over 100
// tenants. Each group has 10 rules, and every fourth rule is an alerting rule.
func newStubBackend(tb testing.TB, groups int) *stubBackend {
	w := &stubBackend{sets: map[string]*rulestore.Set{}}
	for t := range 100 {
		set := &rulestore.Set{Tenant: fmt.Sprintf("tenant-%d", t), Version: 1}
		for g := range groups / 100 {
			group := rulestore.Group{Namespace: "rules", RuleGroup: rulefmt.RuleGroup{Name: fmt.Sprintf("group-%d", g)}}
			for r := range 10 {
				rule := rulefmt.Rule{
					Record: fmt.Sprintf("job:requests_%d:rate5m", r),
					Expr: fmt.Sprintf("sum by(job) (rate(http_requests_total{group=\"%d\",tenant=\"%d\"}[5m])) > %d",
						g, t, r),
				}
				if r%4 == 0 {
					rule.Alert, rule.Record, rule.For = fmt.Sprintf("Requests%d", r), "", model.Duration(5*time.Minute)
					rule.Labels = map[string]string{"severity": "page"}
					rule.Annotations = map[string]string{
						"summary": fmt.Sprintf("{{ $labels.job }} has more than %d requests in %d", r, g),
					}
				}
				group.Rules = append(group.Rules, rule)
			}
			set.Groups = append(set.Groups, group)
		}
		data, err := json.Marshal(set)
		require.NoError(tb, err)
		w.stored = append(w.stored, data)
	}
	return w
}

// BenchmarkStart starts a ruler with 10,000 groups of 10 rules. It reports the wall time and CPU
// time until all groups have caught up. That includes reading the definitions, repeating the last
// completed evaluation and running one missed evaluation. It also reports the memory usage of the
// whole process afterwards, including the definitions.
func BenchmarkStart(b *testing.B) {
	for range b.N {
		took, cpu, heap, stacks := measureStart(b, 10_000)
		b.ReportMetric(took, "start-s")
		b.ReportMetric(cpu, "start-CPU-s")
		b.ReportMetric(heap/1e6, "heap-MB")
		b.ReportMetric(stacks/1e6, "stacks-MB")
	}
}

// TestMemoryPerGroup checks the memory usage per rule group, with a tenth of the groups of
// BenchmarkStart.
func TestMemoryPerGroup(t *testing.T) {
	const groups = 1000
	_, _, heap, stacks := measureStart(t, groups)
	require.Less(t, (heap+stacks)/groups, 30_000.)
}

func measureStart(tb testing.TB, groups int) (seconds, cpu, heap, stacks float64) {
	w, dir := newStubBackend(tb, groups), tb.TempDir()
	require.NoError(tb, (&announcedProgress{ownUpTo: time.Now().Add(-time.Hour)}).save(dir))
	start, cpu := time.Now(), cputime.Used().Seconds()
	r, err := New(Config{EvaluationInterval: time.Hour}, Options{Dir: dir}, w, w, w, w, w, time.Now,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(tb, err)
	s := r.Service()
	require.NoError(tb, s.Start(tb.Context()))
	defer func() { require.NoError(tb, s.Stop()) }()
	require.Eventually(tb, func() bool { return r.caughtUp(groups) }, 5*time.Minute, 10*time.Millisecond)
	seconds, cpu = time.Since(start).Seconds(), cputime.Used().Seconds()-cpu
	runtime.GC()
	runtime.GC() // The first collection does not free objects in sync.Pools.
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	return seconds, cpu, float64(memory.HeapAlloc), float64(memory.StackInuse)
}

// caughtUp reports whether the ruler runs the given number of groups and no evaluation is due.
func (r *Ruler) caughtUp(groups int) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := r.now()
	for _, g := range r.groups {
		if g.upTo(now).Before(now) {
			return false
		}
	}
	return len(r.groups) == groups
}

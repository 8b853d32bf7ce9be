package ruler

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"log/slog"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/rules"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/util/teststorage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/writestatus"
	"github.com/duramendb/duramen/ruler/crashloop"
	"github.com/duramendb/duramen/ruler/rulestore"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// joinDuration is how long a new member owns no rule groups.
	joinDuration = time.Second
	// failureDetectionDelay is how long a dead member still counts as alive. joinDetectionDelay is
	// how long the other members take to notice a new member.
	failureDetectionDelay = 30 * time.Second
	joinDetectionDelay    = 3 * time.Second
	testTenant            = "acme"
	testURL               = "http://duramen.example"
	queryOffset           = 10 * time.Second
	// hangingExpr is an expression whose query blocks until it times out.
	hangingExpr = "vector(-1)"
	// slowSuffix ends an expression whose query takes slowQueryTime.
	slowSuffix    = " * 1"
	slowQueryTime = 6 * time.Second
	// failingExpr is an expression whose query always fails with a retryable error.
	failingExpr = "vector(-2)"
	// crashingExpr is like hangingExpr, but also sets testEnv.lowMemory.
	crashingExpr = "vector(-3)"
)

// testEnv simulates a cluster of rulers that share one store, in fake time. The TSDB, the PromQL
// engine and the rules are real.
type testEnv struct {
	t      *testing.T
	db     *teststorage.TestStorage
	engine *promql.Engine
	start  time.Time
	disks  string

	accounts       *memaccount.Accounts
	notifier       Notifier // replaces the recording of sent alerts
	selfMonitoring string
	created        time.Time
	statesErr      error // Queryable returns it, but QueryRule works

	parser                   parser.Parser
	lowMemory, rulesDisabled atomic.Bool

	gaps         map[string][]string // by expression
	beforeStates func()              // called before the stored state of alerts is read
	stateGap     error               // the warning of Queryable, or nil

	mu              sync.Mutex
	storeDown       bool // all queries and writes fail
	writesFail      bool // only writes of rule results fail
	unavailableExpr string
	blockedExpr     string
	rulesUnreadable bool
	distributor     testDistributor
	externalLabels  labels.Labels
	set             *rulestore.Set
	members         []*member
	sent            []sentAlert
}

type sentAlert struct {
	at time.Time
	*rules.Alert
}

// newTestEnv returns an environment with samples of the metric "load" from 30 minutes before the
// start to 90 minutes after it. Queries do not see samples that are later than their evaluation
// time.
func newTestEnv(t *testing.T) *testEnv {
	w := &testEnv{
		t:     t,
		db:    teststorage.New(t),
		start: time.Now(),
		disks: t.TempDir(),
		set:   &rulestore.Set{Tenant: testTenant, Version: 1},
	}
	w.created = w.start.Add(-time.Hour)
	w.distributor = testDistributor{upSince: w.created, tracker: &writestatus.Tracker{}}
	w.engine = promql.NewEngine(promql.EngineOpts{
		MaxSamples: 1e6, Timeout: time.Minute, Parser: parser.NewParser(parser.Options{}),
	})
	t.Cleanup(func() { require.NoError(t, w.engine.Close()) })
	app := w.db.Appender(t.Context())
	for job := range 3 {
		for s := -1800; s < 5400; s += 5 {
			// Each job is above 50 for some minutes and absent for other minutes.
			minute := s/60 + 30 + 7*job
			if minute%17 < 2 {
				continue
			}
			lset := labels.FromStrings("__name__", "load", "job", string(rune('a'+job)))
			_, err := app.Append(0, lset, w.start.Add(time.Duration(s)*time.Second).UnixMilli(),
				float64(minute%13*8+s%7))
			require.NoError(t, err)
		}
	}
	require.NoError(t, app.Commit())
	w.accounts = newAccounts(1 << 30)
	t.Cleanup(func() { require.Empty(t, w.accounts.Usage(testTenant), "stopped rulers must hold no memory") })
	t.Cleanup(w.stopAll)
	return w
}

// dir returns a new empty directory.
func (w *testEnv) dir() string {
	dir, err := os.MkdirTemp(w.disks, "")
	require.NoError(w.t, err)
	return dir
}

// results returns all samples that rules have written, one per line.
func (w *testEnv) results() string {
	q, err := w.db.Querier(0, 1<<62)
	require.NoError(w.t, err)
	defer q.Close()
	set := q.Select(w.t.Context(), true, nil, labels.MustNewMatcher(labels.MatchNotEqual, "__name__", "load"))
	var b strings.Builder
	for set.Next() {
		it := set.At().Iterator(nil)
		for it.Next() == chunkenc.ValFloat {
			at, v := it.At()
			fmt.Fprintf(&b, "%s %s %v\n", set.At().Labels(), time.UnixMilli(at).Sub(w.start), v)
		}
		require.NoError(w.t, it.Err())
	}
	require.NoError(w.t, set.Err())
	return b.String()
}

// define replaces the tenant's rule groups and signals the change to all rulers.
func (w *testEnv) define(groups ...rulestore.Group) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.set = &rulestore.Set{Tenant: testTenant, Version: w.set.Version + 1, Groups: groups}
	for _, m := range w.members {
		m.ruler.RulesChanged()
	}
}

// setStoreDown makes the store unavailable or available.
func (w *testEnv) setStoreDown(down bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.storeDown = down
}

func (w *testEnv) setWritesFail(fail bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.writesFail = fail
}

// setUnavailableExpr makes the queries of one expression fail with a retryable error.
func (w *testEnv) setUnavailableExpr(expr string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unavailableExpr = expr
}

// setBlockedExpr makes the new queries of one expression block until they time out.
func (w *testEnv) setBlockedExpr(expr string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.blockedExpr = expr
}

// member is a simulated ruler process. It implements the Ruler's dependencies on top of the shared
// testEnv.
type member struct {
	*testEnv

	name, dir     string
	ruler         *Ruler
	service       *service.Service
	joined, died  time.Time
	announcedUpTo time.Time
}

// startMember starts a ruler. It replaces the ring member with the same name, if any, and inherits
// that member's announced progress.
func (w *testEnv) startMember(name, dir string) *member {
	m := &member{testEnv: w, name: name, dir: dir, joined: time.Now()}
	var err error
	cfg := Config{EvaluationInterval: time.Minute}
	opts := Options{
		Dir:                  dir,
		Accounts:             w.accounts,
		Parser:               w.parser,
		Process:              crashloop.Process{LowMemory: w.lowMemory.Load},
		SelfMonitoringTenant: w.selfMonitoring,
		ExternalURL: func() string {
			return testURL
		},
	}
	m.ruler, err = New(cfg, opts, m, m, m, cmp.Or[Notifier](w.notifier, m), m, time.Now,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(w.t, err)
	m.service = m.ruler.Service()
	w.mu.Lock()
	if i := slices.IndexFunc(w.members, func(old *member) bool { return old.name == name }); i >= 0 {
		m.announcedUpTo = w.members[i].announcedUpTo
		w.members = slices.Delete(w.members, i, i+1)
	}
	w.members = append(w.members, m)
	w.mu.Unlock()
	require.NoError(w.t, m.service.Start(w.t.Context()))
	return m
}

// kill simulates a crash. The ruler neither announces nor saves its final progress.
func (m *member) kill() {
	file := filepath.Join(m.dir, "progress.json")
	progress, err := os.ReadFile(file)
	m.mu.Lock()
	m.died = time.Now()
	m.mu.Unlock()
	require.NoError(m.t, m.service.Stop())
	if errors.Is(err, os.ErrNotExist) {
		require.NoError(m.t, os.RemoveAll(file))
		return
	}
	require.NoError(m.t, err)
	require.NoError(m.t, os.WriteFile(file, progress, 0o600))
}

// stop shuts the ruler down gracefully.
func (m *member) stop() {
	require.NoError(m.t, m.service.Stop())
	m.mu.Lock()
	defer m.mu.Unlock()
	m.died = time.Now()
}

// Sets implements Source.
func (m *member) Sets(context.Context) (map[string]*rulestore.Set, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.rulesUnreadable {
		return nil, errors.New("bucket unavailable")
	}
	return map[string]*rulestore.Set{testTenant: m.set}, nil
}

// Owns implements Cluster. Among the members that m considers alive, the member with the highest
// hash owns the key.
func (m *member) Owns(key string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	if now.Sub(m.joined) < joinDuration {
		return false
	}
	owner := m
	for _, other := range m.members {
		known := now.Sub(other.joined) >= joinDetectionDelay &&
			(other.died.IsZero() || now.Sub(other.died) < failureDetectionDelay)
		if known && cmp.Compare(hashOf(other.name+key), hashOf(owner.name+key)) > 0 {
			owner = other
		}
	}
	return owner == m
}

func hashOf(s string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(s))
	return h.Sum64() * 0x9e3779b97f4a7c15
}

// EvaluatedUpTo implements Cluster.
func (m *member) EvaluatedUpTo() time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()
	var earliest time.Time
	for _, other := range m.members {
		if other != m && !other.announcedUpTo.IsZero() && (earliest.IsZero() || other.announcedUpTo.Before(earliest)) {
			earliest = other.announcedUpTo
		}
	}
	return earliest
}

// Announce implements Cluster.
func (m *member) Announce(upTo time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.died.IsZero() {
		m.announcedUpTo = upTo
	}
}

// storeError simulates the latency of a store request, and returns the error with which the request
// fails, if any.
func (m *member) storeError(ctx context.Context) error {
	if err := service.Wait(ctx, 20*time.Millisecond); err != nil {
		return err
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case !m.died.IsZero():
		return errkind.New(errkind.Canceled, "dead")
	case m.storeDown:
		return errkind.New(errkind.Unavailable, "no quorum")
	default:
		return nil
	}
}

// QueryRule implements Store.
func (m *member) QueryRule(
	ctx context.Context, _ string, _ []string, expr string, at time.Time,
) (promql.Vector, []string, error) {
	if err := m.storeError(ctx); err != nil {
		return nil, nil, err
	}
	if err := readDeltas(ctx); err != nil {
		return nil, nil, err
	}
	if strings.HasSuffix(expr, slowSuffix) {
		if err := service.Wait(ctx, slowQueryTime); err != nil {
			return nil, nil, err
		}
	}
	if expr == crashingExpr {
		m.lowMemory.Store(true)
	}
	m.mu.Lock()
	blocked := expr == hangingExpr || expr == crashingExpr || expr == m.blockedExpr
	unavailable := expr == failingExpr || expr == m.unavailableExpr
	m.mu.Unlock()
	if blocked {
		<-ctx.Done()
		return nil, nil, ctx.Err()
	}
	if unavailable {
		return nil, nil, errkind.New(errkind.Unavailable, "no bucket")
	}
	result, err := rules.EngineQueryFunc(m.engine, m.db)(ctx, expr, at)
	return result, m.gaps[expr], errkind.Wrap(errkind.Unprocessable, err)
}

// Queryable implements Store.
func (m *member) Queryable(string) storage.Queryable {
	return storage.QueryableFunc(func(mint, maxt int64) (storage.Querier, error) {
		if err := m.storeError(m.t.Context()); err != nil {
			return nil, err
		}
		if m.beforeStates != nil {
			m.beforeStates()
		}
		if m.statesErr != nil {
			return nil, m.statesErr
		}
		if m.stateGap != nil {
			return warningQuerier{storage.NoopQuerier(), m.stateGap}, nil
		}
		return m.db.Querier(mint, maxt)
	})
}

// Appendable implements Store.
func (m *member) Appendable(string) storage.Appendable { return m }

// Appender implements storage.Appendable.
func (m *member) Appender(ctx context.Context) storage.Appender {
	return &inOrderAppender{Appender: m.db.Appender(ctx), member: m, ctx: ctx}
}

// inOrderAppender drops samples that are not newer than the latest sample of their series, as
// ingesters do for rule results.
type inOrderAppender struct {
	storage.Appender

	member  *member
	dropped bool
	ctx     context.Context //nolint:containedctx // Commit has no context parameter
}

func (a *inOrderAppender) Append(
	ref storage.SeriesRef, lset labels.Labels, t int64, v float64,
) (storage.SeriesRef, error) {
	ref, err := a.Appender.Append(ref, lset, t, v)
	if errors.Is(err, storage.ErrOutOfOrderSample) || errors.Is(err, storage.ErrDuplicateSampleForTimestamp) {
		a.dropped = a.dropped || !value.IsStaleNaN(v)
		return 0, nil
	}
	return ref, err
}

func (a *inOrderAppender) Commit() error {
	if err := a.member.storeError(a.ctx); err != nil {
		return errors.Join(err, a.Rollback())
	}
	a.member.mu.Lock()
	fail := a.member.writesFail
	a.member.mu.Unlock()
	if fail {
		return errors.Join(errkind.New(errkind.Unavailable, "disk full"), a.Rollback())
	}
	if err := a.Appender.Commit(); err != nil || !a.dropped {
		return err
	}
	return errkind.Wrap(errkind.Unprocessable, storage.ErrOutOfOrderSample)
}

// Notify implements Notifier.
func (m *member) Notify(_, _ string, alerts ...*rules.Alert) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, alert := range alerts {
		if m.died.IsZero() {
			m.sent = append(m.sent, sentAlert{time.Now(), alert})
		}
	}
}

// For implements tenant.LimitsSource.
func (m *member) For(string) *tenant.Limits {
	m.mu.Lock()
	defer m.mu.Unlock()
	return &tenant.Limits{
		Values: tenant.Values{
			RuleQueryOffset: queryOffset, MaxAlertsPerRule: 100, RulesDisabled: m.rulesDisabled.Load(),
		},
		ExternalLabels: m.externalLabels, RuleSourceTenants: tenant.Patterns{"*"},
	}
}

// sleep advances the fake time by d.
func (w *testEnv) sleep(d time.Duration) { require.NoError(w.t, service.Wait(w.t.Context(), d)) }

// member returns the member with the given name.
func (w *testEnv) member(name string) *member {
	return w.members[slices.IndexFunc(w.members, func(m *member) bool { return m.name == name })]
}

// owner returns the live member that owns the named rule group.
func (w *testEnv) owner(name string) *member {
	for _, m := range w.members {
		if m.died.IsZero() && m.Owns(testTenant+"\x00ns\x00"+name) {
			return m
		}
	}
	w.t.Fatalf("no ruler owns group %s", name)
	return nil
}

// stopAll stops all running members.
func (w *testEnv) stopAll() {
	for _, m := range slices.Clone(w.members) {
		if m.died.IsZero() {
			m.stop()
		}
	}
}

// differences returns up to 16 lines that occur in only one of want and got.
func differences(want, got string) string {
	lines := func(s string) map[string]bool {
		m := map[string]bool{}
		for line := range strings.Lines(s) {
			m[line] = true
		}
		return m
	}
	var out []string
	w, g := lines(want), lines(got)
	for line := range maps.Keys(w) {
		if !g[line] {
			out = append(out, "missing: "+line)
		}
	}
	for line := range maps.Keys(g) {
		if !w[line] {
			out = append(out, "wrong:   "+line)
		}
	}
	slices.SortFunc(out, func(a, b string) int { return cmp.Compare(a[9:], b[9:]) })
	return strings.Join(out[:min(len(out), 16)], "")
}

// CreatedAt implements Cluster.
func (m *member) CreatedAt() time.Time { return m.created }

var errNoBucket = errkind.New(errkind.Unavailable, "no bucket")

package querier

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/querier/api"
	"github.com/duramendb/duramen/querier/engine"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenantID = querytest.TenantID

var (
	nopLog     = slog.New(slog.DiscardHandler)
	now        = querytest.Now()
	defaultCut = now.Add(-11 * time.Hour).UnixMilli()
	matchAll   = labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".+")
)

// noLimits disables all per-tenant limits.
var noLimits = tenant.StaticLimits(tenant.Values{})

func clock() time.Time { return now }

// testSetup holds the first two arguments of New.
type testSetup struct {
	Config
	Options
}

func testConfig(t testing.TB) testSetup {
	t.Helper()
	return testSetup{Config: Config{
		EnableArrayEvaluation: true,
		Timeout:               time.Minute, MaxSamples: 50_000_000, LookbackDelta: 5 * time.Minute, MaxConcurrent: 4,
	}}
}

// These constants repeat unexported memory estimates of package engine and limits of package api.
const (
	sampleBytes, seriesBytes, sourceBytes        = 32, 200, 120
	stringBytes, bucketBytes, readSampleBytes    = 48, 120, 100
	maxSelectors, maxSelectorBytes, maxFormBytes = 100, 16 << 10, 10 << 20
)

// stack is a Querier with the registry of its metrics.
type stack struct {
	*Querier
	reg *prometheus.Registry
}

// newStack is like New, with a new registry.
func newStack(
	cfg testSetup, recent tiered.Recent, extras api.Extras, store tiered.Store, manifests Manifests,
	limits tenant.LimitsSource, now func() time.Time, log *slog.Logger,
) (*stack, error) {
	reg := prometheus.NewRegistry()
	q, err := New(cfg.Config, cfg.Options, recent, extras, store, manifests, limits, now, log, reg)
	return &stack{q, reg}, err
}

// newQuerier returns a stack with testConfig that considers the manifest of tenantID up to date.
func newQuerier(t testing.TB, recent tiered.Recent, store tiered.Store, manifests Manifests) *stack {
	t.Helper()
	q, err := newStack(testConfig(t), recent, &tsdbExtras{t: t}, store, manifests, noLimits, clock, nopLog)
	require.NoError(t, err)
	if fake, ok := manifests.(*querytest.Manifests); ok {
		fake.Prime(func() {
			_, err := q.storage.Deletions(t.Context(), tenantID, 0, 0)
			require.NoError(t, err)
		})
	}
	return q
}

// metrics returns the series of the counter or gauge duramen_querier_<name>, keyed by their
// concatenated label values.
func (q *stack) metrics(t testing.TB, name string) map[string]float64 {
	t.Helper()
	families, err := q.reg.Gather()
	require.NoError(t, err)
	values := map[string]float64{}
	for _, family := range families {
		if family.GetName() != "duramen_querier_"+name {
			continue
		}
		for _, m := range family.GetMetric() {
			key := ""
			for _, l := range m.GetLabel() {
				key += l.GetValue()
			}
			values[key] = m.GetCounter().GetValue() + m.GetGauge().GetValue()
		}
	}
	return values
}

// metric returns the value of duramen_querier_<name>, which must exist and have no labels.
func (q *stack) metric(t testing.TB, name string) float64 {
	t.Helper()
	values := q.metrics(t, name)
	require.Contains(t, values, "", name)
	return values[""]
}

// takeSlot waits for a query slot. If the error is nil, the caller must call release.
func (q *stack) takeSlot(ctx context.Context, id string) (release func(), err error) {
	query := q.NewQuery(engine.Options{})
	return query.Release, query.Admit(ctx, id)
}

// takeRemoteReadSlot is like takeSlot for a remote read of recent samples.
func (q *stack) takeRemoteReadSlot(ctx context.Context, id string) (release func(), err error) {
	return q.AdmitRemoteRead(ctx, id, now.UnixMilli())
}

// takeLargeSlot takes a slot for a large query by failing once with too many samples.
func (q *stack) takeLargeSlot(ctx context.Context, id string) (release func(), err error) {
	query := q.NewQuery(engine.Options{})
	if err := query.Admit(ctx, id); err != nil {
		return nil, err
	}
	var next error = promql.ErrTooManySamples("test")
	return query.Release, query.Retry(ctx, now.UnixMilli(), nil, func() (err error) {
		err, next = next, nil
		return err
	})
}

// requireNoneRunning checks that no query holds or waits for a concurrency slot.
func requireNoneRunning(t testing.TB, q *stack) {
	t.Helper()
	for _, name := range []string{
		"running_queries", "running_large_queries", "running_remote_reads", "queued_queries", "running_rule_queries",
		"queued_rule_queries",
	} {
		require.Zero(t, q.metric(t, name), name)
	}
}

func tenantContext(t testing.TB, id string) context.Context {
	t.Helper()
	return tenant.WithID(t.Context(), id)
}

const hour = int64(time.Hour / time.Millisecond)

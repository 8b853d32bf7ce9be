package engine

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenantID = querytest.TenantID

const hour = int64(time.Hour / time.Millisecond)

var (
	nopLog = slog.New(slog.DiscardHandler)
	now    = querytest.Now()
)

// noLimits disables all per-tenant limits.
var noLimits = tenant.StaticLimits(tenant.Values{})

func clock() time.Time { return now }

func tenantContext(t testing.TB, id string) context.Context {
	t.Helper()
	return tenant.WithID(t.Context(), id)
}

// testSetup holds the first two arguments of New.
type testSetup struct {
	Config
	Resources
}

func testConfig() testSetup {
	return testSetup{Config: Config{
		EnableArrayEvaluation: true, Timeout: time.Minute, LookbackDelta: 5 * time.Minute,
		MaxSamples: 50_000_000, MaxConcurrent: 4,
	}}
}

// newEngineWith returns an engine over a new Storage.
func newEngineWith(
	cfg testSetup, recent tiered.Recent, store tiered.Store, manifests tiered.Manifests, limits tenant.LimitsSource,
) *Engine {
	s := tiered.New(tiered.Options{LookbackDelta: cfg.LookbackDelta}, recent, store, manifests, limits,
		clock, nopLog, nil)
	return New(cfg.Config, cfg.Resources, s, limits, clock, nopLog, nil)
}

// newEngine returns an engine with testConfig that considers the manifest of tenantID up to date.
func newEngine(t testing.TB, recent tiered.Recent, store tiered.Store, manifests tiered.Manifests) *Engine {
	t.Helper()
	e := newEngineWith(testConfig(), recent, store, manifests, noLimits)
	if fake, ok := manifests.(*querytest.Manifests); ok {
		fake.Prime(func() {
			_, err := e.storage.Deletions(t.Context(), tenantID, 0, 0)
			require.NoError(t, err)
		})
	}
	return e
}

// requireNoneRunning checks that no query holds or waits for a concurrency slot.
func requireNoneRunning(t testing.TB, q *Engine) {
	t.Helper()
	for _, running := range []prometheus.Collector{
		q.metrics.running, q.metrics.large, q.metrics.reads, q.metrics.waiting, q.metrics.rules, q.metrics.waitingRules,
	} {
		require.Zero(t, testutil.ToFloat64(running))
	}
}

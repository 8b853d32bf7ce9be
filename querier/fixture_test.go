package querier

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenantID = querytest.TenantID

var (
	nopLog     = slog.New(slog.DiscardHandler)
	now        = querytest.Now()
	usualCut   = now.Add(-recentRange).UnixMilli()
	everything = labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".+")
)

// noLimits is what all tenants have where a test is about something else.
var noLimits = tenant.StaticLimits(tenant.Values{})

func clock() time.Time { return now }

func testConfig(t testing.TB) Config {
	t.Helper()
	return Config{
		Leaves:  true,
		Timeout: time.Minute, MaxSamples: 50_000_000, LookbackDelta: 5 * time.Minute, MaxConcurrent: 4,
		RemoteReadSampleLimit: 50_000_000, RemoteReadConcurrentLimit: 10, RemoteReadMaxBytesInFrame: 40 << 20,
	}
}

func newQuerier(t testing.TB, recent Recent, store Store, manifests Manifests) *Querier {
	t.Helper()
	q, err := New(testConfig(t), recent, &tsdbExtras{t: t}, store, manifests, noLimits, clock, nopLog, nil)
	require.NoError(t, err)
	looked(q, tenantID)
	return q
}

// requireNoneRunning checks that all permits have been given back.
func requireNoneRunning(t testing.TB, q *Querier) {
	t.Helper()
	for _, running := range []prometheus.Collector{q.metrics.running, q.metrics.large, q.metrics.reads, q.metrics.waiting, q.metrics.rules, q.metrics.waitingRules} {
		require.Zero(t, testutil.ToFloat64(running))
	}
}

// looked makes q believe that it has just compared the manifest of a tenant with the bucket.
func looked(q *Querier, id string) {
	q.manifests.query(id, q.now())
	q.manifests.change(id, func(k *knownManifest) { k.refreshed, k.version = q.now(), 1 })
}

func as(t testing.TB, id string) context.Context {
	t.Helper()
	return tenant.WithID(t.Context(), id)
}

const hour = int64(time.Hour / time.Millisecond)

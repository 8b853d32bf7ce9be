package promql

import (
	"context"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/promqltest"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/querier"
	"github.com/duramendb/duramen/tenant"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// skippedByDefault maps each upstream script that needs start timestamps to the reason for skipping
// it. No script is skipped if start timestamps are enabled.
var skippedByDefault = map[string]string{
	"testdata/start_timestamps.test": "start timestamps are dropped by default, as in Prometheus",
}

// suite wraps testing.T to skip selected upstream scripts and to count the scripts that run.
type suite struct {
	*testing.T
	skipped map[string]string
	ran     *int
}

// Run runs a script as a subtest, unless the script is listed in s.skipped.
func (s suite) Run(name string, f func(*testing.T)) bool {
	return s.T.Run(strings.TrimPrefix(name, "testdata/"), func(t *testing.T) {
		if reason, ok := s.skipped[name]; ok {
			t.Skip(reason)
		}
		*s.ran++
		f(t)
	})
}

// TestUpstreamSuite checks that Duramen has the same PromQL semantics as Prometheus. It runs the
// upstream test scripts with the querier's engine, on samples stored in both the head and the
// bucket.
func TestUpstreamSuite(t *testing.T) {
	all := 0
	t.Run("start timestamps", func(t *testing.T) { all = runSuite(t, true, nil) })
	t.Run("default", func(t *testing.T) {
		require.Equal(t, all, runSuite(t, false, skippedByDefault)+len(skippedByDefault),
			"every skipped script must exist")
	})
}

// runSuite runs the upstream scripts and returns the number of scripts that ran.
func runSuite(t *testing.T, startTimestamps bool, skipped map[string]string) (ran int) {
	var cfg querier.Config
	setDefaults(t, &cfg)
	cfg.EnablePromQLExperimentalFunctions, cfg.EnablePromQLExtendedRangeSelectors = true, true
	cfg.EnablePromQLFillModifiers, cfg.EnablePromQLDelayedNameRemoval = true, true
	values := tenant.DefaultValues()
	values.StartTimestamps = startTimestamps
	q, err := querier.New(cfg, nil, nil, nil, nil, tenant.StaticLimits(values), time.Now,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	var reads atomic.Int64
	engine := tenantEngine{q.Engine}
	promqltest.RunBuiltinTestsWithStorage(suite{t, skipped, &ran}, engine, func(t testing.TB) storage.Storage {
		return newStack(t, startTimestamps, &reads)
	})
	require.Positive(t, reads.Load(), "no chunk was read from the bucket, so the suite covered only the head")
	return ran
}

// tenantEngine sets the tenant of each query, because the tenant's limits select the PromQL engine.
type tenantEngine struct{ promql.QueryEngine }

func (e tenantEngine) NewInstantQuery(
	ctx context.Context, q storage.Queryable, opts promql.QueryOpts, qs string, ts time.Time,
) (promql.Query, error) {
	return e.QueryEngine.NewInstantQuery(tenant.WithID(ctx, tenantID), q, opts, qs, ts)
}

func (e tenantEngine) NewRangeQuery(
	ctx context.Context, q storage.Queryable, opts promql.QueryOpts, qs string, start, end time.Time,
	step time.Duration,
) (promql.Query, error) {
	return e.QueryEngine.NewRangeQuery(tenant.WithID(ctx, tenantID), q, opts, qs, start, end, step)
}

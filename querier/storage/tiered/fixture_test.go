package tiered

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/test/querytest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const tenantID = querytest.TenantID

const hour = int64(time.Hour / time.Millisecond)

var (
	nopLog     = slog.New(slog.DiscardHandler)
	now        = querytest.Now()
	defaultCut = now.Add(-recentRange).UnixMilli()
	matchAll   = labels.MustNewMatcher(labels.MatchRegexp, labels.MetricName, ".+")
)

// noLimits disables all per-tenant limits.
var noLimits = tenant.StaticLimits(tenant.Values{})

func clock() time.Time { return now }

func tenantContext(t testing.TB, id string) context.Context {
	t.Helper()
	return tenant.WithID(t.Context(), id)
}

// newStorage returns a Storage that considers the manifest of tenantID up to date.
func newStorage(t testing.TB, recent Recent, store Store, manifests Manifests) *Storage {
	t.Helper()
	s := New(Options{}, recent, store, manifests, noLimits, clock, nopLog, nil)
	s.manifests.recordQuery(tenantID, now)
	s.manifests.update(tenantID, func(k *manifestState) { k.refreshed, k.version = now, 1 })
	return s
}

// queryable returns the queriers of a Storage, without memory limits.
type queryable struct{ *Storage }

func (s queryable) Querier(mint, maxt int64) (storage.Querier, error) {
	return s.NewQuerier(mint, maxt, unlimited{}, false), nil
}

func (s queryable) ChunkQuerier(mint, maxt int64) (storage.ChunkQuerier, error) {
	return chunkQuerier{s.NewQuerier(mint, maxt, unlimited{}, false)}, nil
}

type chunkQuerier struct{ *Querier }

func (q chunkQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, matchers ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return q.SelectChunks(ctx, sorted, hints, matchers...)
}

// unlimited is an Accountant without limits.
type unlimited struct{}

func (unlimited) CountSeries(storage.ChunkSeries) error                         { return nil }
func (unlimited) HoldSeries(storage.ChunkSeries) error                          { return nil }
func (unlimited) LimitLabelHints(hints *storage.LabelHints) *storage.LabelHints { return hints }
func (unlimited) HoldStrings(_, _ []string) error                               { return nil }
func (unlimited) Checkpoint() func()                                            { return func() {} }

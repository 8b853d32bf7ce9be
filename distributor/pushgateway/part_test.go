package pushgateway

import (
	"context"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/distributor"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
	"github.com/duramendb/duramen/test/leasecheck"
)

// mixedSet is a storage.SeriesSet with a push time and a wide series in each of 100 groups, and the
// remaining wide series in one of these groups.
type mixedSet struct{ groupSet }

func (s *mixedSet) At() storage.Series {
	if s.n < 100 {
		return s.groupSet.At()
	}
	name, key := strconv.Itoa(s.n)+strings.Repeat("x", 1000), strconv.Itoa(min(s.n-100, 99))
	lset := labels.FromStrings(labels.MetricName, name, groupLabel, key)
	return storage.NewListSeries(lset, chunks.GenerateSamples(0, 1))
}

type observingPusher func(*ingesterapi.Batch)

func (f observingPusher) Push(_ context.Context, _ string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	f(b)
	r.Floats = len(b.Floats)
	return nil
}

func TestRepetitionIsCompleteWithinAnyAccount(t *testing.T) {
	const series = 2000
	for _, limit := range []int64{1, 2 << 20, 1 << 30} {
		log, limits := slog.New(slog.DiscardHandler), tenant.StaticLimits(tenant.Values{})
		accounts := leasecheck.Accounts(t, memaccount.Config{StateBytes: 1 << 30, DefaultLimit: limit})
		memory := leasecheck.Limiter(t, 1<<30)
		written, peak := map[string]bool{}, int64(0)
		pusher := observingPusher(func(b *ingesterapi.Batch) {
			peak = max(peak, accounts.Usage("t")[memaccount.Pushgateway.String()])
			for _, s := range b.Series {
				require.False(t, written[s.Labels.String()])
				written[s.Labels.String()] = true
			}
		})
		d, err := distributor.New(distributor.Config{}, distributor.Options{}, pusher, limits, memory, log, nil)
		require.NoError(t, err)
		scan := func(
			_ context.Context, _ string, _, _ int64, _ *labels.Matcher, f func(storage.SeriesSet) error,
		) error {
			return f(&mixedSet{groupSet{storage.EmptySeriesSet(), series}})
		}

		g := New(d, scan, bucket.NewInMemory(), limits, memory, accounts, nil, log, nil)
		require.NoError(t, g.repeat(t.Context(), "t", &tenantState{}, time.Now().UnixMilli()))
		require.Len(t, written, series+1, "all series and the checkpoint")
		require.Positive(t, peak)
		require.LessOrEqual(t, peak, max(limit/2, minPartBytes))
		require.Empty(t, accounts.Usage("t"))
	}
}

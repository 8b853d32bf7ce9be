package pushgateway

import (
	"context"
	"log/slog"
	"strconv"
	"sync/atomic"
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
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/leasecheck"
)

// TestRepetitionIncludesNewerSamples covers the sample of a failed push, which only one replica has.
func TestRepetitionIncludesNewerSamples(t *testing.T) {
	stored := []sample{
		{Labels: labels.FromStrings(labels.MetricName, pushTimeMetric, groupLabel, "job/a"), T: 60_000, V: 1},
		{Labels: labels.FromStrings(labels.MetricName, "x", groupLabel, "job/a"), T: 130_000, V: 2},
	}
	require.Equal(t, stored, repetition(stored, 120_000, 0, nil))
}

// groupSet is a storage.SeriesSet with the push times of n groups.
type groupSet struct {
	storage.SeriesSet

	n int
}

func (s *groupSet) Next() bool {
	s.n--
	return s.n >= 0
}

func (s *groupSet) At() storage.Series {
	return storage.NewListSeries(labels.FromStrings(labels.MetricName, pushTimeMetric, groupLabel, strconv.Itoa(s.n)),
		chunks.GenerateSamples(0, 1))
}

// slowPusher accepts all samples after a delay, and records whether too many pushes ran at once.
type slowPusher struct {
	running  atomic.Int64
	exceeded atomic.Bool
}

func (p *slowPusher) Push(_ context.Context, _ string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	if p.running.Add(1) > maxConcurrent {
		p.exceeded.Store(true)
	}
	defer p.running.Add(-1)
	time.Sleep(100 * time.Millisecond)
	r.Floats = len(b.Floats)
	return nil
}

func TestRateLimitedTenantsDoNotDelayOtherTenants(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		log, pusher := slog.New(slog.DiscardHandler), &slowPusher{}
		limits := tenant.StaticLimits(tenant.Values{IngestionRate: 5})
		memory := leasecheck.Limiter(t, 1<<30)
		d, err := distributor.New(distributor.Config{}, distributor.Options{}, pusher, limits, memory, log, nil)
		require.NoError(t, err)
		scan := func(
			_ context.Context, id string, _, _ int64, _ *labels.Matcher, f func(storage.SeriesSet) error,
		) error {
			if id == "small" {
				return f(&groupSet{storage.EmptySeriesSet(), 1})
			}
			return f(&groupSet{storage.EmptySeriesSet(), batchSize + 1})
		}
		g := New(d, scan, bucket.NewInMemory(), limits, memory, nil, func(string) bool { return true }, log, nil)
		require.NoError(t, g.register(t.Context(), "small"))
		for i := range 2 * maxConcurrent {
			require.NoError(t, g.register(t.Context(), strconv.Itoa(i)))
		}

		ctx, cancel := context.WithCancel(t.Context())
		stopped := make(chan error)
		go func() { stopped <- g.Run(ctx) }()
		defer func() {
			cancel()
			require.ErrorIs(t, <-stopped, context.Canceled)
		}()

		time.Sleep(2 * pollInterval)
		for range 4 {
			require.Equal(t, time.Now().Add(-offset).Truncate(interval).UnixMilli(), g.state("small").checkpoint.Load())
			time.Sleep(interval)
		}
		require.False(t, pusher.exceeded.Load())
	})
}

package compactor

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/compactor/merge"
	"github.com/duramendb/duramen/compactor/plan"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/testseed"
)

// TestRetentionNeedsNoMerge checks that exactly the expired blocks are dropped even if every merge
// fails.
func TestRetentionNeedsNoMerge(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := newFixture(t, bucket.NewInMemory())
		w.merger.setFault(func(context.Context, string, merge.Job) error { return &merge.OutputMismatch{} })
		w.add("acme", 2, midnight(), midnight().Add(24*time.Hour))
		w.add("other", 1, midnight(), midnight().Add(24*time.Hour))
		w.start()
		w.limits.setRetention("acme", 24*time.Hour)
		time.Sleep(6*time.Hour + 10*time.Minute)
		m := w.manifest("acme")
		require.Len(t, m.Blocks, 2*9)
		for _, b := range m.Blocks {
			require.Greater(t, b.MaxTime, time.Now().Add(-24*time.Hour).Add(-7*time.Minute).UnixMilli())
		}
		for _, r := range m.Removed {
			require.True(t, r.Dropped)
		}
		require.EqualValues(t, 6, testutil.ToFloat64(w.metrics.expired))
		require.Len(t, w.manifest("other").Blocks, 12)
	})
}

// scanOnce scans a tenant. If restart is set, it first discards the tenant's in-memory state.
func (w *fixture) scanOnce(tenantID string, restart bool) {
	w.tenants.mu.Lock()
	if restart {
		delete(w.tenants.byID, tenantID)
	}
	state := w.tenants.track(tenantID)
	w.tenants.mu.Unlock()
	w.scanner.scan(w.t.Context(), state)
}

// withGrace returns a fixture with one day of old blocks, a retention that keeps them, and the
// given grace period.
func withGrace(t *testing.T, grace time.Duration) *fixture {
	w := newFixture(t, bucket.NewInMemory())
	w.limits.grace = grace
	w.limits.setRetention("acme", 720*time.Hour)
	w.add("acme", 1, midnight().Add(-48*time.Hour), midnight().Add(-24*time.Hour))
	w.scanOnce("acme", false)
	require.Len(t, w.manifest("acme").Blocks, 12)
	return w
}

func (w *fixture) marked(tenantID string) (n int) {
	for _, b := range w.manifest(tenantID).Blocks {
		if b.ExpiredFor > 0 {
			n++
		}
	}
	return n
}

// TestWrongRetentionCanBeReverted sets a retention of 24h instead of 24d and corrects it within the
// grace period.
func TestWrongRetentionCanBeReverted(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := withGrace(t, 72*time.Hour)
		w.limits.setRetention("acme", 24*time.Hour)
		for range 70 * 12 {
			w.scanOnce("acme", false)
			time.Sleep(5 * time.Minute)
		}
		require.Equal(t, 12, w.marked("acme"))
		require.Less(t, w.manifest("acme").Version, uint64(12+20), "the elapsed time is not written on every scan")
		require.Equal(t, plan.SkipExpiring, w.status("acme").Skips[0].Reason)

		w.limits.setRetention("acme", 24*24*time.Hour)
		w.scanOnce("acme", false)
		require.Zero(t, w.marked("acme"))
		require.Len(t, w.manifest("acme").Blocks, 12)
		require.Zero(t, testutil.ToFloat64(w.metrics.expired))
	})
}

// Another compactor with outdated limits can mark a block after this compactor has read the manifest.
func TestConcurrentExpiryMarkDoesNotDropRetainedBlock(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := withGrace(t, time.Hour)
		before := w.manifest("acme")
		require.NoError(t, w.Compactor.manifests.Annotate(t.Context(), "acme",
			manifest.Annotation{ULID: before.Blocks[0].ULID, ExpiredFor: time.Hour.Milliseconds()}))

		after, err := w.scanner.expirer.expire(t.Context(), w.tenants.byID["acme"], before)
		require.NoError(t, err)
		require.Len(t, after.Blocks, len(before.Blocks))
	})
}

// TestExpiredBlocksAreDroppedAfterGracePeriod checks that the grace period ends even if the process
// restarts every day.
func TestExpiredBlocksAreDroppedAfterGracePeriod(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := withGrace(t, 72*time.Hour)
		w.limits.setRetention("acme", 24*time.Hour)
		began, scans := time.Now(), 0
		for ; len(w.manifest("acme").Blocks) > 0; scans++ {
			require.Less(t, time.Since(began), 100*time.Hour)
			w.scanOnce("acme", scans%288 == 287)
			time.Sleep(5 * time.Minute)
		}
		require.Greater(t, time.Since(began), 72*time.Hour)
		require.EqualValues(t, 12, testutil.ToFloat64(w.metrics.expired))
	})
}

// TestClockSkewDropsNoBlocks checks that clock jumps and restarts drop no block within the
// retention, provided that the clock is corrected before the grace period ends.
func TestClockSkewDropsNoBlocks(t *testing.T) {
	for seed := range testseed.Range(t, 20) {
		faketime.Test(t, func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 1))
			w := withGrace(t, 72*time.Hour)
			began := time.Now()
			for time.Since(began) < 71*time.Hour {
				if r.IntN(3) == 0 {
					w.clockSkew.Store(int64(time.Duration(r.IntN(2000*24)-400*24) * time.Hour))
				}
				w.scanOnce("acme", r.IntN(20) == 0)
				time.Sleep(5 * time.Minute)
			}
			w.clockSkew.Store(0)
			w.scanOnce("acme", r.IntN(2) == 0)
			require.Len(t, w.manifest("acme").Blocks, 12, "seed %d", seed)
			require.Zero(t, w.marked("acme"), "seed %d", seed)
		})
	}
}

// TestFullDiskEndsGracePeriod checks that a full disk drops expired blocks early and keeps all
// other blocks.
func TestFullDiskEndsGracePeriod(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := withGrace(t, 72*time.Hour)
		w.opts.BucketDir = t.TempDir()
		w.add("acme", 1, midnight(), midnight().Add(4*time.Hour))
		w.opts.BucketMinFreeBytes = 1 << 60
		w.limits.setRetention("acme", 24*time.Hour)
		w.scanOnce("acme", false)
		require.Len(t, w.manifest("acme").Blocks, 14,
			"the first scan drops nothing, because the retention may be a typo")
		w.scanOnce("acme", false)
		require.Len(t, w.manifest("acme").Blocks, 2)
		require.EqualValues(t, 12, testutil.ToFloat64(w.metrics.expiredEarly))
	})
}

func TestFullDiskDropsOnlyRequiredBlocks(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		w := withGrace(t, 72*time.Hour)
		w.opts.ObjectDeleteDelay = 3 * time.Hour
		m := &manifest.Manifest{Removed: []manifest.RemovedBlock{{Dropped: true, RemovedAt: time.Now().UnixMilli()}}}
		blocks := func() []*manifest.Block {
			return []*manifest.Block{
				{SizeBytes: 10, ExpiredFor: 5, MaxTime: 2},
				{SizeBytes: 20, ExpiredFor: 9},
				{SizeBytes: 30, ExpiredFor: 5, MaxTime: 1},
			}
		}
		sizes := func(missing int64) (sizes []int64) {
			for _, b := range w.scanner.expirer.makeRoom(m, blocks(), missing) {
				sizes = append(sizes, b.SizeBytes)
			}
			return sizes
		}
		require.Empty(t, sizes(20), "a previous process may already have freed the space")
		m.Removed = nil
		require.Empty(t, sizes(0))
		require.Equal(t, []int64{20, 30}, sizes(21))
		require.Empty(t, sizes(50), "enough space is already being freed")
		require.Equal(t, []int64{20}, sizes(51), "of another tenant")
		time.Sleep(w.opts.ObjectDeleteDelay + time.Second)
		require.Equal(t, []int64{20}, sizes(1))
	})
}

func TestFullDiskKeepsGracePeriodOfRetentionRules(t *testing.T) {
	testRules(t, func(t *testing.T, w *rulesFixture) {
		w.opts.BucketDir, w.opts.BucketMinFreeBytes = t.TempDir(), 1<<60
		w.setRules(oneHost, 24*time.Hour)
		w.start()
		require.Equal(t, 5, w.seriesAfter(11))
		require.Zero(t, w.seriesAfter(3))
	})
}

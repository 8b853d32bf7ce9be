package replication

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faketime"
)

// One member hangs while writes continue. Its in-flight bytes stay bounded, no request waits for
// it, and it receives samples again after it recovers.
func TestHungMemberIsBounded(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a", "b", "c")
		cfg := testConfig()
		cfg.MaxInflightBytes = 200 << 10
		r := newTestReplicator(t, c, cfg)
		hung := c.peers["ing-b-0"]
		hang(hung)
		var res ingesterapi.PushResult
		peak, began := int64(0), time.Now()
		for n := range 200 {
			require.NoError(t, r.Push(t.Context(), "t", batch(0, 100, int64(n)), &res))
			peak = max(peak, r.inflight.Load())
		}
		require.Zero(t, time.Since(began))
		require.LessOrEqual(t, peak, cfg.MaxInflightBytes/2)
		require.Greater(t, peak, cfg.MaxInflightBytes/4)
		require.Less(t, hung.sent.Load(), int64(50))

		hung.serve = nil
		advanceClock(lateTimeout)
		synctest.Wait()
		require.Zero(t, r.inflight.Load())
		require.NoError(t, r.Push(t.Context(), "t", batch(0, 100, 500), &res))
		require.NoError(t, r.Close())
		require.True(t, hung.has(series(0).String(), 500))
		require.Positive(t, testutil.ToFloat64(r.metrics.late.WithLabelValues(lateFailed)))
	})
}

// Two members hang while clients retry the writes that got no quorum.
func TestTwoHungMembersAreBounded(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a", "b", "c")
		cfg := testConfig()
		cfg.MaxInflightBytes = 200 << 10
		r := newTestReplicator(t, c, cfg)
		hang(c.peers["ing-b-0"])
		hang(c.peers["ing-c-0"])
		var res ingesterapi.PushResult
		for range 30 {
			require.Error(t, r.Push(t.Context(), "t", batch(0, 100, 1), &res))
			require.LessOrEqual(t, r.inflight.Load(), cfg.MaxInflightBytes)
		}
		require.NoError(t, r.Close())
		require.Zero(t, r.inflight.Load())
	})
}

func TestInflightIsBounded(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a", "b", "c")
		cfg := testConfig()
		cfg.MaxInflightBytes = 20 << 10
		r := newTestReplicator(t, c, cfg)
		for _, p := range c.peers {
			hang(p)
		}
		var res ingesterapi.PushResult
		var waiting sync.WaitGroup
		for range 5 {
			waiting.Go(func() {
				var res ingesterapi.PushResult
				_ = r.Push(t.Context(), "t", batch(0, 100, 1), &res)
			})
		}
		synctest.Wait()
		for range 10 {
			require.ErrorIs(t, r.Push(t.Context(), "t", batch(0, 100, 1), &res), errInflight)
		}
		waiting.Wait()
		advanceClock(lateTimeout)
		synctest.Wait()
		require.NotErrorIs(t, r.Push(t.Context(), "t", batch(0, 100, 1), &res), errInflight)
		require.NoError(t, r.Close())
	})
}

// advanceClock waits for d, which advances the fake clock of synctest.
func advanceClock(d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	<-timer.C
}

func TestSlowWritesOfOneTenantLeaveRoomForAnother(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 1, "a", "b", "c")
		cfg := testConfig()
		cfg.MaxInflightBytes = 200 << 10
		r := newTestReplicator(t, c, cfg)
		for _, p := range c.peers {
			hang(p)
		}
		var waiting sync.WaitGroup
		for range 100 {
			waiting.Go(func() { _ = r.Push(t.Context(), "slow", batch(0, 100, 1), &ingesterapi.PushResult{}) })
		}
		waiting.Wait()

		for _, p := range c.peers {
			p.serve = nil
		}
		err := r.Push(t.Context(), "t", batch(0, 100, 2), &ingesterapi.PushResult{})
		require.NoError(t, r.Close())
		require.NoError(t, err)
		for id, p := range c.peers {
			require.True(t, p.has(series(0).String(), 2), id)
		}
	})
}

func TestPushWaitsLongerForPendingResponsesThanForRetries(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c, cfg := newCluster(t, 3, 1, "a", "b", "c"), DefaultConfig()
		r := newTestReplicator(t, c, cfg)
		defer r.Close()
		hang(c.peers["ing-b-0"])
		hang(c.peers["ing-c-0"])
		began := time.Now()
		require.ErrorContains(t, r.Push(t.Context(), "t", batch(0, 1, 1), &ingesterapi.PushResult{}), "within 9s")
		require.Equal(t, cfg.PushTimeout+cfg.ResponseGrace, time.Since(began))
	})
}

// respondAfter makes p store each subrequest after a delay. The subrequests for which fails is true fail at once.
func respondAfter(p *peer, delay time.Duration, fails func() bool) {
	p.serve = func(_ context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
		if fails() {
			done(nil, unavailable(errInflight))
			return
		}
		time.AfterFunc(delay, func() { done(p.push(b)) })
	}
}

func TestStalledMemberLeavesATenantHalfOfItsShare(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c, cfg := newCluster(t, 3, 1, "a", "b", "c"), testConfig()
		cfg.MaxInflightBytes = 1 << 20
		r := newTestReplicator(t, c, cfg)
		defer r.Close()
		hang(c.peers["ing-c-0"])
		for n := range int64(100) {
			require.NoError(t, r.Push(t.Context(), "t", batch(0, 100, n), &ingesterapi.PushResult{}))
		}
		require.LessOrEqual(t, r.inflight.Load(), r.tenantShare()/2)
	})
}

func TestRetriesContinueWhileAResponseIsPending(t *testing.T) {
	for name, downFor := range map[string]time.Duration{"slow retry": time.Second, "late recovery": 3 * time.Second} {
		t.Run(name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				c, began := newCluster(t, 3, 1, "a", "b", "c"), time.Now()
				r := newTestReplicator(t, c, DefaultConfig())
				defer r.Close()
				if down(c.peers["ing-b-0"]); downFor > r.cfg.PushTimeout {
					hang(c.peers["ing-b-0"])
				}
				respondAfter(c.peers["ing-c-0"], 3*time.Second, func() bool { return time.Since(began) < downFor })
				require.NoError(t, r.Push(t.Context(), "t", batch(0, 1, 1), &ingesterapi.PushResult{}))
			})
		})
	}
}

func TestRetryKeepsTheOrderOfASplitSeries(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, "a")
		r := newTestReplicator(t, c, DefaultConfig())
		defer r.Close()
		var attempts int
		var starts []int64
		c.peers["ing-a-0"].serve = func(
			_ context.Context, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error),
		) {
			if attempts++; attempts == 1 {
				time.AfterFunc(time.Millisecond, func() { done(nil, unavailable(errInflight)) })
				return
			}
			starts = append(starts, b.Floats[0].T)
			refs := slices.Repeat([]uint64{1}, len(b.Series))
			done(&ingesterapi.PushResult{TSDBEpoch: 1, Floats: len(b.Floats), Refs: refs}, nil)
		}

		floats := make([]ingesterapi.Float, 5*fullSubrequest/floatBytes/2)
		for i := range floats {
			floats[i].T = int64(i)
		}
		b := &ingesterapi.Batch{}
		b.Add(0, series(0), floats, nil, nil)
		require.NoError(t, r.Push(t.Context(), "t", b, &ingesterapi.PushResult{}))
		require.Len(t, starts, 3)
		require.IsIncreasing(t, starts)
	})
}

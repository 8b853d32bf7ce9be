package memory

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestPoolRejectsOversizedReservation(t *testing.T) {
	pool := NewPool(PoolConfig{Bytes: 1000, QueryBytes: 400}, nil)
	_, err := pool.Acquire(t.Context(), "a", 401)
	require.Equal(t, errkind.Unprocessable, errkind.Of(err))
	require.ErrorContains(t, err, "401 bytes")
	require.ErrorContains(t, err, "400 (chunkstore.memory.query_fraction)")
	release, err := pool.Acquire(t.Context(), "a", 400)
	require.NoError(t, err)
	release()
}

func TestAcquireTimesOut(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		pool := NewPool(PoolConfig{Bytes: 10, QueryBytes: 10, MaxWait: 3 * time.Second}, nil)
		release, err := pool.Acquire(t.Context(), "a", 10)
		require.NoError(t, err)
		start := time.Now()
		_, err = pool.Acquire(t.Context(), "b", 1)
		require.Equal(t, 3*time.Second, time.Since(start))
		require.Equal(t, errkind.Limited, errkind.Of(err))
		require.Equal(t, 3*time.Second, errkind.RetryAfter(err))
		require.ErrorContains(t, err, "3s (chunkstore.memory.max_wait)")
		require.Equal(t, 1.0, testutil.ToFloat64(pool.rejected.WithLabelValues("timeout")))
		release()
	})
}

// TestOnlyWaitingCountsAsOverload checks that a query that has used up its time elsewhere, for
// example on a slow bucket, is not rejected with HTTP 429 while the pool is empty.
func TestOnlyWaitingCountsAsOverload(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		pool := NewPool(PoolConfig{Bytes: 10, QueryBytes: 10}, nil)
		release, err := pool.Acquire(t.Context(), "a", 10)
		require.NoError(t, err)

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_, err = pool.Acquire(ctx, "b", 1)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, errkind.Limited, errkind.Of(err))

		release()
		_, err = pool.Acquire(ctx, "b", 1)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotEqual(t, errkind.Limited, errkind.Of(err))
		require.NotContains(t, err.Error(), "other queries")
	})
}

func TestCanceledWaiterLeavesQueue(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		pool := NewPool(PoolConfig{Bytes: 10, QueryBytes: 10}, nil)
		release, err := pool.Acquire(t.Context(), "a", 5)
		require.NoError(t, err)

		// The first waiter needs more than is free. The second waiter would fit.
		ctx, cancel := context.WithCancel(t.Context())
		first, second := make(chan error, 1), make(chan error, 1)
		go func() { _, err := pool.Acquire(ctx, "a", 10); first <- err }()
		synctest.Wait()
		go func() {
			release, err := pool.Acquire(t.Context(), "a", 5)
			if err == nil {
				release()
			}
			second <- err
		}()
		synctest.Wait()
		require.Empty(t, second)

		cancel()
		synctest.Wait()
		err = <-first
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorContains(t, err,
			"stopped waiting for 10 bytes of memory to read chunks: other queries are using the pool of 10 bytes "+
				"(chunkstore.memory.*)")
		require.NoError(t, <-second, "the second waiter must proceed once the first is canceled")
		release()
		release() // A second release is a no-op.
	})
}

func BenchmarkAcquire(b *testing.B) {
	pool := NewPool(PoolConfig{Bytes: 1 << 30}, nil)
	for b.Loop() {
		release, err := pool.Acquire(b.Context(), "tenant", 1<<20)
		if err != nil {
			b.Fatal(err)
		}
		release()
	}
}

// TestPoolKeepsReserveForOtherTenants checks that one tenant's long queries cannot block a tenant
// that holds no reservation.
func TestPoolKeepsReserveForOtherTenants(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		p := NewPool(PoolConfig{Bytes: 800, QueryBytes: 200, MaxWait: time.Second}, nil)
		var held []func()
		for range 3 {
			release, err := p.Acquire(t.Context(), "large", 200)
			require.NoError(t, err)
			held = append(held, release)
		}
		_, ok := p.TryAcquire("large", 150)
		require.False(t, ok, "a tenant with large reservations must not get the reserve")
		got := make(chan error)
		go func() {
			release, err := p.Acquire(t.Context(), "large", 200)
			if err == nil {
				held = append(held, release)
			}
			got <- err
		}()
		synctest.Wait()
		small, err := p.Acquire(t.Context(), "small", 100)
		require.NoError(t, err)
		again, err := p.Acquire(t.Context(), "small", 1)
		require.ErrorContains(t, err, "timed out after 1s")
		require.Nil(t, again)
		require.ErrorContains(t, <-got, "timed out after 1s")
		go func() {
			_, err := p.Acquire(t.Context(), "large", 200)
			got <- err
		}()
		synctest.Wait()
		small()
		held[0]()
		require.NoError(t, <-got)
	})
}

func TestPoolFitsReadWindow(t *testing.T) {
	require.Equal(t, PoolConfig{Bytes: 16 << 20, QueryBytes: 8 << 20}, NewPoolConfig(1, 0.25, 0))
	require.Equal(t, PoolConfig{Bytes: 1 << 30, QueryBytes: 1 << 28}, NewPoolConfig(1<<30, 0.25, 0))
}

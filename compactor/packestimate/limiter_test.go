package packestimate

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/test/faketime"
)

func TestLimiterRepeatsOutcomeDuringPause(t *testing.T) {
	for _, fault := range []error{nil, errors.New("bucket is down")} {
		faketime.Test(t, func(t *testing.T) {
			bkt := bucket.NewInMemory()
			m := upload(t, bkt, smallBlock)
			var reads atomic.Int64
			l := NewLimiter(hookedBucket{bkt, func(context.Context, string, int64) error {
				reads.Add(1)
				return fault
			}}, nil)

			first, err := l.Run(t.Context(), m)
			require.ErrorIs(t, err, fault)
			reads.Store(0)
			time.Sleep(pause - time.Second)
			second, err := l.Run(t.Context(), m)
			require.ErrorIs(t, err, fault)
			require.Equal(t, first, second)
			require.Zero(t, reads.Load())

			time.Sleep(time.Second)
			_, err = l.Run(t.Context(), m)
			require.ErrorIs(t, err, fault)
			require.Positive(t, reads.Load())
		})
	}
}

// startHanging starts an estimate of the tenant "slow", whose reads never return. It also returns the manifest
// of a healthy tenant.
func startHanging(ctx context.Context, t *testing.T) (l *Limiter, slow, other *manifest.Manifest, done chan error) {
	bkt := bucket.NewInMemory()
	other = upload(t, bkt, smallBlock)
	slow = &manifest.Manifest{Tenant: "slow", Blocks: other.Blocks}
	l = NewLimiter(hookedBucket{bkt, func(ctx context.Context, key string, _ int64) error {
		if strings.HasPrefix(key, "slow/") {
			<-ctx.Done()
		}
		return ctx.Err()
	}}, nil)

	done = make(chan error, 1)
	go func() {
		_, err := l.Run(ctx, slow)
		done <- err
	}()
	synctest.Wait()
	return l, slow, other, done
}

func TestLimiterRunsOneEstimateAtATime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		l, slow, other, done := startHanging(t.Context(), t)
		_, err := l.Run(t.Context(), slow)
		require.ErrorContains(t, err, "in progress")
		require.Equal(t, errkind.Limited, errkind.Of(err))

		_, err = l.Run(t.Context(), other)
		require.ErrorContains(t, err, "busy")
		require.Equal(t, errkind.Limited, errkind.Of(err))

		r, err := l.Run(t.Context(), other) // This request outlasts the slow estimate.
		require.NoError(t, err)
		require.NotNil(t, r.Estimate)
		require.ErrorContains(t, <-done, "timed out after 30s")
	})
}

func TestCancelingDoesNotAvoidPause(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		l, slow, _, done := startHanging(ctx, t)
		cancel()
		require.ErrorIs(t, <-done, context.Canceled)

		_, err := l.Run(t.Context(), slow)
		require.Equal(t, errkind.Limited, errkind.Of(err))
		require.Equal(t, pause, errkind.RetryAfter(err))
	})
}

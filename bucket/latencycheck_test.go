package bucket

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

// delayedStat counts the calls of Stat, and returns err after a delay.
type delayedStat struct {
	Bucket

	calls int
	delay time.Duration
	err   error
}

func (b *delayedStat) Stat(ctx context.Context, _ string) (Object, error) {
	b.calls++
	select {
	case <-time.After(b.delay):
		return Object{}, b.err
	case <-ctx.Done():
		return Object{}, ctx.Err()
	}
}

func TestLatencyCheckSendsRequestsOnlyWhileTheBucketIsSlow(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := &delayedStat{Bucket: NewInMemory(), delay: time.Hour, err: ErrNotFound}
		var check LatencyCheck
		check.Observe(slowRequest - 1)
		require.NoError(t, check.Run(t.Context(), b))
		require.Zero(t, b.calls)

		check.Observe(slowRequest)
		check.Observe(0) // Only a request of the check ends the suspicion.
		for range 2 {
			began := time.Now()
			require.ErrorContains(t, check.Run(t.Context(), b), "is slow")
			require.Equal(t, slowRequest, time.Since(began))
		}

		b.delay = slowRequest - 1
		for range 2 {
			require.NoError(t, check.Run(t.Context(), b))
		}
		require.Equal(t, 3, b.calls)
	})
}

func TestLatencyCheckIgnoresFastFailures(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := &delayedStat{Bucket: NewInMemory(), err: errors.New("access denied")}
		var check LatencyCheck
		check.Observe(slowRequest)
		require.NoError(t, check.Run(t.Context(), b))
		require.Equal(t, 1, b.calls)
	})
}

package parallel

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
)

var errTask = errors.New("task failed")

func TestFailureCancelsConcurrentTasks(t *testing.T) {
	started := make(chan struct{})
	err := Each(t.Context(), 2, 2, func(ctx context.Context, i int) error {
		if i == 1 {
			<-started
			return errTask
		}
		close(started)
		<-ctx.Done()
		return ctx.Err()
	})
	require.ErrorIs(t, err, errTask)
}

func TestSequentialTasksStopAtFailure(t *testing.T) {
	var called []int
	err := Each(t.Context(), 3, 1, func(_ context.Context, i int) error {
		if called = append(called, i); i == 1 {
			return errTask
		}
		return nil
	})
	require.ErrorIs(t, err, errTask)
	require.Equal(t, []int{0, 1}, called)
}

package engine

import (
	"context"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/internal/errkind"
)

func TestSlotPoolReportsCancellationAndTimeout(t *testing.T) {
	m := newMetrics(nil)
	p := newSlotPool("queries", 1, noLimits, m, m.running)
	release, err := p.acquire(t.Context(), "a", false)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = p.acquire(ctx, "a", false)
	require.Equal(t, errkind.Canceled, errkind.Of(err))
	require.ErrorIs(t, err, context.Canceled)
	ctx, cancel = context.WithDeadline(t.Context(), time.Unix(0, 0))
	defer cancel()
	_, err = p.acquire(ctx, "b", true)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.ErrorContains(t, err, "timed out in the queue for queries")
	release()
	require.Zero(t, testutil.ToFloat64(m.running))
}

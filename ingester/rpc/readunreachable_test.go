package rpc

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
)

// TestStoppedServerIsUnreachable covers a server that stops during a response, and later calls to
// its address.
func TestStoppedServerIsUnreachable(t *testing.T) {
	i := newIngester(t, false)
	fillWide(t, i)
	w := startWire(t, i, nil)
	s, err := w.Select(t.Context(), "a", everything, 0, math.MaxInt64, nil, anyName())
	require.NoError(t, err)
	defer s.Close()
	require.True(t, s.Series.Next())
	w.grpc.Stop()
	for s.Series.Next() {
	}
	requireUnreachable(t, s.Series.Err())
	for _, q := range readMethods() {
		_, err := q.call(t.Context(), w.Reader)
		requireUnreachable(t, err)
	}
}

// TestDifferentStorageIsUnreachable covers an ingester that restarts with an empty disk and is
// queried before the ring shows the change. Its empty responses must not be taken as complete.
func TestDifferentStorageIsUnreachable(t *testing.T) {
	i := newIngester(t, false)
	fillExtras(t, i)
	w := startWire(t, i, nil)
	for _, q := range readMethods() {
		reader := w.client.Reader(w.address, "01M7Z9759AK7JYD4D4ER2V57AK")
		_, err := q.call(t.Context(), reader)
		requireUnreachable(t, err)
		_, err = q.call(t.Context(), w.client.Reader(w.address, ""))
		require.NoError(t, err, "an empty identity must match any ingester")
	}
}

// TestUnresponsiveIngesterIsUnreachable covers an ingester that freezes during a response or before
// a call.
func TestUnresponsiveIngesterIsUnreachable(t *testing.T) {
	i := newIngester(t, false)
	fillWide(t, i)
	w := startWire(t, i, nil)
	cable := faultproxy.StartCable(t, w.address)
	_, _, r := dialWire(t, cable.Address(), 200*time.Millisecond, nil)
	s, err := r.Select(t.Context(), "a", everything, 0, math.MaxInt64, nil, anyName())
	require.NoError(t, err)
	defer s.Close()
	require.True(t, s.Series.Next())
	cable.Pause()
	for s.Series.Next() {
	}
	requireUnreachable(t, s.Series.Err())
	_, err = r.Plan(t.Context(), "a", everything, 0, 1)
	requireUnreachable(t, err)
	cable.Resume()
	poll.Until(t, func() bool {
		_, err = r.Plan(t.Context(), "a", everything, 0, 1)
		return err == nil
	}, 10*time.Second, time.Millisecond)
}

// TestBusyIngesterIsNotUnreachable checks that a slow ingester that responds to probes is not
// reported as unreachable, even if the caller's deadline expires.
func TestBusyIngesterIsNotUnreachable(t *testing.T) {
	held := &blockingIngester{Ingester: newIngester(t, false), enter: make(chan struct{}), leave: make(chan struct{})}
	w := startWire(t, held, nil)
	_, _, r := dialWire(t, w.address, 200*time.Millisecond, nil)
	result := make(chan error)
	plan := func(ctx context.Context) {
		_, err := r.Plan(ctx, "a", everything, 0, 1)
		result <- err
	}
	go plan(t.Context())
	<-held.enter
	time.Sleep(time.Second) // Five times the client's silence timeout.
	held.leave <- struct{}{}
	require.NoError(t, <-result)

	ctx := faketime.NewDeadline()
	go plan(ctx)
	<-held.enter
	ctx.Expire()
	err := <-result
	require.ErrorIs(t, err, context.DeadlineExceeded)
	require.NotErrorIs(t, err, ingesterapi.ErrUnreachable)
	held.leave <- struct{}{}
}

// blockingIngester signals enter in Plan and then blocks until it receives from leave.
type blockingIngester struct {
	*ingester.Ingester
	enter, leave chan struct{}
}

func (h *blockingIngester) Plan(ctx context.Context, id string, view ingesterapi.PinnedManifest, mint, maxt int64) (
	ingesterapi.Coverage, error,
) {
	h.enter <- struct{}{}
	<-h.leave
	return h.Ingester.Plan(ctx, id, view, mint, maxt)
}

package rpc

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/seriesrpc"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/test/poll"
)

// TestClosingSelectionEndsCall checks that the ingester's querier is closed and that the client
// sees an error instead of a truncated result.
func TestClosingSelectionEndsCall(t *testing.T) {
	counted := &countedIngester{Ingester: newIngester(t, false)}
	fillWide(t, counted.Ingester)
	w := startWire(t, counted, nil)
	s, err := w.Select(t.Context(), "a", everything, 0, math.MaxInt64, nil, anyName())
	require.NoError(t, err)
	require.True(t, s.Series.Next())
	s.Close()
	for s.Series.Next() {
	}
	require.Error(t, s.Series.Err())
	require.NotErrorIs(t, s.Series.Err(), ingesterapi.ErrUnreachable)
	poll.Until(t, func() bool { return counted.open() == 0 }, 10*time.Second, time.Millisecond)

	ctx, cancel := context.WithCancel(t.Context())
	s, err = w.Select(ctx, "a", everything, 0, math.MaxInt64, nil, anyName())
	require.NoError(t, err)
	cancel()
	for s.Series.Next() {
	}
	require.ErrorIs(t, s.Series.Err(), context.Canceled)
	poll.Until(t, func() bool { return counted.open() == 0 }, 10*time.Second, time.Millisecond)
}

// countedIngester counts open queriers and the series that were read.
type countedIngester struct {
	*ingester.Ingester

	mu      sync.Mutex
	queries int
	series  int
	cancel  context.CancelCauseFunc // of the last request
}

func (c *countedIngester) open() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.queries
}

func (c *countedIngester) read() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.series
}

func (c *countedIngester) ChunkQuerier(
	ctx context.Context, id string, view ingesterapi.PinnedManifest, mint, maxt int64,
) (
	storage.ChunkQuerier, ingesterapi.Coverage, error,
) {
	q, held, err := c.Ingester.ChunkQuerier(ctx, id, view, mint, maxt)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queries++
	c.cancel = ingesterapi.ReadCancelFunc(ctx)
	return &countedQuerier{q, c}, held, err
}

type countedQuerier struct {
	storage.ChunkQuerier
	c *countedIngester
}

func (q *countedQuerier) Close() error {
	q.c.mu.Lock()
	defer q.c.mu.Unlock()
	q.c.queries--
	return q.ChunkQuerier.Close()
}

func (q *countedQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, ms ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return &countedSet{q.ChunkQuerier.Select(ctx, sorted, hints, ms...), q.c}
}

type countedSet struct {
	storage.ChunkSeriesSet
	c *countedIngester
}

func (s *countedSet) Next() bool {
	s.c.mu.Lock()
	defer s.c.mu.Unlock()
	s.c.series++
	return s.ChunkSeriesSet.Next()
}

// manySeries series take 800 KB on the wire, more than the flow control windows and queues hold.
const manySeries = 12_000

func fillWide(t testing.TB, i *ingester.Ingester) {
	t.Helper()
	b := &batch{}
	for n := range manySeries {
		lset := labels.FromStrings("__name__", "x", "i", fmt.Sprintf("%07d and some more to make it long", n))
		b.floats(lset, 1, testStart.UnixMilli())
	}
	push(t, i, b)
}

// TestStalledReaderIsDisconnected checks that the ingester reads ahead only as far as flow control
// allows, and fails the call after the stall timeout.
func TestStalledReaderIsDisconnected(t *testing.T) {
	counted := &countedIngester{Ingester: newIngester(t, false)}
	const all = manySeries
	fillWide(t, counted.Ingester)
	w := startWire(t, counted, func(s *ReadServer) {
		s.rpc.StallTimeout, s.rpc.FrameBytes = 200*time.Millisecond, 4096
	})
	s, err := w.Select(t.Context(), "a", everything, 0, math.MaxInt64, nil, anyName())
	require.NoError(t, err)
	defer s.Close()
	require.True(t, s.Series.Next())
	poll.Until(t, func() bool { return counted.open() == 0 }, 20*time.Second, time.Millisecond,
		"the querier must be closed so that head compaction can proceed")
	require.Less(t, counted.read(), all*3/4)
	require.InDelta(t, 1, w.counterSum(t, "duramen_ingester_server_read_stalled_total"), 0)
	n := 1
	for s.Series.Next() {
		n++
	}
	require.Less(t, n, all)
	require.ErrorContains(t, s.Series.Err(), "client stopped reading the response")
	require.Equal(t, errkind.Unavailable, errkind.Of(s.Series.Err()))
}

func TestReadThatIngesterCancelsFails(t *testing.T) {
	counted := &countedIngester{Ingester: newIngester(t, false)}
	fillWide(t, counted.Ingester)
	w := startWire(t, counted, func(s *ReadServer) { s.rpc.FrameBytes = 4096 })
	s, err := w.Select(t.Context(), "a", everything, 0, math.MaxInt64, nil, anyName())
	require.NoError(t, err)
	defer s.Close()
	require.True(t, s.Series.Next())
	require.Equal(t, 1, counted.open())

	counted.cancel(ingesterapi.ErrReadCanceled)
	require.Eventually(t, func() bool { return counted.open() == 0 }, 20*time.Second, time.Millisecond)
	_, err = readSet(s.Series)
	require.ErrorContains(t, err, "delayed a head compaction")
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

// TestConcurrentReadsAreLimited checks the overall and the per-tenant limit.
func TestConcurrentReadsAreLimited(t *testing.T) {
	slots := newReadSlots(8, nil)
	acquire := func(tenantID string) bool {
		_, ok := slots.TryAcquire(admission.Request{Tenant: tenantID, Weight: 1})
		return ok
	}
	for range 6 {
		require.True(t, acquire("a"))
	}
	require.False(t, acquire("a"), "the remaining slots are reserved for other tenants")
	require.True(t, acquire("b"))
	require.True(t, acquire("c"))
	require.False(t, acquire("d"))

	slots = newReadSlots(8, nil)
	for range 4 {
		require.True(t, acquire("a"))
		require.True(t, acquire("b"), "two busy tenants use them all")
	}
	require.False(t, acquire("c"))

	held := &blockingIngester{Ingester: newIngester(t, false), enter: make(chan struct{}), leave: make(chan struct{})}
	w := startWire(t, held, func(s *ReadServer) { s.readSlots = newReadSlots(1, nil) })
	var work sync.WaitGroup
	work.Go(func() { _, _ = w.Plan(t.Context(), "a", everything, 0, 1) })
	<-held.enter
	_, err := w.UserStats(t.Context(), "b")
	require.Equal(t, errkind.Limited, errkind.Of(err))
	require.NotErrorIs(t, err, ingesterapi.ErrUnreachable)
	require.Positive(t, errkind.RetryAfter(err))
	close(held.leave)
	work.Wait()
	poll.Until(t, func() bool {
		_, err := w.UserStats(t.Context(), "b")
		return err == nil
	}, 10*time.Second, time.Millisecond)
	require.GreaterOrEqual(t, testutil.ToFloat64(w.server.rejected), 1.0)
}

// TestCoverageIsReturnedByAllReads checks that the ingester's floor and manifest versions reach the
// client unchanged.
func TestCoverageIsReturnedByAllReads(t *testing.T) {
	i := newIngester(t, false)
	want := ingesterapi.Coverage{Floor: -17, DeletedVersion: math.MaxUint64}
	w := startWire(t, &fixedCoverageIngester{i, want}, nil)
	view := ingesterapi.PinnedManifest{Version: 5, Cut: 9}
	held, err := w.Plan(t.Context(), "a", view, 0, 10)
	require.NoError(t, err)
	require.Equal(t, want, held)
	s, err := w.Select(t.Context(), "a", view, 0, 10, nil, anyName())
	require.NoError(t, err)
	defer s.Close()
	require.Equal(t, want, s.Held)
	require.False(t, s.Held.Fits(view, 0))
	_, held, err = w.LabelValues(t.Context(), "a", view, 0, 10, "x", nil)
	require.NoError(t, err)
	require.Equal(t, want, held)
	_, held, err = w.LabelNames(t.Context(), "a", view, 0, 10, nil)
	require.NoError(t, err)
	require.Equal(t, want, held)
}

type fixedCoverageIngester struct {
	*ingester.Ingester
	held ingesterapi.Coverage
}

func (h *fixedCoverageIngester) Plan(
	context.Context, string, ingesterapi.PinnedManifest, int64, int64,
) (ingesterapi.Coverage, error) {
	return h.held, nil
}

func (h *fixedCoverageIngester) ChunkQuerier(
	_ context.Context, _ string, view ingesterapi.PinnedManifest, mint, maxt int64,
) (
	storage.ChunkQuerier, ingesterapi.Coverage, error,
) {
	if view != (ingesterapi.PinnedManifest{Version: 5, Cut: 9}) || mint != 0 || maxt != 10 {
		return nil, h.held, errors.New("unexpected pinned manifest or time range")
	}
	return storage.NoopChunkedQuerier(), h.held, nil
}

// TestSeriesWithoutChunks checks that a series listing returns only labels.
func TestSeriesWithoutChunks(t *testing.T) {
	i := newIngester(t, false)
	fill(t, i, seeded(t), 5, false)
	w := startWire(t, i, nil)
	s, err := w.Select(t.Context(), "a", everything, 0, math.MaxInt64,
		&storage.SelectHints{Start: 0, End: math.MaxInt64, Func: seriesHintFunc}, anyName())
	require.NoError(t, err)
	defer s.Close()
	set, err := readSet(s.Series)
	require.NoError(t, err)
	require.Len(t, set, 5)
	for _, s := range set {
		require.Empty(t, s.chunks)
	}
}

// A querier can freeze between its request and its first command. The ingester cannot cancel that wait.
func TestSelectOpensNoQuerierBeforeFirstCommand(t *testing.T) {
	counted := &countedIngester{Ingester: newIngester(t, false)}
	w := startWire(t, counted, nil)
	// Only a stream of its own can end the server's wait with CloseSend.
	service := readService()
	service.ReusesStreams = false
	request := newReadRequest(everything, 0, 1)
	_, err := seriesrpc.NewClient(service, w.conns, "", nil).
		Open(w.outgoing(t.Context(), "a"), w.address, methodSelect, request)
	require.ErrorContains(t, err, "receive from the client")

	counted.mu.Lock()
	defer counted.mu.Unlock()
	require.Nil(t, counted.cancel, "ChunkQuerier must not be called")
}

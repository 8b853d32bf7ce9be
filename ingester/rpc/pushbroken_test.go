package rpc

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"unsafe"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/faultproxy"
	"github.com/duramendb/duramen/test/poll"
)

// TestBrokenConnectionFailsPendingSectionsOnce also checks that the next section uses a new
// connection.
func TestBrokenConnectionFailsPendingSectionsOnce(t *testing.T) {
	i := newIngester(t, false)
	server := servePushes(t, i, 0, "127.0.0.1:0")
	cable := faultproxy.StartCable(t, server.address)
	p := pushClient(t).Peer(cable.Address(), "")
	at := testStartMillis()
	_, err := sendBatch(t.Context(), p, "a", labeledBatch("m", 1, at)).wait(t)
	require.NoError(t, err)
	for round := range 3 {
		open := server.gate.close()
		var all []*sendResult
		for n := range 50 {
			all = append(all,
				sendBatch(t.Context(), p, fmt.Sprint("t", n%5), labeledBatch("m", 5, at+int64(100*round+n))))
		}
		poll.Until(t, func() bool {
			_, inside := server.gate.counts()
			waiting, _ := unsent(p)
			return inside > 0 && waiting == 0
		}, 20*time.Second, 2*time.Millisecond, "all sections are sent and a push is running")
		cable.Cut()
		for _, v := range all {
			_, err := v.wait(t)
			require.Equal(t, errkind.Unavailable, errkind.Of(err), "%v", err)
			require.ErrorContains(t, err, cable.Address())
		}
		open()
		poll.Until(t, func() bool {
			_, err := sendBatch(t.Context(), p, "a", labeledBatch("m", 1, at+int64(round)+1)).wait(t)
			return err == nil
		}, 20*time.Second, 2*time.Millisecond, "a section passes again")
		for _, v := range all {
			_, _ = v.wait(t) // wait checks that the callback still ran only once.
		}
	}
}

// TestUnresponsivePeerIsDetected also checks that a section does not wait for the peer beyond its
// deadline.
func TestUnresponsivePeerIsDetected(t *testing.T) {
	server := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
	cable := faultproxy.StartCable(t, server.address)
	p := pushClientWithTimeout(t, time.Second).Peer(cable.Address(), "")
	at := testStartMillis()
	_, err := sendBatch(t.Context(), p, "a", labeledBatch("m", 1, at)).wait(t)
	require.NoError(t, err)

	cable.Pause()
	began := time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), 150*time.Millisecond)
	defer cancel()
	_, err = sendBatch(ctx, p, "a", labeledBatch("m", 1, at+1)).wait(t)
	require.ErrorIs(t, err, errTimeout)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
	require.GreaterOrEqual(t, time.Since(began), 150*time.Millisecond)

	var all []*sendResult
	for range 100 {
		all = append(all, sendBatch(t.Context(), p, "a", labeledBatch("m", 100, at)))
	}
	for _, v := range all {
		_, err := v.wait(t)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
	}
	require.Less(t, time.Since(began), 5*time.Second)
	require.True(t, p.client.conns.Failing(p.address))
	_, pending := unsent(p)
	require.Zero(t, pending)
	v := sendBatch(t.Context(), p, "a", labeledBatch("m", 1, at+1))
	require.True(t, v.isDone(), "the push must fail immediately")
	_, err = v.wait(t)
	require.ErrorIs(t, err, errUnreachable)

	cable.Resume()
	poll.Until(t, func() bool { return !p.client.conns.Failing(p.address) }, 20*time.Second, 2*time.Millisecond,
		"the peer recovers without a push")
	_, err = sendBatch(t.Context(), p, "a", labeledBatch("m", 1, at+2)).wait(t)
	require.NoError(t, err)
}

// TestSlowIngesterAppliesBackpressure checks that the server stops reading while its buffer is
// full.
func TestSlowIngesterAppliesBackpressure(t *testing.T) {
	i := newIngester(t, false)
	server := servePushes(t, i, 1<<20, "127.0.0.1:0")
	c := pushClient(t)
	p := c.Peer(server.address, "")
	open := server.gate.close()
	defer open()
	large := &ingesterapi.Batch{
		Metadata: []ingesterapi.Metadata{{Family: "m", Type: "counter", Help: strings.Repeat("x", 50<<10)}},
	}
	var all []*sendResult
	for range 60 {
		all = append(all, sendBatch(t.Context(), p, "a", large))
	}
	poll.Until(t, func() bool { return testutil.ToFloat64(server.server.buffered) > 900<<10 },
		20*time.Second, 2*time.Millisecond, "the buffer fills")
	require.Never(t, func() bool { return testutil.ToFloat64(server.server.buffered) > 1<<20 },
		50*time.Millisecond, 5*time.Millisecond)
	require.False(t, p.client.conns.Failing(p.address), "a slow peer must not be marked as failing")
	open()
	for _, v := range all {
		_, err := v.wait(t)
		require.NoError(t, err)
	}
	metadata, err := i.Metadata(t.Context(), "a", "m")
	require.NoError(t, err)
	require.Len(t, metadata, 1)
	poll.Until(t, func() bool { return testutil.ToFloat64(server.server.buffered) == 0 },
		20*time.Second, 2*time.Millisecond, "the buffer is released")
}

// TestStalledClientDoesNotBlockOtherClients checks that the server stops reading from a client that
// does not read its responses, while other clients can still push to the same tenant.
func TestStalledClientDoesNotBlockOtherClients(t *testing.T) {
	server := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
	var rejected atomic.Int64
	server.gate.failing(func(_ string, b *ingesterapi.Batch) error {
		if b.Series[0].Labels.Get(labels.MetricName) != "unread" {
			return nil
		}
		for _, each := range b.Series { // The batch may include sections of other clients.
			if each.Labels.Get(labels.MetricName) == "unread" {
				rejected.Add(1)
			}
		}
		// The response is twice the limit for unread responses.
		return errkind.New(errkind.Unavailable, "%s", strings.Repeat("x", 2*maxUnread))
	})
	p := pushClient(t).Peer(server.address, "")
	s := rawStream(t, p)
	send := func() {
		frame := rawFrame(t.Context(), 0, labeledBatch("unread", 1, testStartMillis()))
		require.NoError(t, s.SendMsg(&frame))
	}
	for n := range int64(10) {
		send()
		if n < 2 { // gRPC accepts the first response regardless of its size and blocks on the second.
			poll.Until(t, func() bool {
				return rejected.Load() == n+1 && testutil.ToFloat64(server.server.buffered) == 0
			}, 20*time.Second, 2*time.Millisecond, "the response is queued")
		}
	}
	poll.Until(t, func() bool { // A push fails if it is combined with a rejected section.
		_, err := sendBatch(t.Context(), p, "a", labeledBatch("m", 1, testStartMillis())).wait(t)
		return err == nil
	}, 20*time.Second, 2*time.Millisecond, "another client can push")
	require.Never(t, func() bool { return rejected.Load() > 3 }, 50*time.Millisecond, 5*time.Millisecond)
	for range 10 {
		require.NoError(t, s.RecvMsg(new(rpcframe.Frame)))
	}
}

// TestExpiredSectionsAreNotSent checks that the client drops sections whose context has ended. This
// bounds its memory and lets a slow ingester catch up quickly.
func TestExpiredSectionsAreNotSent(t *testing.T) {
	i := newIngester(t, false)
	server := servePushes(t, i, 1<<20, "127.0.0.1:0")
	p := pushClient(t).Peer(server.address, "")
	open := server.gate.close()
	defer open()
	large := func(metric string) *ingesterapi.Batch {
		b := labeledBatch(metric, 1, testStartMillis())
		b.Metadata = []ingesterapi.Metadata{{Family: "m", Type: "counter", Help: strings.Repeat("x", 50<<10)}}
		return b
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	var late []*sendResult
	for range 100 {
		late = append(late, sendBatch(ctx, p, "a", large("late")))
	}
	poll.Until(t, func() bool {
		return testutil.ToFloat64(server.server.buffered) > 900<<10
	}, 20*time.Second, 2*time.Millisecond, "the server's buffer is full")
	waiting, _ := unsent(p)
	require.Positive(t, waiting)
	cancel()
	for _, v := range late {
		_, err := v.wait(t)
		require.ErrorIs(t, err, errTimeout)
	}
	_, pending := unsent(p)
	require.Zero(t, pending, "expired sections must be released")
	require.False(t, p.client.conns.Failing(p.address), "a slow peer must not be marked as failing")

	// Only some of the queued sections expire.
	for range 40 {
		sendBatch(t.Context(), p, "a", large("full")) // Exceed the server's buffer and the connection's window.
	}
	short, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	gone := sendBatch(short, p, "a", labeledBatch("gone", 1, testStartMillis()))
	stays := sendBatch(t.Context(), p, "a", labeledBatch("stays", 1, testStartMillis()))
	_, err := gone.wait(t)
	require.ErrorIs(t, err, errTimeout)
	open()
	_, err = stays.wait(t)
	require.NoError(t, err)
	stored := contents(t, i, "a")
	require.NotContains(t, stored, labeledBatch("gone", 1, 0).Series[0].Labels.String())
	require.Contains(t, stored, labeledBatch("stays", 1, 0).Series[0].Labels.String())
}

// TestBadSectionDoesNotFailCombinedPush checks that the other sections of a combined push succeed.
func TestBadSectionDoesNotFailCombinedPush(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, gate *pushGate) {
		open := gate.close()
		defer open()
		at := testStartMillis()
		held := sendBatch(t.Context(), s, "a", labeledBatch("first", 1, at))
		poll.Until(t, func() bool { _, inside := gate.counts(); return inside == 1 },
			20*time.Second, 2*time.Millisecond, "the push is blocked in the gate")
		gate.failing(func(_ string, b *ingesterapi.Batch) error {
			for i := range b.Series {
				if b.Series[i].Labels.Get("poison") != "" {
					return errors.New("poisoned")
				}
			}
			return nil
		})
		var all []*sendResult
		for n := range 5 {
			b := labeledBatch("m", 2, at+int64(n))
			if n == 2 {
				b.Series[0].Labels = labels.FromStrings(labels.MetricName, "m", "poison", "x")
			}
			all = append(all, sendBatch(t.Context(), s, "a", b))
		}
		open()
		_, err := held.wait(t)
		require.NoError(t, err)
		for n, v := range all {
			r, err := v.wait(t)
			if n == 2 {
				require.ErrorContains(t, err, "poisoned")
				continue
			}
			require.NoError(t, err)
			require.Equal(t, 2, r.Floats)
		}
	})
}

// TestUnaccountedSamplesFailPush checks that samples without an outcome are not reported as stored.
func TestUnaccountedSamplesFailPush(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, gate *pushGate) {
		gate.Pusher = pusherFunc(func(b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			r.Refs, r.Floats = make([]uint64, len(b.Series)), len(b.Floats)-1
			return nil
		})
		_, err := sendBatch(t.Context(), s, "a", labeledBatch("m", 2, testStartMillis())).wait(t)
		require.ErrorContains(t, err, ingesterapi.ErrUnaccounted.Error())
	})
}

// TestPanicFailsOnlyItsSection covers panics while decoding a section and while building its
// result.
func TestPanicFailsOnlyItsSection(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, gate *pushGate) {
		stored := gate.Pusher
		gate.Pusher = pusherFunc(func(b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
			r.Floats = len(b.Floats)
			return nil // The missing references cause a panic in PushResult.Part.
		})
		_, err := sendBatch(t.Context(), s, "a", labeledBatch("m", 1, testStartMillis())).wait(t)
		require.Equal(t, errkind.Internal, errkind.Of(err))
		gate.Pusher = stored
		_, err = sendBatch(t.Context(), s, "a", labeledBatch("m", 1, testStartMillis())).wait(t)
		require.NoError(t, err)
	})

	l := NewLocal(newIngester(t, false), nil, slog.New(slog.DiscardHandler))
	defer func() { require.NoError(t, l.Close()) }()
	good := new(ingesterapi.SectionEncoder).Append(nil, labeledBatch("m", 1, testStartMillis()))
	// No known input makes the decoder panic, so use a slice that points to address 0.
	bad := *(*[]byte)(unsafe.Pointer(&struct {
		data     unsafe.Pointer
		len, cap int
	}{nil, 9, 9}))
	errs := make([]error, 3)
	var sections []*queuedSection
	for n, section := range [][]byte{good, bad, good} {
		sections = append(sections, &queuedSection{
			data:     section,
			queueKey: queueKey{tenant: "a"},
			deadline: time.Now().Add(time.Minute),
			done:     func(_ *ingesterapi.PushResult, err error) { errs[n] = err },
		})
	}
	l.batcher.push(sections)
	require.NoError(t, errs[0])
	require.Equal(t, errkind.Internal, errkind.Of(errs[1]))
	require.NoError(t, errs[2])
}

// pusherFunc adapts a function to Pusher and ignores the tenant.
type pusherFunc func(b *ingesterapi.Batch, r *ingesterapi.PushResult) error

func (f pusherFunc) Push(_ context.Context, _ string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	return f(b, r)
}

// TestDrainCompletesReceivedSections checks that a draining server responds to all received
// sections before it ends its streams.
func TestDrainCompletesReceivedSections(t *testing.T) {
	server := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
	p := pushClient(t).Peer(server.address, "")
	open := server.gate.close()
	defer open()
	at := testStartMillis()
	var all []*sendResult
	for n := range 10 {
		all = append(all, sendBatch(t.Context(), p, "a", labeledBatch("m", 2, at+int64(n))))
	}
	poll.Until(t, func() bool {
		_, inside := server.gate.counts()
		return inside == 1 && server.gate.series[0]/2+server.gate.waiting() == 10
	}, 20*time.Second, 2*time.Millisecond, "all have arrived")
	server.server.Drain()
	open()
	for _, v := range all {
		_, err := v.wait(t)
		require.NoError(t, err)
	}
	poll.Until(t, func() bool {
		_, err := sendBatch(t.Context(), p, "b", labeledBatch("m", 2, at)).wait(t)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		return strings.Contains(err.Error(), "shutting down")
	}, 20*time.Second, 2*time.Millisecond, "new sections are rejected")
	stopped := make(chan struct{})
	go func() {
		server.grpc.GracefulStop()
		close(stopped)
	}()
	select {
	case <-stopped:
	case <-time.After(20 * time.Second):
		t.Fatal("streams do not end")
	}
}

func TestCloseFailsAllPendingSections(t *testing.T) {
	server := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
	c := pushClient(t)
	p := c.Peer(server.address, "")
	open := server.gate.close()
	defer open()
	var all []*sendResult
	for n := range 10 {
		all = append(all, sendBatch(t.Context(), p, fmt.Sprint("t", n), labeledBatch("m", 2, testStartMillis())))
	}
	require.NoError(t, c.Close())
	for _, v := range all {
		require.True(t, v.isDone())
		_, err := v.wait(t)
		require.ErrorIs(t, err, errClientClosed)
	}
	for _, p := range []*Peer{p, c.Peer("127.0.0.1:1", "")} {
		v := sendBatch(t.Context(), p, "a", labeledBatch("m", 2, 1))
		require.True(t, v.isDone())
		_, err := v.wait(t)
		require.ErrorIs(t, err, errClientClosed)
	}
}

// TestIdleStreamIsClosed also checks that the next section opens a new stream.
func TestIdleStreamIsClosed(t *testing.T) {
	server := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
	c := pushClient(t)
	c.idleTimeout = 10 * time.Millisecond
	p := c.Peer(server.address, "")
	at := testStartMillis()
	for range 3 {
		_, err := sendBatch(t.Context(), p, "a", labeledBatch("m", 2, at)).wait(t)
		require.NoError(t, err)
		poll.Until(t, func() bool {
			p.mu.Lock()
			defer p.mu.Unlock()
			return p.stream == nil
		}, 20*time.Second, 2*time.Millisecond, "the stream is closed")
	}
	c.working.Wait()
}

// TestCallbackMayCallSend covers a client that resends stale series with labels from within the
// callback.
func TestCallbackMayCallSend(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, _ *pushGate) {
		at := testStartMillis()
		last := &sendResult{completed: make(chan struct{})}
		b := refBatch(&ingesterapi.PushResult{TSDBEpoch: 77, Refs: []uint64{5}}, at)
		s.Send(t.Context(), "a", b, func(r *ingesterapi.PushResult, err error) {
			if err != nil || len(r.Stale) != 1 {
				t.Errorf("%v %v", r, err)
			}
			s.Send(t.Context(), "a", labeledBatch("m", 1, at), last.done)
		})
		r, err := last.wait(t)
		require.NoError(t, err)
		require.Equal(t, 1, r.Floats)
	})
}

// TestExpiredSectionsAreNotStored checks that the server skips a section whose deadline passed
// while it was queued.
func TestExpiredSectionsAreNotStored(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, gate *pushGate) {
		open := gate.close()
		defer open()
		at := testStartMillis()
		held := sendBatch(t.Context(), s, "a", labeledBatch("m", 1, at))
		poll.Until(t, func() bool { _, inside := gate.counts(); return inside == 1 },
			20*time.Second, 2*time.Millisecond, "the push is blocked in the gate")
		const timeout = 30 * time.Millisecond
		ctx, cancel := context.WithTimeout(t.Context(), timeout)
		defer cancel()
		late := sendBatch(deadlineOnly{ctx}, s, "a", labeledBatch("late", 1, at))
		poll.Until(t, func() bool { return gate.waiting() == 1 }, 20*time.Second, 2*time.Millisecond,
			"the push is queued")
		<-time.After(timeout + time.Millisecond) // The server rounds the timeout up and starts it on arrival.
		open()
		_, err := held.wait(t)
		require.NoError(t, err)
		_, err = late.wait(t)
		require.ErrorContains(t, err, errTimeout.Error())
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		_, err = sendBatch(t.Context(), s, "a", labeledBatch("last", 1, at)).wait(t)
		require.NoError(t, err)
		require.Len(t, contents(t, ingesterOf(t, gate), "a"), 2)
	})
}

// TestIncompatiblePeerIsUnavailable checks that a push to a server with another protocol version,
// as during an upgrade, fails with a retryable error.
func TestIncompatiblePeerIsUnavailable(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer()
	var served sync.WaitGroup
	served.Go(func() { _ = server.Serve(listener) }) // ends with Stop
	defer served.Wait()
	defer server.Stop()
	_, err = sendBatch(t.Context(), pushClient(t).Peer(listener.Addr().String(), ""),
		"a", labeledBatch("m", 1, testStartMillis())).wait(t)
	require.Equal(t, errkind.Unavailable, errkind.Of(err), err)
}

// deadlineOnly is a context that reports a deadline but never ends. The client therefore leaves it
// to the server to enforce the deadline.
type deadlineOnly struct {
	context.Context //nolint:containedctx // The type is itself a context.
}

func (deadlineOnly) Done() <-chan struct{} { return nil }
func (deadlineOnly) Err() error            { return nil }

// stalledPusher blocks the pushes of the tenant "stalled" until resume is closed.
type stalledPusher struct {
	Pusher

	resume chan struct{}
}

func (p stalledPusher) Push(ctx context.Context, id string, b *ingesterapi.Batch, r *ingesterapi.PushResult) error {
	if id == "stalled" {
		<-p.resume
	}
	return p.Pusher.Push(ctx, id, b, r)
}

func TestStalledTenantDoesNotBlockTheStream(t *testing.T) {
	pusher := stalledPusher{newIngester(t, false), make(chan struct{})}
	defer close(pusher.resume)
	server := servePushes(t, pusher, 0, "127.0.0.1:0")
	p := pushClient(t).Peer(server.address, "")
	large := &ingesterapi.Batch{Metadata: []ingesterapi.Metadata{{Family: "m", Help: strings.Repeat("x", 1<<20)}}}
	var last *sendResult
	for range server.server.bufferLimit>>20 + 2 {
		last = sendBatch(t.Context(), p, "stalled", large)
	}

	_, err := sendBatch(t.Context(), p, "a", labeledBatch("m", 1, testStartMillis())).wait(t)
	require.NoError(t, err)
	_, err = last.wait(t)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

package rpc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/test/poll"
)

// runRemoteAndLocal runs a test against an ingester over gRPC and against an ingester in the same
// process.
func runRemoteAndLocal(t *testing.T, test func(t *testing.T, s sender, gate *pushGate)) {
	t.Run("remote", func(t *testing.T) {
		server := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
		test(t, pushClient(t).Peer(server.address, ""), server.gate)
	})
	t.Run("local", func(t *testing.T) {
		g := &pushGate{Pusher: newIngester(t, false)}
		l := NewLocal(g, nil, slog.New(slog.DiscardHandler))
		g.waiting = waitingIn(l.batcher)
		t.Cleanup(func() { require.NoError(t, l.Close()) })
		test(t, l, g)
	})
}

func testStartMillis() int64 { return testStart.UnixMilli() }

// randomWrite returns a batch with few distinct series and timestamps, so that some samples are
// rejected.
func randomWrite(r *rand.Rand, known map[string]uint64, incarnation uint64) (*ingesterapi.Batch, []string) {
	b, names := &batch{}, []string(nil)
	b.TSDBEpoch = incarnation
	for range 1 + r.IntN(6) {
		lset := labels.FromStrings(labels.MetricName, "m", "i", fmt.Sprint(r.IntN(8)))
		for range r.IntN(4) {
			at := testStartMillis() - int64(r.IntN(10))*60_000 - int64(r.IntN(2))*int64(r.IntN(20))*3_600_000
			if r.IntN(4) == 0 {
				h := &histogram.Histogram{
					Schema:          1,
					Count:           3,
					Sum:             2,
					ZeroCount:       1,
					PositiveSpans:   []histogram.Span{{Offset: int32(r.IntN(3)), Length: 1}},
					PositiveBuckets: []int64{2},
				}
				b.Histograms = append(b.Histograms, ingesterapi.Histogram{T: at, H: h})
			} else {
				b.Floats = append(b.Floats, ingesterapi.Float{T: at, V: float64(r.IntN(2))})
			}
		}
		s := ingesterapi.Series{Labels: lset}
		if ref := known[lset.String()]; ref != 0 && r.IntN(2) == 0 {
			s = ingesterapi.Series{Ref: ref}
		}
		b.end(s)
		names = append(names, lset.String())
	}
	return &b.Batch, names
}

// TestSendMatchesDirectPush checks that Send has the same effect and result as calling the
// ingester's Push directly.
func TestSendMatchesDirectPush(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, gate *pushGate) {
		direct := newIngester(t, false)
		r := rand.New(rand.NewPCG(5, 6))
		known, knownDirect := map[string]uint64{}, map[string]uint64{}
		var epoch, epochDirect uint64
		for range 200 {
			seed := r.Uint64()
			b, names := randomWrite(rand.New(rand.NewPCG(seed, 0)), known, epoch)
			bd, _ := randomWrite(rand.New(rand.NewPCG(seed, 0)), knownDirect, epochDirect)
			var want ingesterapi.PushResult
			require.NoError(t, direct.Push(t.Context(), "a", bd, &want))
			got, err := sendBatch(t.Context(), s, "a", b).wait(t)
			require.NoError(t, err)
			require.Equal(t, []int{want.Floats, want.Histograms}, []int{got.Floats, got.Histograms})
			require.Len(t, got.Stale, len(want.Stale))
			require.Len(t, got.Rejected, len(want.Rejected))
			for i := range want.Rejected {
				require.Equal(t, want.Rejected[i], got.Rejected[i])
			}
			epoch, epochDirect = got.TSDBEpoch, want.TSDBEpoch
			for i := range b.Series {
				if b.Series[i].Ref == 0 {
					require.Equal(t, want.Refs[i] == 0, got.Refs[i] == 0)
					known[names[i]], knownDirect[names[i]] = got.Refs[i], want.Refs[i]
				}
			}
		}
		stored := ingesterOf(t, gate)
		require.Equal(t, contents(t, direct, "a"), contents(t, stored, "a"))
	})
}

func TestTenantsSeriesExemplarsAndMetadataArrive(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, gate *pushGate) {
		at := testStartMillis()
		var all []*sendResult
		for n := range 20 {
			b := labeledBatch("m", 3+n, at)
			b.Exemplars = append(b.Exemplars,
				ingesterapi.Exemplar{T: at, V: 1.5, Labels: labels.FromStrings("trace", fmt.Sprint(n))})
			b.Series[len(b.Series)-1].ExemplarsEnd = 1
			b.Metadata = []ingesterapi.Metadata{{Family: "m", Type: "counter", Help: "help", Unit: "s"}}
			all = append(all, sendBatch(t.Context(), s, fmt.Sprint("tenant", n%7), b))
		}
		for n, v := range all {
			r, err := v.wait(t)
			require.NoError(t, err)
			require.Equal(t, 3+n, r.Floats)
			require.Equal(t, 1, r.Exemplars)
			require.Len(t, r.Refs, 3+n)
		}
		i := ingesterOf(t, gate)
		for n := range 7 {
			id := fmt.Sprint("tenant", n)
			require.Len(t, contents(t, i, id), 3+n+7*((19-n)/7))
			found, err := i.Exemplars(t.Context(), id, at, at, []*labels.Matcher{anyName()})
			require.NoError(t, err)
			require.NotEmpty(t, found)
			metadata, err := i.Metadata(t.Context(), id, "m")
			require.NoError(t, err)
			require.Equal(t, []ingesterapi.Metadata{{Family: "m", Type: "counter", Help: "help", Unit: "s"}}, metadata)
		}
	})
}

// TestQueuedSectionsAreCombined checks that waiting sections are pushed as one batch and that each
// gets its own part of the result.
func TestQueuedSectionsAreCombined(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, gate *pushGate) {
		at := testStartMillis()
		first, err := sendBatch(t.Context(), s, "a", labeledBatch("m", 4, at)).wait(t)
		require.NoError(t, err)
		open := gate.close()
		defer open()
		before, _ := gate.counts()
		held := sendBatch(t.Context(), s, "a", refBatch(first, at+1))
		poll.Until(t, func() bool { _, inside := gate.counts(); return inside == 1 },
			20*time.Second, 2*time.Millisecond, "the push is blocked in the gate")

		var all []*sendResult
		for n := range 10 {
			b := refBatch(first, at+2+int64(n))
			if n%2 == 1 { // A different value for an existing timestamp.
				b.Floats[2].T, b.Floats[2].V = at, -1
			}
			if n == 4 { // References from another TSDB epoch.
				b.TSDBEpoch++
			}
			all = append(all, sendBatch(t.Context(), s, "a", b))
		}
		require.False(t, held.isDone())
		poll.Until(t, func() bool { return gate.waiting() == 10 }, 20*time.Second, 2*time.Millisecond,
			"all have arrived")
		open()
		for n, v := range all {
			r, err := v.wait(t)
			require.NoError(t, err)
			switch {
			case n == 4:
				require.Equal(t, []int{0, 1, 2, 3}, r.Stale)
				require.Zero(t, r.Floats)
			case n%2 == 1:
				require.Equal(t, 3, r.Floats, n)
				require.Len(t, r.Rejected, 1)
				require.Equal(t, []int32{2}, r.Rejected[0].Samples)
				require.Equal(t, 2, r.Rejected[0].Series)
			default:
				require.Equal(t, 4, r.Floats)
				require.Empty(t, r.Rejected)
			}
			require.Equal(t, first.TSDBEpoch, r.TSDBEpoch)
		}
		after, _ := gate.counts()
		require.Equal(t, 4, after-before,
			"expected pushes: the blocked one, the sections before the other epoch, that section, and the "+
				"sections after it")
	})
}

// TestPushDoesNotModifyCallerHistograms checks that the local ingester gets copies of histograms.
// The TSDB recodes a gauge histogram that lacks buckets of its predecessor, while the same
// histogram is being sent to other replicas. The race detector would also report this.
func TestPushDoesNotModifyCallerHistograms(t *testing.T) {
	server := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
	remote := pushClient(t).Peer(server.address, "")
	local := NewLocal(newIngester(t, false), nil, slog.New(slog.DiscardHandler))
	defer func() { require.NoError(t, local.Close()) }()
	for n := range 50 {
		h := &histogram.Histogram{
			Schema: 1, Count: 2, Sum: 2, CounterResetHint: histogram.GaugeType,
			PositiveSpans: []histogram.Span{{Offset: int32(n % 7), Length: 1}}, PositiveBuckets: []int64{2},
		}
		fh := h.ToFloat(nil)
		before, beforeFloat := h.Copy(), fh.Copy()
		b := &batch{}
		for i, sample := range []ingesterapi.Histogram{{H: h}, {FH: fh}} {
			sample.T = testStartMillis() + int64(n)
			b.Histograms = append(b.Histograms, sample)
			b.end(ingesterapi.Series{Labels: labels.FromStrings(labels.MetricName, "m", "i", fmt.Sprint(i))})
		}
		var all []*sendResult
		for _, to := range []sender{local, remote, remote} {
			all = append(all, sendBatch(t.Context(), to, "a", &b.Batch))
		}
		for _, v := range all {
			r, err := v.wait(t)
			require.NoError(t, err)
			require.Equal(t, 2, r.Histograms)
		}
		require.Equal(t, before, h)
		require.Equal(t, beforeFloat, fh)
	}
}

func TestReferencesOfAnotherEpochAreStale(t *testing.T) {
	first := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
	p := pushClient(t).Peer(first.address, "")
	at := testStartMillis()
	r, err := sendBatch(t.Context(), p, "a", labeledBatch("m", 3, at)).wait(t)
	require.NoError(t, err)
	first.stop()
	poll.Until(t, func() bool {
		_, err := sendBatch(t.Context(), p, "a", refBatch(r, at+1)).wait(t)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		return p.client.conns.Failing(p.address)
	}, 20*time.Second, 2*time.Millisecond, "the peer is marked as failing")

	again := newIngester(t, false)
	servePushes(t, again, 0, first.address)
	poll.Until(t, func() bool { return !p.client.conns.Failing(p.address) }, 20*time.Second, 2*time.Millisecond,
		"the peer is back")
	stale, err := sendBatch(t.Context(), p, "a", refBatch(r, at+1)).wait(t)
	require.NoError(t, err)
	require.Equal(t, []int{0, 1, 2}, stale.Stale)
	require.Zero(t, stale.Floats)
	require.Empty(t, contents(t, again, "a"))
	fresh, err := sendBatch(t.Context(), p, "a", labeledBatch("m", 3, at+1)).wait(t)
	require.NoError(t, err)
	require.NotEqual(t, r.TSDBEpoch, fresh.TSDBEpoch)
	require.Equal(t, 3, fresh.Floats)
}

func TestErrorsKeepTheirKind(t *testing.T) {
	runRemoteAndLocal(t, func(t *testing.T, s sender, gate *pushGate) {
		gate.failing(func(id string, _ *ingesterapi.Batch) error {
			switch id {
			case "limited":
				return &errkind.Error{
					Kind: errkind.Limited, RetryAfter: 1500 * time.Millisecond, Err: errors.New("too fast"),
				}
			case "panic":
				panic("of a test")
			}
			return fmt.Errorf("push: %w", errkind.New(errkind.Unavailable, "no disk"))
		})
		_, err := sendBatch(t.Context(), s, "limited", labeledBatch("m", 1, 1)).wait(t)
		require.Equal(t, errkind.Limited, errkind.Of(err))
		require.Equal(t, 1500*time.Millisecond, errkind.RetryAfter(err))
		require.ErrorContains(t, err, "too fast")
		_, err = sendBatch(t.Context(), s, "other", labeledBatch("m", 1, 1)).wait(t)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
		require.ErrorContains(t, err, "push: no disk")
		_, err = sendBatch(t.Context(), s, "panic", labeledBatch("m", 1, 1)).wait(t)
		require.Equal(t, errkind.Internal, errkind.Of(err))
		_, err = sendBatch(t.Context(), s, "..", labeledBatch("m", 1, 1)).wait(t)
		require.Equal(t, errkind.Invalid, errkind.Of(err))

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		canceled := sendBatch(ctx, s, "other", labeledBatch("m", 1, 1))
		require.True(t, canceled.isDone())
		_, err = canceled.wait(t)
		require.Equal(t, errkind.Unavailable, errkind.Of(err))
	})
}

// rawStream opens a push stream to the peer's ingester, on which a test can send arbitrary frames.
func rawStream(t *testing.T, p *Peer) grpc.ClientStream {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	t.Cleanup(cancel)
	conn, err := p.client.conns.Get(p.address)
	require.NoError(t, err)
	t.Cleanup(conn.Release)
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, PushMethod)
	require.NoError(t, err)
	return s
}

// rawFrame returns a push frame for tenant "a" with a timeout of one minute.
func rawFrame(ctx context.Context, number uint64, b *ingesterapi.Batch) rpcframe.Frame {
	frame := new(ingesterapi.SectionEncoder).Append(appendHeader(ctx, nil, number, "a", b), b)
	setTimeout(frame, time.Now().Add(time.Minute))
	return frame
}

// TestMalformedSectionGetsErrorResponse checks that a malformed section fails alone and that the
// next section is stored.
func TestMalformedSectionGetsErrorResponse(t *testing.T) {
	server := servePushes(t, newIngester(t, false), 0, "127.0.0.1:0")
	p := pushClient(t).Peer(server.address, "")
	ctx, s := t.Context(), rawStream(t, p)
	b := labeledBatch("m", 1, testStartMillis())
	cut := rawFrame(ctx, 0, b)
	for number, frame := range []rpcframe.Frame{cut[:len(cut)-1], {1, 7}, rawFrame(ctx, 2, b)} {
		require.NoError(t, s.SendMsg(&frame))
		var response rpcframe.Frame
		require.NoError(t, s.RecvMsg(&response))
		d := rpcframe.NewDecoder(response)
		require.Equal(t, number, d.Number(2))
		require.Equal(t, []string{"internal", "internal", ""}[number], d.Text())
	}
}

// TestQueueTimeCountsAgainstDeadline checks that the timeout includes time spent in the client's
// queue and waiting for the server's buffer. Otherwise the ingester would work for clients that
// have given up.
func TestQueueTimeCountsAgainstDeadline(t *testing.T) {
	s := &clientStream{peer: &Peer{}, unsent: []uint64{300}, pending: map[uint64]*sentSection{
		300: {
			frame:    rawFrame(t.Context(), 300, labeledBatch("m", 1, testStartMillis())),
			deadline: time.Now().Add(time.Second),
		},
	}}
	frame, _ := s.nextFrame()
	d := rpcframe.NewDecoder(frame)
	require.Equal(t, uint64(300), d.Uvarint())
	require.LessOrEqual(t, binary.LittleEndian.Uint32(d.Bytes(4)), uint32(1001))

	until := make(chan time.Time, 1)
	server := servePushes(t, deadlineRecorder(until), 1<<20, "127.0.0.1:0")
	require.NoError(t, server.server.buffer.Acquire(t.Context(), 1<<20))
	frame = rawFrame(t.Context(), 0, labeledBatch("m", 1, testStartMillis()))
	require.NoError(t, rawStream(t, pushClient(t).Peer(server.address, "")).SendMsg(&frame))
	poll.Until(t, func() bool { return !server.server.buffer.TryAcquire(0) }, 20*time.Second, 2*time.Millisecond,
		"the section waits for buffer space")
	waited := time.Now()
	server.server.buffer.Release(1 << 20)
	require.LessOrEqual(t, (<-until).Sub(waited), time.Minute)
}

// deadlineRecorder is a Pusher that sends the deadline of each push to the channel.
type deadlineRecorder chan time.Time

func (d deadlineRecorder) Push(ctx context.Context, _ string, _ *ingesterapi.Batch, _ *ingesterapi.PushResult) error {
	until, _ := ctx.Deadline()
	d <- until
	return errors.New("nothing is stored")
}

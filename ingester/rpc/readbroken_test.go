package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/exemplar"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/ingester"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/protocol/seriesrpc"
	"github.com/duramendb/duramen/test/poll"
)

// requireUnreachable asserts that err reports an unreachable ingester.
func requireUnreachable(t testing.TB, err error) {
	t.Helper()
	require.ErrorIs(t, err, ingesterapi.ErrUnreachable)
	require.Equal(t, errkind.Unavailable, errkind.Of(err))
}

// relay is a gRPC proxy in front of a read server that lets a test alter the response frames.
type relay struct {
	to       *wire
	commands sync.WaitGroup
	// frame is called with each response frame and its index. It returns the frames to send
	// instead. An error ends the call, and errCleanEnd ends it with status OK.
	frame func(ctx context.Context, n int, frame []byte) ([][]byte, error)
}

var errCleanEnd = errors.New("end the call with success")

func (r *relay) handle(_ any, in grpc.ServerStream) error {
	method, _ := grpc.MethodFromServerStream(in)
	ctx, cancel := context.WithCancel(in.Context())
	defer cancel()
	md, _ := metadata.FromIncomingContext(ctx)
	conn, err := r.to.conns.Get(r.to.address)
	if err != nil {
		return err
	}
	defer conn.Release()
	desc := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	out, err := conn.NewStream(metadata.NewOutgoingContext(ctx, md), desc, method)
	if err != nil {
		return err
	}
	r.commands.Go(func() { // Forward the client's frames, starting with the request.
		for {
			var f rpcframe.Frame
			if in.RecvMsg(&f) != nil || out.SendMsg(&f) != nil {
				return
			}
		}
	})
	for n := 0; ; n++ {
		var f rpcframe.Frame
		if err := out.RecvMsg(&f); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return status.Error(codes.Unavailable, "relay: "+err.Error())
		}
		frames, err := r.frame(ctx, n, f)
		for _, f := range frames {
			if err := in.SendMsg((*rpcframe.Frame)(&f)); err != nil {
				return err
			}
		}
		if errors.Is(err, errCleanEnd) {
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func reuseStreams(s *seriesrpc.Service) { s.ReusesStreams = true }

// startRelay starts the relay and returns a Reader that connects through it. With reused streams, the index
// of a frame counts all messages of its stream.
func startRelay(t *testing.T, r *relay, options ...func(*seriesrpc.Service)) *Reader {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := grpc.NewServer(grpc.ForceServerCodecV2(rpcframe.Codec{}), grpc.UnknownServiceHandler(r.handle),
		grpc.WaitForHandlers(true))
	var served sync.WaitGroup
	served.Go(func() { _ = server.Serve(l) })
	pool, _, reader := dialWire(t, l.Addr().String(), 20*time.Second, nil)
	service := readService()
	service.ReusesStreams = false
	for _, option := range options {
		option(&service)
	}
	reader.rpc = seriesrpc.NewClient(service, pool, "relay_", nil)
	t.Cleanup(func() {
		server.Stop()
		served.Wait()
		r.commands.Wait()
	})
	return reader
}

// smallFrames makes the server split its responses into many frames.
func smallFrames(s *ReadServer) { s.rpc.FrameBytes = 500 }

// readMethod calls one method of a Reader and formats the response as text.
type readMethod struct {
	name string
	call func(ctx context.Context, r *Reader) (string, error)
}

func readMethods() []readMethod {
	from, to := int64(0), testStart.UnixMilli()+1e9
	return []readMethod{
		{"Plan", func(ctx context.Context, r *Reader) (string, error) {
			held, err := r.Plan(ctx, "a", everything, from, to)
			return fmt.Sprint(held), err
		}},
		{"Select", func(ctx context.Context, r *Reader) (string, error) {
			set, _, err := selectAll(ctx, r, everything, from, to, anyName())
			text := ""
			for _, s := range set {
				text += fmt.Sprintln(s.labels, len(s.chunks))
				for _, c := range s.chunks {
					text += fmt.Sprintln(c.MinTime, c.MaxTime, c.Chunk.Encoding(), string(c.Chunk.Bytes()))
				}
			}
			return text, err
		}},
		{"LabelValues", func(ctx context.Context, r *Reader) (string, error) {
			values, held, err := r.LabelValues(ctx, "a", everything, from, to, "i", nil, anyName())
			return fmt.Sprint(values, held), err
		}},
		{"LabelNames", func(ctx context.Context, r *Reader) (string, error) {
			values, held, err := r.LabelNames(ctx, "a", everything, from, to, &storage.LabelHints{Limit: 3})
			return fmt.Sprint(values, held), err
		}},
		{"Exemplars", func(ctx context.Context, r *Reader) (string, error) {
			found, err := r.Exemplars(ctx, "a", from, to, []*labels.Matcher{anyName()})
			return fmt.Sprint(found), err
		}},
		{"Metadata", func(ctx context.Context, r *Reader) (string, error) {
			found, err := r.Metadata(ctx, "a", "")
			return fmt.Sprint(found), err
		}},
		{"HeadStats", func(ctx context.Context, r *Reader) (string, error) {
			found, err := r.HeadStats(ctx, "a", 50)
			return fmt.Sprint(found), err
		}},
		{"Cardinality", func(ctx context.Context, r *Reader) (string, error) {
			found, err := r.Cardinality(ctx, "a", []string{"i"}, 0)
			return fmt.Sprint(found), err
		}},
		{"UserStats", func(ctx context.Context, r *Reader) (string, error) {
			found, err := r.UserStats(ctx, "a")
			return fmt.Sprint(found), err
		}},
	}
}

// fillExtras pushes series with exemplars and metadata to the ingester.
func fillExtras(t testing.TB, i *ingester.Ingester) {
	t.Helper()
	b, t0 := &batch{}, testStart.UnixMilli()
	for n := range 40 {
		b.Floats = append(b.Floats, ingesterapi.Float{T: t0, V: 1})
		for e := range int64(3) {
			b.Exemplars = append(b.Exemplars, ingesterapi.Exemplar{
				T: t0 - 10 + e, V: math.Pi, Labels: labels.FromStrings("trace_id", fmt.Sprint(n, e)),
			})
		}
		b.end(ingesterapi.Series{
			Labels: labels.FromStrings("__name__", "x", "i", fmt.Sprintf("value %03d of the label", n)),
		})
		b.Metadata = append(b.Metadata, ingesterapi.Metadata{
			Family: fmt.Sprintf("x%d", n), Type: "counter", Help: "help of \xff", Unit: "seconds",
		})
	}
	poll.Until(t, func() bool { // Exemplars can be dropped during a head compaction.
		return push(t, i, b).Exemplars == 120
	}, 10*time.Second, time.Millisecond)
}

// TestRemoteReadsMatchLocalReads compares all read methods except Select with LocalReader.
func TestRemoteReadsMatchLocalReads(t *testing.T) {
	i := newIngester(t, false)
	fillExtras(t, i)
	w := startWire(t, i, smallFrames)
	l := NewLocalReader(i)
	ctx, from, to := t.Context(), int64(0), testStart.UnixMilli()
	for range 2 { // Run before and after a flush.
		for _, id := range []string{"a", "empty"} {
			view := ingesterapi.PinnedManifest{Version: 3, Cut: to}
			held, err := w.Plan(ctx, id, view, from, to)
			require.NoError(t, err)
			wantHeld, err := l.Plan(ctx, id, view, from, to)
			require.NoError(t, err)
			require.Equal(t, wantHeld, held)
			for _, hints := range []*storage.LabelHints{nil, {Limit: 7}} {
				got, held, err := w.LabelValues(ctx, id, view, from, to, "i", hints, anyName())
				require.NoError(t, err)
				want, wantHeld, err := l.LabelValues(ctx, id, view, from, to, "i", hints, anyName())
				require.NoError(t, err)
				require.ElementsMatch(t, want, got)
				require.Equal(t, wantHeld, held)
				got, _, err = w.LabelNames(ctx, id, view, from, to, hints, anyName())
				require.NoError(t, err)
				want, _, err = l.LabelNames(ctx, id, view, from, to, hints, anyName())
				require.NoError(t, err)
				require.ElementsMatch(t, want, got)
			}
			sets := [][]*labels.Matcher{
				{anyName(), labels.MustNewMatcher(labels.MatchRegexp, "i", "value 00.*")},
				{labels.MustNewMatcher(labels.MatchRegexp, "i", "value 02.*")},
			}
			exemplars, err := w.Exemplars(ctx, id, from, to, sets...)
			require.NoError(t, err)
			wantExemplars, err := l.Exemplars(ctx, id, from, to, sets...)
			require.NoError(t, err)
			require.Equal(t, wantExemplars, exemplars)
			for _, family := range []string{"", "x7", "none"} {
				got, err := w.Metadata(ctx, id, family)
				require.NoError(t, err)
				want, err := l.Metadata(ctx, id, family)
				require.NoError(t, err)
				require.ElementsMatch(t, want, got)
			}
			head, err := w.HeadStats(ctx, id, 20)
			require.NoError(t, err)
			wantHead, err := l.HeadStats(ctx, id, 20)
			require.NoError(t, err)
			require.Equal(t, fmt.Sprint(wantHead), fmt.Sprint(head))
			for _, names := range [][]string{nil, {"i"}} {
				for _, matchers := range [][]*labels.Matcher{nil, sets[0]} {
					got, err := w.Cardinality(ctx, id, names, 0, matchers...)
					require.NoError(t, err)
					want, err := l.Cardinality(ctx, id, names, 0, matchers...)
					require.NoError(t, err)
					require.Equal(t, want.Series, got.Series)
					require.Len(t, got.Labels, len(want.Labels))
					for i, label := range want.Labels {
						require.Equal(t, label.Name, got.Labels[i].Name)
						require.ElementsMatch(t, label.Values, got.Labels[i].Values)
						require.ElementsMatch(t, label.Hashes, got.Labels[i].Hashes)
					}
				}
			}
			user, err := w.UserStats(ctx, id)
			require.NoError(t, err)
			wantUser, err := l.UserStats(ctx, id)
			require.NoError(t, err)
			require.Equal(t, wantUser, user)
		}
		_, err := i.Flush(ctx, "a", true)
		require.NoError(t, err)
	}
}

// TestTruncatedResponseIsAnError ends the response early, or drops, truncates or duplicates a
// frame, for each read method.
func TestTruncatedResponseIsAnError(t *testing.T) {
	i := newIngester(t, false)
	fill(t, i, seeded(t), 5, false)
	fillExtras(t, i)
	w := startWire(t, i, smallFrames)
	var fault atomic.Pointer[frameFault] // Atomic, because an abandoned call may still be running in the relay.
	var frames atomic.Int64
	reader := startRelay(t, &relay{to: w, frame: func(_ context.Context, n int, frame []byte) ([][]byte, error) {
		frames.Store(int64(n) + 1)
		return fault.Load().frame(n, frame)
	}})
	for _, q := range readMethods() {
		fault.Store(&frameFault{at: -1})
		want, err := q.call(t.Context(), reader)
		require.NoError(t, err, q.name)
		whole := int(frames.Load())
		require.Positive(t, whole, q.name)
		got, err := q.call(t.Context(), w.Reader)
		require.NoError(t, err)
		require.Equal(t, want, got, q.name)
		for at := 0; at < whole; at += max(1, min(whole/10, whole-1-at)) {
			for _, how := range []string{"success", "status", "left out", "half of it", "twice"} {
				if how == "twice" && at == whole-1 {
					continue // The client does not read past the last frame.
				}
				fault.Store(&frameFault{at, how})
				_, err := q.call(t.Context(), reader)
				require.ErrorIs(t, err, ingesterapi.ErrUnreachable, "%s, frame %d of %d: %s", q.name, at, whole, how)
				require.Equal(t, errkind.Unavailable, errkind.Of(err))
			}
		}
	}
}

// A response on a reused stream has no trailer, so only its own frames show that it is complete.
func TestTruncatedResponseOnAReusedStreamIsAnError(t *testing.T) {
	i := newIngester(t, false)
	fill(t, i, seeded(t), 5, false)
	fillExtras(t, i)
	w := startWire(t, i, smallFrames)
	var fault atomic.Pointer[frameFault]
	faulty := startRelay(t, &relay{to: w, frame: func(_ context.Context, n int, frame []byte) ([][]byte, error) {
		return fault.Load().frame(n, frame)
	}}, reuseStreams)
	var frames atomic.Int64
	counted := startRelay(t, &relay{to: w, frame: func(_ context.Context, _ int, frame []byte) ([][]byte, error) {
		frames.Add(1)
		return [][]byte{frame}, nil
	}}, reuseStreams)

	for _, q := range readMethods() {
		_, err := q.call(t.Context(), counted)
		require.NoError(t, err, q.name)
		whole := int(frames.Swap(0))
		for at := 0; at < whole; at += max(1, min(at, whole/10, whole-1-at)) {
			for _, how := range []string{"success", "status"} {
				fault.Store(&frameFault{at, how})
				_, err := q.call(t.Context(), faulty)
				require.ErrorIs(t, err, ingesterapi.ErrUnreachable, "%s, frame %d of %d: %s", q.name, at, whole, how)
			}
		}
	}
}

// A proxy can end a stream between two calls, and the client notices that only during the next call.
func TestCallIsRepeatedIfItsReusedStreamHasEnded(t *testing.T) {
	w := startWire(t, newIngester(t, false), nil)
	const framesOfPlan = 2 // the number of the call, and the response header
	for _, how := range []string{"success", "status", "half of it"} {
		fault := &frameFault{framesOfPlan, how}
		reader := startRelay(t, &relay{to: w, frame: func(_ context.Context, n int, frame []byte) ([][]byte, error) {
			return fault.frame(n, frame)
		}}, reuseStreams)
		before := w.streams.Load()
		for range 3 {
			_, err := reader.Plan(t.Context(), "a", everything, 0, 1)
			require.NoError(t, err, how)
		}
		require.EqualValues(t, 3, w.streams.Load()-before, how)
	}
}

// frameFault describes a fault to inject into one response frame.
type frameFault struct {
	at  int
	how string
}

func (d *frameFault) frame(n int, frame []byte) ([][]byte, error) {
	switch {
	case n != d.at:
		return [][]byte{frame}, nil
	case d.how == "success":
		return nil, errCleanEnd
	case d.how == "status":
		return nil, status.Error(codes.Internal, "stream is reset")
	case d.how == "half of it":
		return [][]byte{frame[:len(frame)/2]}, nil
	case d.how == "twice":
		return [][]byte{frame, frame}, nil
	}
	return nil, nil
}

func TestReadErrorsKeepTheirKind(t *testing.T) {
	i := newIngester(t, false)
	for _, want := range []error{
		errkind.New(errkind.Unavailable, "starting"),
		&errkind.Error{Kind: errkind.Limited, RetryAfter: 3 * time.Second, Err: errors.New("too many")},
		errkind.New(errkind.Corrupt, "block is corrupt"),
		errkind.New(errkind.Invalid, "no"),
		errkind.New(errkind.Unprocessable, "too much"),
		errors.New("internal"),
	} {
		w := startWire(t, &failingIngester{Readable: i, err: want}, nil)
		for _, q := range readMethods() {
			_, err := q.call(t.Context(), w.Reader)
			require.Equal(t, errkind.Of(want), errkind.Of(err), "%s: %v", q.name, err)
			require.Equal(t, errkind.RetryAfter(want), errkind.RetryAfter(err), q.name)
			require.ErrorContains(t, err, want.Error(), q.name)
			require.NotErrorIs(t, err, ingesterapi.ErrUnreachable,
				"an error from the ingester must not be reported as unreachable")
		}
		require.InDelta(t, len(readMethods()), w.counterSum(t, "duramen_ingester_client_read_calls_total"), 0)
	}
	_, err := startWire(t, i, nil).Plan(t.Context(), "no/tenant", everything, 0, 1)
	require.Equal(t, errkind.Invalid, errkind.Of(err))
	require.NotErrorIs(t, err, ingesterapi.ErrUnreachable)
}

// failingIngester returns err from every read method.
type failingIngester struct {
	Readable
	err error
}

func (f *failingIngester) Plan(
	context.Context, string, ingesterapi.PinnedManifest, int64, int64,
) (ingesterapi.Coverage, error) {
	return ingesterapi.Coverage{}, f.err
}

func (f *failingIngester) ChunkQuerier(context.Context, string, ingesterapi.PinnedManifest, int64, int64) (
	storage.ChunkQuerier, ingesterapi.Coverage, error,
) {
	return nil, ingesterapi.Coverage{}, f.err
}

func (f *failingIngester) Exemplars(context.Context, string, int64, int64, ...[]*labels.Matcher) (
	[]exemplar.QueryResult, error,
) {
	return nil, f.err
}

func (f *failingIngester) Metadata(context.Context, string, string) ([]ingesterapi.Metadata, error) {
	return nil, f.err
}

func (f *failingIngester) HeadStats(context.Context, string, int) (ingesterapi.HeadStats, error) {
	return ingesterapi.HeadStats{}, f.err
}

func (f *failingIngester) UserStats(context.Context, string) (ingesterapi.UserStats, error) {
	return ingesterapi.UserStats{}, f.err
}

func (f *failingIngester) Cardinality(
	context.Context, string, []string, int, ...*labels.Matcher,
) (ingesterapi.Cardinality, error) {
	return ingesterapi.Cardinality{}, f.err
}

// TestMidStreamErrorFailsSelect checks that an error after the first series fails the whole
// selection with that error.
func TestMidStreamErrorFailsSelect(t *testing.T) {
	i := newIngester(t, false)
	fill(t, i, seeded(t), 5, false)
	w := startWire(t, &brokenChunks{i}, smallFrames)
	s, err := w.Select(t.Context(), "a", everything, 0, math.MaxInt64, nil, anyName())
	require.NoError(t, err)
	defer s.Close()
	_, err = readSet(s.Series)
	require.Equal(t, errkind.Corrupt, errkind.Of(err))
	require.ErrorContains(t, err, "chunk is corrupt")
	require.NotErrorIs(t, err, ingesterapi.ErrUnreachable)
}

// brokenChunks is an ingester whose series sets fail at the third series.
type brokenChunks struct{ *ingester.Ingester }

func (b *brokenChunks) ChunkQuerier(ctx context.Context, id string, view ingesterapi.PinnedManifest, mint, maxt int64) (
	storage.ChunkQuerier, ingesterapi.Coverage, error,
) {
	q, held, err := b.Ingester.ChunkQuerier(ctx, id, view, mint, maxt)
	return &brokenQuerier{q}, held, err
}

type brokenQuerier struct{ storage.ChunkQuerier }

func (b *brokenQuerier) Select(
	ctx context.Context, sorted bool, hints *storage.SelectHints, ms ...*labels.Matcher,
) storage.ChunkSeriesSet {
	return &brokenSet{ChunkSeriesSet: b.ChunkQuerier.Select(ctx, sorted, hints, ms...)}
}

type brokenSet struct {
	storage.ChunkSeriesSet
	n int
}

func (b *brokenSet) Next() bool {
	b.n++
	return b.n < 3 && b.ChunkSeriesSet.Next()
}

func (b *brokenSet) Err() error { return errkind.New(errkind.Corrupt, "chunk is corrupt") }

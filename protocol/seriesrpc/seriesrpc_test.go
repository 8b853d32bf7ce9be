package seriesrpc

import (
	"context"
	"encoding/binary"
	"errors"
	"log/slog"
	"math"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var (
	errUnreachable = errors.New("peer is unreachable")
	errGone        = errors.New("object is gone")
	service        = Service{Name: "test", Unreachable: errUnreachable, Sentinel: errGone}
)

// connect starts server and returns a client for it and its address.
func connect(t testing.TB, server *grpc.Server) (*Client, string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	var served sync.WaitGroup
	served.Go(func() { _ = server.Serve(l) })
	conns, err := grpcpool.New(grpcpool.Config{SilenceTimeout: 10 * time.Second}, nil,
		slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, conns.Close())
		server.Stop()
		served.Wait()
	})
	return NewClient(service, conns, "test_", nil), l.Addr().String()
}

// serveFrames starts a server that responds to each call with the given frames and a success
// status. It returns a client and the address.
func serveFrames(t *testing.T, frames ...[]byte) (*Client, string) {
	return connect(t, grpc.NewServer(grpc.ForceServerCodecV2(rpcframe.Codec{}), grpc.WaitForHandlers(true),
		grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
			var request rpcframe.Frame
			if err := stream.RecvMsg(&request); err != nil {
				return err
			}
			for _, frame := range frames {
				for ready := len(frame) < 2 || frame[0] != frameSeries || frame[1] != itemReading; !ready; {
					var command rpcframe.Frame
					if err := stream.RecvMsg(&command); err != nil {
						return err
					}
					ready = string(command) != `{"chunks":2}` // Skip the chunk mode command and wait for the seek.
				}
				f := rpcframe.Frame(frame)
				if err := stream.SendMsg(&f); err != nil {
					return err
				}
			}
			return nil
		})))
}

func opened(sets string) []byte { return append([]byte{frameOpened}, `{"sets":`+sets+`}`...) }

// readAll reads the sets of a Select round-robin, including all chunks. It returns the number of
// series and chunks.
func readAll(
	ctx context.Context, c *Client, address string, which ChunkMode, sets ...int,
) (series, count int, err error) {
	sel, ctx := NewSelect(ctx, len(sets), which)
	defer sel.Close()
	if _, err := sel.Open(ctx, c, address, "Select", nil, sets, func(err error) error { return err }); err != nil {
		return 0, 0, err
	}
	for left := true; left; {
		left = false
		for _, set := range sel.Sets() {
			if !set.Next() {
				if set.Err() != nil {
					return series, count, set.Err()
				}
				continue
			}
			left = true
			series++
			it := set.At().Iterator(nil)
			for it.Next() {
				count++
			}
			if it.Err() != nil {
				return series, count, it.Err()
			}
		}
	}
	return series, count, nil
}

// An incomplete or malformed response must be an error even if the gRPC call succeeds.
func TestIncompleteSeriesResponseIsError(t *testing.T) {
	series := func(items ...byte) []byte { return append([]byte{frameSeries}, items...) }
	a := []byte{itemSeries, 1, labelNew, 1, 'a', 1, 'b', 1, 0}
	end := func(n byte) []byte { return []byte{itemEnd, 0, n, 0} }
	for name, frames := range map[string][][]byte{
		"nothing":               nil,
		"an empty frame":        {{}},
		"unknown frame type":    {{99}},
		"no JSON":               {{frameOpened, '{'}},
		"one set missing":       {opened("1")},
		"opened only":           {opened("2")},
		"no end of series":      {opened("2"), series(a...)},
		"a series too few":      {opened("2"), series(append(a, end(2)...)...)},
		"a series too many":     {opened("2"), series(append(a, end(0)...)...)},
		"a series twice":        {opened("2"), series(append(a, a...)...)},
		"chunks without series": {opened("2"), series(itemChunks, 0, 0)},
		"one end of two":        {opened("2"), series(end(0)...)},
		"truncated series":      {opened("2"), series(a[:3]...)},
		"end of unknown set":    {opened("2"), series(itemEnd, 2, 0, 0)},
		"series of unknown set": {opened("2"), series(itemSeries, 0, 1, 2)},
		"too many sets":         {opened("2"), series(itemSeries, 0, 3, 0, 1, 0)},
		"no list before":        {opened("2"), series(itemSeries, 0, 0)},
		"an unknown item":       {opened("2"), series(9)},
	} {
		t.Run(name, func(t *testing.T) {
			for _, which := range []ChunkMode{ChunksLater, ChunksAtOnce} {
				c, address := serveFrames(t, frames...)
				_, _, err := readAll(t.Context(), c, address, which, 0, 1)
				require.ErrorIs(t, err, errUnreachable)
				require.Equal(t, errkind.Unavailable, errkind.Of(err))
			}
		})
	}
}

// chunkOf returns a chunk with n samples.
func chunkOf(t testing.TB, n int) chunks.Meta {
	t.Helper()
	c := chunkenc.NewXORChunk()
	app, err := c.Appender()
	require.NoError(t, err)
	for i := range n {
		app.Append(0, int64(i-2), float64(i))
	}
	return chunks.Meta{MinTime: -2, MaxTime: int64(n - 3), Chunk: c}
}

// Incomplete or malformed chunks must be an error even if all series arrived.
func TestIncompleteChunksAreError(t *testing.T) {
	m := chunkOf(t, 3)
	one := appendChunk(nil, m, m.Chunk.Bytes())
	all := []byte{frameSeries, itemSeries, 1, labelNew, 1, 'a', 1, 'b', 1, 0, itemEnd, 0, 1, 0}
	for name, items := range map[string][]byte{
		"whole":                slices.Concat([]byte{itemChunks, 0, 0}, one, []byte{itemChunksEnd, 1}),
		"none":                 {itemChunks, 0, 0},
		"no end":               slices.Concat([]byte{itemChunks, 0, 0}, one),
		"one too few":          slices.Concat([]byte{itemChunks, 0, 0}, one, []byte{itemChunksEnd, 2}),
		"count without chunks": {itemChunks, 0, 0, itemChunksEnd, 1},
		"truncated chunk":      slices.Concat([]byte{itemChunks, 0, 0}, one[:len(one)-1]),
		"times in reverse": {
			itemChunks, 0, 0, itemChunk, 2, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1, 1, 3, 0, 1, 0,
		},
		"data of two bytes":     {itemChunks, 0, 0, itemChunk, 0, 0, 1, 2, 0, 1},
		"unknown encoding":      {itemChunks, 0, 0, itemChunk, 0, 0, 99, 3, 0, 1, 0},
		"an unknown item":       {9},
		"chunks without series": slices.Concat(one, []byte{itemChunksEnd, 1}),
		"of another series":     slices.Concat([]byte{itemChunks, 0, 1}, one, []byte{itemChunksEnd, 1}),
	} {
		t.Run(name, func(t *testing.T) {
			for _, which := range []ChunkMode{ChunksLater, ChunksAtOnce} {
				c, address := serveFrames(t, opened("1"), all, append([]byte{frameSeries, itemReading}, items...))
				series, count, err := readAll(t.Context(), c, address, which, 0)
				if name == "whole" {
					require.NoError(t, err)
					require.Equal(t, [2]int{1, 1}, [2]int{series, count})
					continue
				}
				require.ErrorIs(t, err, errUnreachable)
			}
		})
	}
}

func TestIncompleteValueIsError(t *testing.T) {
	for name, frames := range map[string][][]byte{
		"no end":        {opened("0"), {frameValue, 3, 4, 0, 2}},
		"truncated":     {opened("0"), {frameLastValue, 3, 4, 0}},
		"nothing":       {opened("0"), {frameLastValue}},
		"trailing data": {opened("0"), {frameLastValue, 3, 4, 0, 2, 1}},
		"more frames":   {opened("0"), {frameLastValue, 3, 4, 0, 2}, {frameValue}},
		"another frame": {opened("0"), {frameSeries}},
	} {
		t.Run(name, func(t *testing.T) {
			c, address := serveFrames(t, frames...)
			call, err := c.Open(t.Context(), address, "Value", nil)
			require.NoError(t, err)
			var v int
			require.ErrorIs(t, call.ReadValue(&v), errUnreachable)
		})
	}
}

// serve starts a server that uses handler for all methods. It returns a client and the address.
func serve(t testing.TB, handler Handler) (*Client, string) {
	t.Helper()
	server := NewServer(service, slog.New(slog.DiscardHandler), "test_", nil)
	g := grpc.NewServer(grpc.ForceServerCodecV2(rpcframe.Codec{}), grpc.WaitForHandlers(true))
	server.Register(g, map[string]Handler{"Value": handler, "Select": handler})
	t.Cleanup(server.Wait)
	return connect(t, g)
}

func TestValueRoundTrip(t *testing.T) {
	type value struct {
		Texts  []string
		Floats []float64
	}
	want := value{Texts: []string{strings.Repeat("\xff", 1<<19), "", "x"}, Floats: []float64{math.Inf(1), -0.5}}
	c, address := serve(t, func(_ context.Context, a *ServerCall) error {
		var request string
		if err := a.DecodeRequest(&request); err != nil {
			return err
		}
		return a.SendValue(Opened{Sets: len(request)}, want)
	})
	call, err := c.Open(t.Context(), address, "Value", "four")
	require.NoError(t, err)
	require.Equal(t, 4, call.Opened.Sets)
	var got value
	require.NoError(t, call.ReadValue(&got))
	require.Equal(t, want, got)
	_, err = c.Open(t.Context(), address, "Value", 4)
	require.Equal(t, errkind.Invalid, errkind.Of(err))
	_, err = c.Open(t.Context(), address, "Unknown", 4)
	require.ErrorIs(t, err, errUnreachable,
		"an unknown method must count as unreachable, because another server may support it")
}

func TestErrorsKeepTheirKind(t *testing.T) {
	for _, want := range []error{
		errors.New("x"), errkind.New(errkind.Corrupt, "block"),
		&errkind.Error{Kind: errkind.Limited, RetryAfter: 2 * time.Second, Err: errors.Join(errors.New("a"), errGone)},
	} {
		c, address := serve(t, func(context.Context, *ServerCall) error { return want })
		_, err := c.Open(t.Context(), address, "Value", nil)
		require.EqualError(t, err, want.Error())
		require.Equal(t, errkind.Of(want), errkind.Of(err))
		require.Equal(t, errkind.RetryAfter(want), errkind.RetryAfter(err))
		require.Equal(t, errors.Is(want, errGone), errors.Is(err, errGone))
		require.NotErrorIs(t, err, errUnreachable)
	}
}

// listSet is a storage.ChunkSeriesSet of series that have one chunk each.
type listSet struct {
	storage.ChunkSeriesSet // An empty set, which provides Err and Warnings.
	left                   []labels.Labels
	at                     labels.Labels
	chunk                  chunks.Meta
}

func (s *listSet) Next() bool {
	if len(s.left) == 0 {
		return false
	}
	s.at, s.left = s.left[0], s.left[1:]
	return true
}

func (s *listSet) At() storage.ChunkSeries {
	return &storage.ChunkSeriesEntry{Lset: s.at, ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
		return storage.NewListChunkSeriesIterator(s.chunk)
	}}
}

// After a failover, the client can request chunks of a series that the new server's merge has not
// reached yet.
func TestSeekToUnconsumedHead(t *testing.T) {
	const before = 3000 // With 1 KiB per series, this exceeds the flow control window.
	many := make([]labels.Labels, before)
	for i := range many {
		many[i] = labels.FromStrings("a", strconv.Itoa(before+i)+strings.Repeat("x", 1<<10))
	}
	c, address := serve(t, func(ctx context.Context, a *ServerCall) error {
		return a.SendSeries(ctx, Opened{}, []storage.ChunkSeriesSet{
			&listSet{storage.EmptyChunkSeriesSet(), many, labels.EmptyLabels(), chunkOf(t, 1)},
			&listSet{
				storage.EmptyChunkSeriesSet(),
				[]labels.Labels{labels.FromStrings("b", "")},
				labels.EmptyLabels(), chunkOf(t, 2),
			},
		}, nil)
	})
	sel, ctx := NewSelect(t.Context(), 2, ChunksLater)
	defer sel.Close()
	_, err := sel.Open(ctx, c, address, "Select", nil, []int{0, 1}, nil)
	require.NoError(t, err)
	last := sel.Sets()[1]
	require.True(t, last.Next())
	it := last.At().Iterator(nil)
	require.True(t, it.Next(), "%v", it.Err())
	require.Equal(t, 2, it.At().Chunk.NumSamples())
	require.False(t, last.Next())
	require.NoError(t, last.Err())
}

// If a server omits the chunks of a series, they are fetched from the replacement server.
func TestMissingChunksTriggerFailover(t *testing.T) {
	lsets := []labels.Labels{labels.FromStrings("a", "b"), labels.FromStrings("a", "c")}
	bad, badAddress := serveFrames(t, opened("1"), []byte{
		frameSeries, itemSeries, 1, labelNew, 1, 'a', 1, 'b', 1, 0, itemSeries, 1, labelNewValue, 1, 'c',
		0, itemEnd, 0, 2, 0,
	}, []byte{frameSeries, itemReading, itemChunks, 0, 1, itemChunksEnd, 0})
	good, goodAddress := serve(t, func(ctx context.Context, a *ServerCall) error {
		set := &listSet{storage.EmptyChunkSeriesSet(), lsets, labels.EmptyLabels(), chunkOf(t, 1)}
		return a.SendSeries(ctx, Opened{}, []storage.ChunkSeriesSet{set}, nil)
	})
	sel, ctx := NewSelect(t.Context(), 1, ChunksLater)
	defer sel.Close()
	_, err := sel.Open(ctx, bad, badAddress, "Select", nil, []int{0}, func(error) error {
		_, err := sel.Open(ctx, good, goodAddress, "Select", nil, []int{0}, nil)
		return err
	})
	require.NoError(t, err)
	require.True(t, sel.Sets()[0].Next())
	it := sel.Sets()[0].At().Iterator(nil)
	require.True(t, it.Next(), "%v", it.Err())
}

// A replacement server may return different series. The client must detect this before it accepts
// any chunks.
func TestFailoverRejectsDifferentSeries(t *testing.T) {
	// With 1 KiB per series, this exceeds the flow control window.
	first, many := labels.FromStrings("a", "0"), make([]labels.Labels, 3000)
	for i := range many {
		many[i] = labels.FromStrings("a", strconv.Itoa(len(many)+i)+strings.Repeat("x", 1<<10))
	}
	serveAll := func(many []labels.Labels) (*Client, string) {
		return serve(t, func(ctx context.Context, a *ServerCall) error {
			return a.SendSeries(ctx, Opened{}, []storage.ChunkSeriesSet{
				&listSet{storage.EmptyChunkSeriesSet(), []labels.Labels{first}, labels.EmptyLabels(), chunkOf(t, 1)},
				&listSet{storage.EmptyChunkSeriesSet(), many, labels.EmptyLabels(), chunkOf(t, 1)},
			}, nil)
		})
	}
	c, address := serveAll(many)
	other, otherAddress := serveAll(slices.Concat([]labels.Labels{labels.FromStrings("a", "1")}, many[1:]))
	sel, ctx := NewSelect(t.Context(), 2, ChunksLater)
	defer sel.Close()
	_, err := sel.Open(ctx, c, address, "Select", nil, []int{0, 1}, func(error) error {
		_, err := sel.Open(ctx, other, otherAddress, "Select", nil, []int{0, 1}, func(err error) error { return err })
		return err
	})
	require.NoError(t, err)
	var found []storage.ChunkSeries
	for _, set := range sel.Sets() {
		require.True(t, set.Next())
		found = append(found, set.At())
		for set.Next() {
		}
		require.NoError(t, set.Err())
	}
	require.NoError(t, sel.sets[0].feed.fail(errors.New("connection lost")))
	for _, series := range found {
		it := series.Iterator(nil)
		require.False(t, it.Next())
		require.ErrorIs(t, it.Err(), errSeriesMismatch)
		require.Equal(t, errkind.Corrupt, errkind.Of(it.Err()))
	}
	require.ErrorIs(t, (&Set{sel: sel, ended: true}).addSeries(first, first.Hash()), errSeriesMismatch,
		"one series more than the first server sent")
}

// Chunks without samples are neither sent nor counted.
func TestEmptyChunksAreSkipped(t *testing.T) {
	all := []chunks.Meta{chunkOf(t, 0), chunkOf(t, 1), chunkOf(t, 0), chunkOf(t, 2), chunkOf(t, 3)}
	w := &seriesWriter{
		call: &ServerCall{server: &Server{FrameBytes: 1 << 10}},
		order: []consumedSeries{
			{series: &storage.ChunkSeriesEntry{ChunkIteratorFn: func(chunks.Iterator) chunks.Iterator {
				return storage.NewListChunkSeriesIterator(all...)
			}}},
		},
	}
	frame, err := w.appendChunks(nil)
	require.NoError(t, err)
	require.Equal(t, []byte{itemChunks, 0, 0}, frame[:3])
	d := rpcframe.NewDecoder(frame[3:])
	for _, want := range []int{1, 2, 3} {
		require.EqualValues(t, itemChunk, d.Byte())
		m, err := new(Service).decodeChunk(&d)
		require.NoError(t, err)
		require.Equal(t, want, m.Chunk.NumSamples())
	}
	require.Equal(t, []byte{itemChunksEnd, 3}, d.Rest())
}

func TestLabelsDeltaEncoding(t *testing.T) {
	lsets := []labels.Labels{
		labels.FromStrings("__name__", "a", "i", "1", "job", "x"),
		labels.FromStrings("__name__", "a", "i", "2", "job", "x"),
		labels.FromStrings("__name__", "a", "i", "2", "job", "x", "more", "\xff"),
		labels.FromStrings("__name__", "a", "j", "2"),
		labels.FromStrings("__name__", "b", "i", "2", "job", ""),
		labels.EmptyLabels(),
		labels.FromStrings("only", "one"),
	}
	var e labelsEncoder
	var frame []byte
	sizes := []int{0}
	for _, l := range lsets {
		frame = e.append(frame, l)
		sizes = append(sizes, len(frame))
	}
	require.Equal(t, 6, sizes[2]-sizes[1], "expected a count, two unchanged labels and one new value")
	decoder := newLabelsDecoder()
	d := rpcframe.NewDecoder(frame)
	for _, want := range lsets {
		require.Equal(t, want.String(), decoder.decode(&d).String())
	}
	require.NoError(t, d.Err())
	require.False(t, d.More())
	for name, frame := range map[string][]byte{
		"same label without previous": {1, labelSame},
		"new value without previous":  {1, labelNewValue, 1, 'x'},
		"unknown code":                {1, 9, 1, 'x', 1, 'x'},
		"count exceeds data":          {200, 1, labelNew, 1, 'x', 1, 'x'},
		"truncated value":             {1, labelNew, 1, 'x', 7, 'x'},
	} {
		decoder := newLabelsDecoder()
		d := rpcframe.NewDecoder(frame)
		require.True(t, decoder.decode(&d).IsEmpty(), name)
		require.ErrorIs(t, d.Err(), rpcframe.ErrMalformed, name)
	}
}

// FuzzFrames verifies that no server frame makes the client panic or allocate memory out of
// proportion to the frame size.
func FuzzFrames(f *testing.F) {
	m := chunkOf(f, 5)
	var e labelsEncoder
	series := []byte{frameSeries}
	for _, value := range []string{"x", "y"} {
		series = append(e.append(append(series, itemSeries), labels.FromStrings("a", "b", "c", value)), 2, 0, 2)
	}
	f.Add(append(series, itemEnd, 0, 2, 1, 1, 'w'),
		append(appendChunk([]byte{frameSeries, itemChunks, 0, 0}, m, m.Chunk.Bytes()), itemChunksEnd, 1))
	f.Add(binary.AppendUvarint(series, itemEnd), []byte{frameSeries, itemReading, itemChunks, 2, 1, itemChunksEnd, 0})
	f.Fuzz(func(t *testing.T, first, second []byte) {
		sel, _ := NewSelect(t.Context(), 3, ChunksAtOnce)
		feed := &feed{sel: sel, sets: sel.sets, labels: newLabelsDecoder(), reading: true}
		for _, frame := range [][]byte{first, second} {
			if len(frame) == 0 {
				return
			}
			for feed.begin(frame); feed.frame.More(); {
				if feed.readItem() != nil {
					return
				}
			}
		}
		for _, set := range sel.sets {
			require.LessOrEqual(t, len(set.pending), len(first)+len(second))
			for _, m := range set.chunks {
				_ = m.Chunk.NumSamples()
			}
		}
	})
}

var _ storage.ChunkSeriesSet = (*Set)(nil)

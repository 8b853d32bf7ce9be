package seriesrpc

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/internal/tracing"
)

// errStalled is the reason for aborting a response that the client has stopped reading.
var errStalled = errors.New("client stopped reading the response")

// Prefetcher is a source of series sets that starts to download all selected chunks when the first
// chunk is read.
type Prefetcher interface {
	// ChunkBytes returns the total size of the selected chunks.
	ChunkBytes() int64
	// Yield frees the prefetched data. The source fetches that data again when it is needed.
	Yield()
}

// AwaitStart waits for the command that starts a series stream. Only the client can end this wait. If
// open series sets delay other work, the handler must call AwaitStart before it opens them.
func (a *ServerCall) AwaitStart() error {
	if a.first != nil {
		return nil
	}
	first, err := a.receiveCommand()
	if err == nil {
		a.first = &first
	}
	return err
}

// SendSeries streams the series sets to the client. The client decides whether and when the chunks
// of each series are sent. Each set must be sorted by labels.
//
// source may be nil. If the client stops reading for Server.YieldTimeout, SendSeries calls
// source.Yield.
func (a *ServerCall) SendSeries(
	ctx context.Context, opened Opened, sets []storage.ChunkSeriesSet, source Prefetcher,
) error {
	if err := a.AwaitStart(); err != nil {
		return err
	}
	first := a.first

	w := &seriesWriter{
		call: a, sets: sets, source: source, chunks: first.Chunks, heads: make([]head, len(sets)),
		reading: first.Chunks == ChunksAtOnce, commands: make(chan command),
	}
	for n := range sets {
		w.next = append(w.next, n)
	}

	defer w.recordTotals(ctx)

	// Send the header together with the first frame. gRPC then writes a small response with one
	// system call, and the client wakes up once.
	frame, done, err := w.nextFrame()
	if err != nil {
		return err
	}
	// Chunks that exceed the flow control window would be downloaded, and then discarded by Yield
	// unless the client reads them soon.
	chunksFit := source == nil || source.ChunkBytes() <= int64(grpcpool.StreamWindow-len(*frame))
	opened.Sets, opened.Reading = len(sets), first.ReadAhead && done && chunksFit
	if err := a.sendOpened(opened); err != nil {
		return err
	}
	// This call cannot block, because gRPC accepts a message as long as its send buffer is not full.
	if err := a.sendPooled(frame); err != nil || done && w.chunks != ChunksLater {
		return err
	}
	w.reading = w.reading || opened.Reading

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if w.chunks == ChunksLater {
		a.server.working.Go(func() { cancel(w.receiveCommands(ctx)) })
	}
	return w.run(ctx)
}

// receiveCommand waits for the client's next control message on the gRPC stream and decodes it. Any
// error that it returns is a gRPC status error.
func (a *ServerCall) receiveCommand() (c command, err error) {
	var frame rpcframe.Frame
	if err := a.stream.RecvMsg(&frame); err != nil {
		return c, status.Errorf(codes.Canceled, "receive from the client: %v", err)
	}
	if err := json.Unmarshal(frame, &c); err != nil {
		return c, status.Errorf(codes.InvalidArgument, "invalid command: %q", frame)
	}
	return c, nil
}

// seriesWriter streams several sorted series sets to a client that merges them. It sends the series
// in the order in which the client needs them, so neither side buffers more than one series per
// set. It runs in a single goroutine.
type seriesWriter struct {
	call     *ServerCall
	sets     []storage.ChunkSeriesSet
	source   Prefetcher
	chunks   ChunkMode
	commands chan command

	// The writer finds the client's order by performing the same merge. It starts by sending the
	// first series of each set, called the set's head. It then repeatedly consumes the heads with
	// the lowest labels and sends the next series of these sets. Chunks are sent in the order in
	// which their series were consumed, and take priority over further series.
	heads  []head // Most recently sent series of each set.
	ahead  []int  // Sets whose head is not consumed yet, in descending order of labels and set number.
	next   []int  // Sets whose head was consumed and that must advance next.
	fresh  []int  // Scratch list of the sets that advanced in the current merge step.
	list   setList
	labels labelsEncoder

	order       []consumedSeries // Consumed series whose chunks can be requested.
	reading     bool
	pendingSeek *command        // Seek to a head that is not consumed yet. It is applied once the head is consumed.
	confirmSeek bool            // True if a seek must be confirmed to the client.
	at          int             // Index in order of the series whose chunks are sent next.
	it          chunks.Iterator // Iterator of that series. Nil before its first chunk.
	reuse       chunks.Iterator
	count       int // Number of chunks sent for that series so far.

	seriesSent, chunksSent, bytesSent int64
}

func (w *seriesWriter) recordTotals(ctx context.Context) {
	span := tracing.Current(ctx)
	span.Int("series", w.seriesSent)
	span.Int("chunks", w.chunksSent)
	span.Int("chunk_bytes", w.bytesSent)
	w.call.server.metrics.series.Add(float64(w.seriesSent))
}

// receiveCommands passes the client's commands to w.commands until the stream or ctx ends.
func (w *seriesWriter) receiveCommands(ctx context.Context) error {
	for {
		c, err := w.call.receiveCommand()
		if err != nil {
			return err
		}
		select {
		case w.commands <- c:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// run sends the frames that follow the first frame.
func (w *seriesWriter) run(ctx context.Context) error {
	for {
		frame, _, err := w.nextFrame()
		if err != nil {
			return err
		}

		var sent chan error
		if len(*frame) > 1 {
			sent = make(chan error, 1)
			w.call.server.working.Go(func() { sent <- w.call.sendPooled(frame) })
		} else {
			w.call.server.buffers.Put(frame)
			if w.chunks != ChunksLater {
				return nil
			}
		}
		if err := w.wait(ctx, sent); err != nil {
			return err
		}
	}
}

// wait blocks until the "sent" channel delivers the result of sending a response message, and
// returns that result. If the channel is nil, wait blocks until the client sends its next command.
// If waiting takes too long, wait frees prefetched chunks and eventually returns an error.
func (w *seriesWriter) wait(ctx context.Context, sent <-chan error) error {
	server := w.call.server
	var yieldAfter, stalledAfter <-chan time.Time
	// Free the prefetched data of a slow client, even before the first chunk is read. This prevents
	// a deadlock: a query makes several calls, and could otherwise hold memory in one call while it
	// waits for memory in another.
	if w.source != nil {
		yieldAfter = time.After(server.YieldTimeout)
	}
	if server.StallTimeout > 0 {
		stalledAfter = time.After(server.StallTimeout)
	}

	for {
		select {
		case err := <-sent:
			return err
		case c := <-w.commands:
			if err := w.seek(c); err != nil || sent == nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-yieldAfter:
			server.metrics.released.Inc()
			w.source.Yield()
			yieldAfter = nil
		case <-stalledAfter:
			server.metrics.stalled.Inc()
			// Return a gRPC status, because an error frame could not be delivered.
			return status.Error(codes.Unavailable, errStalled.Error())
		}
	}
}

// seek handles the client's request to restart the stream of chunks at a given series.
func (w *seriesWriter) seek(c command) error {
	// After a failover, the client can request a series that this server has not reached yet. Defer
	// the restart until the server reaches it.
	if slices.Contains(w.ahead, c.Set) && c.Series == w.heads[c.Set].count-1 {
		w.reading, w.pendingSeek = false, &c
		return nil
	}

	w.pendingSeek = nil
	w.at = slices.IndexFunc(w.order, func(t consumedSeries) bool { return t.set == c.Set && t.number == c.Series })
	if w.at < 0 {
		return status.Errorf(codes.InvalidArgument,
			"client requested chunks of unknown series %d of set %d", c.Series, c.Set)
	}
	// If several sets have a series with these labels, restart at the first of them.
	for w.at > 0 && labels.Equal(w.order[w.at-1].series.Labels(), w.order[w.at].series.Labels()) {
		w.at--
	}
	w.reading, w.confirmSeek, w.it, w.count = true, true, nil, 0
	return nil
}

// nextFrame builds the next message of a streamed query response from the series and chunks that
// are ready to be sent. If none are ready, the message consists of a single byte, the message type.
// The frame comes from Server.buffers. done is true if the frame holds all items that were ready.
func (w *seriesWriter) nextFrame() (_ *[]byte, done bool, err error) {
	size := w.call.server.FrameBytes
	buffer := w.call.server.buffers.Get(size + size/8)
	frame := append((*buffer)[:0], frameSeries)
	w.list.last, w.labels.prev = w.list.last[:0], w.labels.prev[:0]
	for len(frame) < size && !done {
		switch {
		case w.confirmSeek:
			frame, w.confirmSeek = append(frame, itemReading), false
		case w.pendingSeek != nil && !slices.Contains(w.ahead, w.pendingSeek.Set):
			err = w.seek(*w.pendingSeek)
		case w.reading && w.at < len(w.order):
			frame, err = w.appendChunks(frame)
		case len(w.next) > 0:
			frame, err = w.mergeStep(frame)
		default:
			done = true
		}
		if err != nil {
			return nil, false, err
		}
	}
	*buffer = frame
	return buffer, done, nil
}

// mergeStep appends the next series of a query response to frame, an outgoing gRPC message.
// Repeated calls perform a k-way merge of several sorted series sets.
func (w *seriesWriter) mergeStep(frame []byte) ([]byte, error) {
	w.fresh = w.fresh[:0]
	// Advance the sets that the previous call selected. Their new series are appended to frame
	// below.
	for _, n := range w.next {
		set, h := w.sets[n], &w.heads[n]
		if !set.Next() {
			if err := set.Err(); err != nil {
				return nil, err
			}
			frame = binary.AppendUvarint(append(frame, itemEnd), uint64(n))
			frame = binary.AppendUvarint(frame, uint64(h.count))
			frame = binary.AppendUvarint(frame, uint64(len(set.Warnings())))
			for text := range set.Warnings() {
				frame = rpcframe.AppendText(frame, text)
			}
			continue
		}

		h.series = set.At()
		h.lset = h.series.Labels()
		h.count++
		w.seriesSent++
		i, _ := slices.BinarySearchFunc(w.ahead, n, func(a, b int) int { return w.compareHeads(b, a) })
		w.ahead = slices.Insert(w.ahead, i, n)
		w.fresh = append(w.fresh, n)
	}

	slices.SortFunc(w.fresh, w.compareHeads) // Sort so that a label set that several sets share is sent only once.
	for left := w.fresh; len(left) > 0; {
		lset, same := w.heads[left[0]].lset, 1
		for same < len(left) && labels.Equal(w.heads[left[same]].lset, lset) {
			same++
		}
		frame = w.list.append(w.labels.append(append(frame, itemSeries), lset), left[:same])
		left = left[same:]
	}

	// Select the sets whose current series has the lowest labels. The next call advances them.
	w.next = w.next[:0]
	if w.chunks == ChunksAtOnce { // The chunks of all consumed series were already sent.
		w.order, w.at = w.order[:0], 0
	}
	for last, n := range slices.Backward(w.ahead) {
		if len(w.next) > 0 && !labels.Equal(w.heads[n].lset, w.heads[w.next[0]].lset) {
			break
		}
		w.next, w.ahead = append(w.next, n), w.ahead[:last]
		if w.chunks != NoChunks {
			w.order = append(w.order, consumedSeries{n, w.heads[n].count - 1, w.heads[n].series})
		}
	}
	return frame, nil
}

// compareHeads compares the series sets with indexes a and b by the labels of their heads. The head
// of a set is the series that was most recently sent to the client. If the labels are equal, the
// lower index comes first.
func (w *seriesWriter) compareHeads(a, b int) int {
	return cmp.Or(labels.Compare(w.heads[a].lset, w.heads[b].lset), a-b)
}

// appendChunks appends chunks of the current series to frame, one message of a streamed response.
// It stops when the message is full or the series ends, and skips chunks without samples.
func (w *seriesWriter) appendChunks(frame []byte) ([]byte, error) {
	if w.it == nil {
		next := w.order[w.at]
		w.it, w.count = next.series.Iterator(w.reuse), 0
		frame = binary.AppendUvarint(binary.AppendUvarint(append(frame, itemChunks), uint64(next.set)),
			uint64(next.number))
	}

	for len(frame) < w.call.server.FrameBytes {
		if !w.it.Next() {
			if err := w.it.Err(); err != nil {
				return nil, err
			}
			w.it, w.reuse = nil, w.it
			w.at++
			return binary.AppendUvarint(append(frame, itemChunksEnd), uint64(w.count)), nil
		}
		if m := w.it.At(); m.Chunk.NumSamples() > 0 {
			data := m.Chunk.Bytes()
			frame = appendChunk(frame, m, data)
			w.count++
			w.chunksSent++
			w.bytesSent += int64(len(data))
		}
	}
	return frame, nil
}

// consumedSeries is a series whose chunks the server sends to the client. One call can return
// several series sets, so the series is identified by the index of its set and its position in that
// set.
type consumedSeries struct {
	set, number int
	series      storage.ChunkSeries
}

// head tracks how far the server has streamed one series set. It holds the last series sent and the
// number of series sent so far.
type head struct {
	lset   labels.Labels
	series storage.ChunkSeries
	count  int
}

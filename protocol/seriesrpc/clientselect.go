package seriesrpc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/chunks"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// seriesSlab and chunkSlab are the largest numbers of series and of chunks.Meta values that the
// client allocates at once, to avoid one allocation per element. The first allocations have about
// firstSlab elements and then double, because most responses are small.
const seriesSlab, chunkSlab, firstSlab = 64, 512, 8

var (
	// errClosed is returned when a Select is read after Close.
	errClosed = errors.New("series set was read after its query was closed")
	// errSeriesMismatch is returned if a replacement server sends different series for a block than
	// the failed server did. Blocks are immutable, so one of the servers is wrong.
	errSeriesMismatch = errors.New(
		"two servers returned different series for the same block, so the results of one of them are wrong")
)

// Select is the client side of a series query. It holds series sets that are filled by one or more
// gRPC calls. If a call fails, another server can take over. That server resends all series, and
// the client verifies that they match the ones already received.
//
// A single goroutine must read and close a Select. Responses are received on demand, so gRPC flow
// control keeps the servers from sending far ahead of the reader.
type Select struct {
	// ReadAhead allows the servers to send chunks before they are requested. Set it before Open, in
	// ChunksLater mode, if the caller will read chunks.
	ReadAhead bool

	chunks ChunkMode
	sets   []*Set
	err    error // Error that terminated the whole Select.
	cancel context.CancelFunc
}

// NewSelect creates the client-side state of a remote query for series. The sets argument is the
// number of series sets in the result. The query's gRPC calls must use the returned context, which
// is canceled by Select.Close.
func NewSelect(ctx context.Context, sets int, chunks ChunkMode) (*Select, context.Context) {
	s := &Select{chunks: chunks, sets: make([]*Set, sets)}
	for i := range s.sets {
		s.sets[i] = &Set{sel: s}
	}
	ctx, s.cancel = context.WithCancel(ctx)
	return s, ctx
}

// Sets returns the series sets that receive the results of this remote query. Do not iterate over a
// set until Open has started the gRPC call for that set.
func (s *Select) Sets() []*Set { return s.sets }

// Close cancels all gRPC calls that s has started. After Close, reading any series set of s returns
// an error.
func (s *Select) Close() {
	if s.err == nil {
		s.err = errkind.Wrap(errkind.Canceled, errClosed)
	}
	s.cancel()
	for _, set := range s.sets {
		if set.feed != nil {
			set.feed.call.close()
		}
	}
}

// Open starts a gRPC stream that fills one or more of the series sets of s from a server. The
// "sets" argument lists the indexes of these sets. Open may be called concurrently for different
// sets.
//
// If the stream fails later, onFailure is called in the goroutine that reads the series. It must
// either replace the stream by calling Open again, or return an error. An error, or a nil
// onFailure, fails all series sets of s.
func (s *Select) Open(
	ctx context.Context, c *Client, address, method string, request any, sets []int, onFailure func(error) error,
) (Opened, error) {
	// A replacement call does not read ahead, because it would resend chunks that were already read.
	replacement := slices.ContainsFunc(sets, func(n int) bool { return s.sets[n].feed != nil })
	first := command{Chunks: s.chunks, ReadAhead: s.ReadAhead && !replacement}
	call, err := c.Open(ctx, address, method, request, first)
	if err != nil {
		return Opened{}, err
	}
	if call.Sets != len(sets) {
		defer call.close()
		return Opened{}, call.fail(fmt.Errorf("invalid gRPC response: server returned %d series sets, expected %d",
			call.Sets, len(sets)))
	}

	f := &feed{sel: s, call: call, replace: onFailure, labels: newLabelsDecoder()}
	f.reading = s.chunks == ChunksAtOnce || call.Reading
	for i, n := range sets {
		set := s.sets[n]
		set.feed, set.number, set.seen, set.seenHash, set.passed = f, i, 0, 0, -1
		f.sets = append(f.sets, set)
	}
	return call.Opened, nil
}

// Set is a storage.ChunkSeriesSet that is streamed from a server. Its chunks remain valid after the
// iterator advances.
type Set struct {
	sel    *Select
	feed   *feed // The call that currently fills the set.
	number int   // Index of the set within that call.

	pending  []labels.Labels // Received series. The first taken entries were already returned by Next.
	taken    int
	received int // Number of distinct series received over all calls. hash covers their labels.
	hash     uint64
	seen     int // Number of series received from the current call. seenHash covers their labels.
	seenHash uint64
	newest   labels.Labels // Last series received from the current call.
	ended    bool
	warnings annotations.Annotations

	passed   int           // Index of the last series whose chunks arrived since the last seek, or -1.
	buffered int           // Index plus one of the series whose chunks are buffered, or 0.
	chunks   []chunks.Meta // All chunks of the buffered series.

	delivered int
	current   *series
	slab      []series
	err       error
}

var _ storage.ChunkSeriesSet = (*Set)(nil)

// Next implements storage.ChunkSeriesSet.
func (s *Set) Next() bool {
	for s.err == nil {
		switch {
		case s.sel.err != nil:
			s.err = s.sel.err
		case len(s.pending) > 0:
			if len(s.slab) == 0 {
				s.slab = make([]series, min(seriesSlab, firstSlab+s.delivered))
			}
			s.current, s.slab = &s.slab[0], s.slab[1:]
			*s.current = series{set: s, number: s.delivered, lset: s.pending[s.taken]}
			s.delivered++
			if s.taken++; s.taken == len(s.pending) {
				s.pending, s.taken = s.pending[:0], 0
			}
			if s.sel.chunks == ChunksAtOnce {
				s.current.chunks, s.err = s.read(s.current)
			}
			return s.err == nil
		case s.ended:
			return false
		default:
			s.err = s.feed.step()
		}
	}
	return false
}

// At implements storage.ChunkSeriesSet.
func (s *Set) At() storage.ChunkSeries { return s.current }

// Err implements storage.ChunkSeriesSet. If Next returned false and Err returns nil, all series
// were received.
func (s *Set) Err() error { return s.err }

// Warnings implements storage.ChunkSeriesSet. The warnings arrive after the last series.
func (s *Set) Warnings() annotations.Annotations { return s.warnings }

// read waits for all chunks of the target series to arrive from the server, and returns them.
// Series should be read in label order, which is the order in which the server streams them.
// Otherwise, read has to make the server restart the stream at the target, because only one series
// is buffered.
func (s *Set) read(target *series) ([]chunks.Meta, error) {
	var seekedFeed *feed
	for s.sel.err == nil {
		f := s.feed
		switch {
		case s.buffered == target.number+1:
			return s.chunks, nil
		case f.reading && f.isAhead(s, target):
		case s.sel.chunks == ChunksAtOnce || seekedFeed == f:
			if err := f.fail(fmt.Errorf("incomplete query response: chunks of series %s were not received",
				target.lset)); err != nil {
				return nil, err
			}
			continue // Continue with the replacement call.
		// Wait until the replacement call is verified, because its chunks could belong to other
		// series.
		case slices.ContainsFunc(f.sets, (*Set).isBehind):
		default:
			f.seek(s, target)
			seekedFeed = f
		}
		if err := f.step(); err != nil {
			return nil, err
		}
	}
	return nil, s.sel.err
}

// isBehind reports whether the server is still resending series that s has already received. This
// happens after a server fails during a response, because the replacement server starts again from
// the first series.
func (s *Set) isBehind() bool { return s.seen < s.received }

// addSeries records a series received from the server and verifies that series arrive in label
// order. After a failover, it also verifies that the replacement server repeats the series that the
// failed server had sent. hash is the hash of lset.
func (s *Set) addSeries(lset labels.Labels, hash uint64) error {
	if s.seen > 0 && labels.Compare(s.newest, lset) >= 0 {
		return fmt.Errorf("received series %s out of order after %s", lset, s.newest)
	}

	s.newest = lset
	s.seen++
	s.seenHash = chainHash(s.seenHash, hash)

	if s.seen > s.received && !s.ended {
		s.received, s.hash = s.seen, s.seenHash
		s.pending = append(s.pending, lset)
	} else if s.seen > s.received || s.seen == s.received && s.seenHash != s.hash {
		return errSeriesMismatch
	}
	return nil
}

// end handles the end of a streamed series set. The argument is the number of series that the
// server reports having sent. If the client received a different number, end returns an error.
func (s *Set) end(series uint64) error {
	if uint64(s.seen) != series {
		return fmt.Errorf("incomplete response: received %d of %d series", s.seen, series)
	}
	if s.isBehind() {
		return errSeriesMismatch
	}
	s.ended = true
	return nil
}

// chainHash extends prev, the hash of a list of series, with the hash of one more label set.
func chainHash(prev, next uint64) uint64 {
	var both [16]byte
	binary.LittleEndian.PutUint64(both[:], prev)
	binary.LittleEndian.PutUint64(both[8:], next)
	return xxhash.Sum64(both[:])
}

// feed decodes the response stream of one gRPC call. A call can return several series sets, and
// feed passes each series and chunk to the Set that it belongs to.
type feed struct {
	sel     *Select
	call    *Call
	sets    []*Set // Indexed by the set number within the call.
	replace func(error) error

	frame  rpcframe.Decoder // Unread part of the current frame.
	labels labelsDecoder
	list   setList

	reading bool // True if the server is streaming chunks, ordered by labels and then by set.
	// True until the server confirms a seek. Chunks that arrive earlier belong to the old position.
	seekPending bool
	from        labels.Labels // Labels of the series at which the last seek started.
	into        *Set          // Set whose chunks are arriving. Nil between two series.
	series      int           // Index of the series whose chunks are arriving.
	chunks      []chunks.Meta // Chunks of that series so far. They are the last elements of slab.
	slab        []chunks.Meta
}

// step processes the next item of the response stream, such as a series or a chunk. If it returns
// an error, the whole Select fails.
func (f *feed) step() error {
	if err := f.readItem(); err != nil {
		return f.fail(err)
	}
	if f.call.reuse != nil && f.complete() {
		f.call.reuse.Finish()
	}
	return nil
}

// complete reports whether the whole response has been read. In ChunksLater mode, the client can always
// request further chunks.
func (f *feed) complete() bool {
	open := func(s *Set) bool { return !s.ended }
	return !f.frame.More() && f.sel.chunks != ChunksLater && !slices.ContainsFunc(f.sets, open)
}

// fail closes the failed gRPC call and tries to continue reading series from another server. If
// that is not possible, the whole Select call fails, and the error is returned.
func (f *feed) fail(err error) error {
	err = f.call.fail(err)
	f.call.close()
	if f.sel.err == nil && f.replace != nil {
		err = f.replace(err)
	}
	if f.sel.err == nil {
		f.sel.err = err
	}
	return f.sel.err
}

// readItem decodes the next item of the response stream, such as a series or a chunk, and passes it
// to its series set. It receives the next gRPC message if the current message is used up.
func (f *feed) readItem() error {
	d := &f.frame
	for !d.More() {
		waited := readcost.Of(f.call.caller).Wait(f.call.client.service.Tier)
		frame, err := f.call.receive()
		waited()
		switch {
		case err != nil:
			return err
		case frame[0] != frameSeries:
			return unexpectedFrame(frame[0])
		}
		f.begin(frame)
	}

	switch item := d.Byte(); item {
	case itemSeries:
		lset := f.labels.decode(d)
		hash := lset.Hash()
		for _, n := range f.list.decode(d, len(f.sets)) {
			if d.Err() != nil {
				break
			}
			if err := f.sets[n].addSeries(lset, hash); err != nil {
				return err
			}
		}
	case itemEnd:
		set, count := d.Number(len(f.sets)-1), d.Uvarint()
		for n := d.Number(len(d.Rest())); n > 0 && d.Err() == nil; n-- {
			f.sets[set].warnings.Add(errors.New(d.Text()))
		}
		if d.Err() == nil {
			return f.sets[set].end(count)
		}
	case itemReading:
		f.seekPending, f.into = false, nil
	case itemChunks:
		set, number := d.Number(len(f.sets)-1), d.Number(math.MaxInt)
		if d.Err() == nil &&
			(f.into != nil || number >= f.sets[set].seen || !f.seekPending && number <= f.sets[set].passed) {
			return fmt.Errorf("malformed response: chunks of series %d (series set %d) arrived out of order",
				number, set)
		}
		if d.Err() == nil {
			f.into, f.series, f.chunks = f.sets[set], number, nil
		}
	case itemChunk, itemChunksEnd:
		if f.into == nil {
			return errors.New("malformed response: received chunks that belong to no series")
		}
		if item == itemChunk {
			return f.readChunk()
		}
		if count := d.Uvarint(); d.Err() == nil && count != uint64(len(f.chunks)) {
			return fmt.Errorf("incomplete response: received %d of %d chunks", len(f.chunks), count)
		}
		if d.Err() == nil && !f.seekPending {
			f.into.passed, f.into.buffered, f.into.chunks = f.series, f.series+1, f.chunks
		}
		f.into = nil
	default:
		d.Fail()
	}
	return d.Err()
}

// begin starts decoding a new response message (frame) that contains series and chunks.
func (f *feed) begin(frame []byte) {
	f.frame = rpcframe.NewDecoder(frame[1:])
	f.labels.prev, f.list.last = f.labels.prev[:0], f.list.last[:0]
}

// readChunk decodes one chunk from the response and appends it to the chunks of the current series.
func (f *feed) readChunk() error {
	m, err := f.call.client.service.decodeChunk(&f.frame)
	if err != nil {
		return err
	}

	if len(f.slab) == cap(f.slab) {
		size := max(min(chunkSlab, firstSlab+2*cap(f.slab)), 2*len(f.chunks))
		f.slab = append(make([]chunks.Meta, 0, size), f.chunks...)
	}
	f.slab = append(f.slab, m)
	n := len(f.slab)
	f.chunks = f.slab[n-len(f.chunks)-1 : n : n]
	return nil
}

// isAhead reports whether the chunks of the target series are still to come in the server's
// response stream. If the stream has already passed them, the client must request a restart of the
// stream at that series.
func (f *feed) isAhead(s *Set, target *series) bool {
	if s.passed >= 0 {
		return s.passed < target.number
	}
	return labels.Compare(target.lset, f.from) >= 0
}

// seek asks the server to move its stream of chunks to the given series and to continue from there.
// If several series sets share the gRPC call, they all move to the labels of that series.
func (f *feed) seek(s *Set, target *series) {
	if f.reading {
		f.call.client.metrics.seeks.Inc()
	}
	f.reading, f.seekPending, f.from = true, true, target.lset
	for _, set := range f.sets {
		set.passed = -1
	}
	f.call.sendCommand(command{Set: s.number, Series: target.number})
}

// series is one series in the response to a remote query. It implements storage.ChunkSeries.
type series struct {
	set    *Set
	number int // Index within the set.
	lset   labels.Labels
	chunks []chunks.Meta // Only set with ChunksAtOnce.
}

func (s *series) Labels() labels.Labels { return s.lset }

func (s *series) Iterator(reuse chunks.Iterator) chunks.Iterator {
	it, ok := reuse.(*chunkIterator)
	if !ok {
		it = &chunkIterator{}
	}
	*it = chunkIterator{chunks: s.chunks}
	if s.set.sel.chunks == ChunksLater {
		it.later = s
	}
	return it
}

type chunkIterator struct {
	later  *series // Series whose chunks must still be fetched. Nil once they are loaded.
	chunks []chunks.Meta
	at     chunks.Meta
	err    error
}

func (it *chunkIterator) At() chunks.Meta { return it.at }
func (it *chunkIterator) Err() error      { return it.err }

func (it *chunkIterator) Next() bool {
	if it.later != nil {
		it.chunks, it.err = it.later.set.read(it.later)
		it.later = nil
	}
	if len(it.chunks) == 0 {
		return false
	}
	it.at, it.chunks = it.chunks[0], it.chunks[1:]
	return true
}

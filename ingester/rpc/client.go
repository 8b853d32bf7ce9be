// Package rpc owns how ingesters are reached: what is pushed to them and what is read of them, over gRPC or in this
// process. It refuses to choose among ingesters and to repeat what one of them refused. Read package ingester next for
// what stands behind it, and ../docs/push-protocol.md and the docs of internal/seriesrpc for the bytes.
package rpc

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/grpcpool"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/rpcframe"
	"github.com/duramendb/duramen/internal/tracing"
)

const (
	// pushService has the version of the protocol in its name: a server of another version does not know the call.
	pushService, pushName, pushInOrderName = "duramen.v4.IngesterPush", "Push", "PushInOrder"
	// PushMethod is the full name of the call that carries sections. One stream carries those of many tenants, each named and
	// validated by itself: an interceptor that wants a tenant in the metadata has to let this call pass.
	PushMethod = "/" + pushService + "/" + pushName
	// PushInOrderMethod is PushMethod for batches that are InOrderOnly.
	PushInOrderMethod = "/" + pushService + "/" + pushInOrderName

	// maxTimeout bounds the time that a section may be given; it is as good as none.
	maxTimeout = time.Hour
	// idleTimeout is after how long without a section a stream ends.
	idleTimeout = time.Minute

	// With more than collectAbove ingesters, a stream collects the sections that arrive within
	// collectDelay of its last write. In such a cluster a section has few samples, and its cost is
	// mostly system calls and commits. Sections that are written together share both.
	// BenchmarkSmallSections measures the gain.
	collectAbove = 30
	collectDelay = 5 * time.Millisecond
)

var (
	// errTimeout means that the time which the sender waits for an answer was over before there was one.
	errTimeout = errors.New("the ingester did not answer in time")
	// errUnreachable means that the connection to the ingester fails.
	errUnreachable = errors.New("the ingester cannot be reached")
	// errWrongIngester means that another ingester has the address by now.
	errWrongIngester = errors.New("another ingester answers there")
	// errClientClosed means that this process stops.
	errClientClosed = errors.New("the client of the ingesters is closed")
	// errDraining means that the ingester's process stops.
	errDraining = errors.New("the ingester is shutting down")
)

// Client sends sections to ingesters by their addresses. Safe for concurrent use.
type Client struct {
	conns         *grpcpool.Pool
	idleTimeout   time.Duration
	collectAbove  int64
	ingesters     atomic.Int64  // open streams of PushMethod, one per ingester in use
	wrongIngester chan struct{} // holds one when a stranger has answered

	ctx     context.Context //nolint:containedctx // of all streams
	cancel  context.CancelFunc
	mu      sync.Mutex     // held while a stream begins or cancel is called
	working sync.WaitGroup // streams, and sections without an answer
}

// NewClient returns a client over the connections of conns, which it does not close. It starts nothing.
func NewClient(conns *grpcpool.Pool) *Client {
	c := &Client{conns: conns, idleTimeout: idleTimeout, collectAbove: collectAbove, wrongIngester: make(chan struct{}, 1)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// WrongIngester says that another ingester than the one that was meant has answered at its address: the ring that says so is old.
func (c *Client) WrongIngester() <-chan struct{} { return c.wrongIngester }

// Close ends all streams and waits: every section that was sent has had its answer then, at last Unavailable. Sections that
// are sent later are refused.
func (c *Client) Close() error {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.working.Wait()
	return nil
}

// Peer returns the ingester at address whose samples have that identity, as ReadClient.Reader does. Whoever else answers there is
// sent nothing, and counts as away.
func (c *Client) Peer(address, identity string) *Peer {
	inOrder := &Peer{client: c, address: address, identity: identity, method: PushInOrderMethod}
	return &Peer{client: c, address: address, identity: identity, method: PushMethod, inOrder: inOrder}
}

// Peer is an ingester in another process. It has one stream for each method, so that the sections of a tenant arrive in order.
type Peer struct {
	client            *Client
	address, identity string
	method            string
	inOrder           *Peer // takes what is stored in order only; nil when this one does

	mu      sync.Mutex
	encoder ingesterapi.SectionEncoder
	stream  *clientStream // takes the next section; nil when none does
}

// Send sends a batch of tenantID and calls done once with the ingester's verdict or an error: maybe before Send returns, else
// from a goroutine that other answers wait for. done may send. The verdict is valid in done only.
//
// Send never waits. It refuses at once with Unavailable when the peer fails or ctx is over. When ctx ends later, done is
// called with an error, and whether the batch is stored is unknown. Errors of the ingester have its kind; those of the way
// are Unavailable. A batch that takes more than ingesterapi.MaxSectionBytes is TooLarge. Whoever calls bounds what is on its
// way.
func (p *Peer) Send(ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) {
	if err := p.send(ctx, tenantID, b, done); err != nil {
		done(nil, err)
	}
}

func (p *Peer) send(ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error)) error {
	if ctx.Err() != nil {
		return p.unreachable(context.Cause(ctx))
	}
	if b.InOrderOnly && p.inOrder != nil {
		return p.inOrder.send(ctx, tenantID, b, done)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.stream == nil {
		if err := p.open(); err != nil {
			return p.unreachable(err)
		}
	}
	s := p.stream
	if s.conn.Failing() {
		return p.unreachable(errUnreachable)
	}
	frame := appendHeader(ctx, make([]byte, 0, 256+16*len(b.Floats)), s.next, tenantID, b.TSDBEpoch)
	if frame = p.encoder.Append(frame, b); len(frame) > ingesterapi.MaxSectionBytes {
		return errkind.New(errkind.TooLarge, "a section of %d bytes is larger than %d", len(frame), ingesterapi.MaxSectionBytes)
	}
	number := s.next
	s.next++
	s.conn.Expect()
	p.client.working.Add(1)
	s.pending[number] = &sentSection{frame: frame, deadline: deadlineOf(ctx), done: done, stop: context.AfterFunc(ctx, func() {
		s.answer(number, nil, p.unreachable(errTimeout))
	})}
	s.unsent = append(s.unsent, number)
	s.signal()
	return nil
}

// open begins a stream. The caller holds the lock.
func (p *Peer) open() error {
	conn, err := p.client.conns.Open(p.address)
	if err != nil {
		return err
	}
	if conn.Failing() {
		conn.Release()
		return errUnreachable
	}
	s := &clientStream{peer: p, conn: conn, wake: make(chan struct{}, 1), pending: map[uint64]*sentSection{}}
	p.client.mu.Lock()
	defer p.client.mu.Unlock()
	if p.client.ctx.Err() != nil {
		conn.Release()
		return errClientClosed
	}
	p.stream = s
	p.client.working.Go(s.run)
	return nil
}

// unreachable is an error of the way to an ingester: what became of the section is unknown, and to send it again is safe.
func (p *Peer) unreachable(err error) error {
	return errkind.New(errkind.Unavailable, "ingester %s: %w", p.address, err)
}

// appendHeader appends what stands before a section: its number in the stream, four bytes for setTimeout, the epoch of its
// references, the span that sends it, if that is recorded, and its tenant.
func appendHeader(ctx context.Context, frame []byte, number uint64, tenantID string, tsdbEpoch uint64) []byte {
	frame = append(binary.AppendUvarint(frame, number), 0, 0, 0, 0)
	frame = binary.LittleEndian.AppendUint64(frame, tsdbEpoch)
	if parent := tracing.Current(ctx).Parent(); parent != (tracing.Parent{}) {
		frame = rpcframe.AppendText(frame, string(parent[:]))
	} else {
		frame = append(frame, 0)
	}
	return rpcframe.AppendText(frame, tenantID)
}

// setTimeout writes into a frame for how many milliseconds its sender still waits.
func setTimeout(frame rpcframe.Frame, deadline time.Time) {
	_, at := binary.Uvarint(frame)
	binary.LittleEndian.PutUint32(frame[at:], uint32(max(0, time.Until(deadline).Milliseconds())+1))
}

// deadlineOf is until when a push under ctx waits for its answer.
func deadlineOf(ctx context.Context) time.Time {
	latest := time.Now().Add(maxTimeout)
	if at, ok := ctx.Deadline(); ok && at.Before(latest) {
		return at
	}
	return latest
}

// clientStream is a stream to a peer until it breaks, the ingester stops, or nothing was sent for long.
type clientStream struct {
	peer *Peer
	conn *grpcpool.Conn
	wake chan struct{} // holds one when there is something to do

	lastWrite time.Time // when collect last returned

	// The peer's lock guards these.
	next    uint64                  // number of the next section
	pending map[uint64]*sentSection // without an answer
	unsent  []uint64                // in order; those that are pending no more are not sent
	ending  bool                    // nothing more is put
}

// sentSection is a section without an answer. Whoever takes it out of pending calls done.
type sentSection struct {
	frame    rpcframe.Frame
	deadline time.Time
	stop     func() bool // of the wait for its deadline
	done     func(*ingesterapi.PushResult, error)
}

func (s *clientStream) signal() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// end has the next section begin another stream, and this one end once everything is answered.
func (s *clientStream) end() {
	s.peer.mu.Lock()
	defer s.peer.mu.Unlock()
	s.ending = true
	if s.peer.stream == s {
		s.peer.stream = nil
	}
	s.signal()
}

// run sends and receives until the stream ends. Sections without an answer fail then.
func (s *clientStream) run() {
	defer s.conn.Release()
	c := s.peer.client
	if s.peer.method == PushMethod {
		c.ingesters.Add(1)
		defer c.ingesters.Add(-1)
	}
	err := s.exchange()
	s.end()
	if errors.Is(err, errWrongIngester) {
		select {
		case c.wrongIngester <- struct{}{}:
		default:
		}
	}
	if c.ctx.Err() != nil {
		err = errClientClosed
	}
	s.peer.mu.Lock()
	left := slices.Collect(maps.Keys(s.pending))
	s.peer.mu.Unlock()
	for _, number := range left {
		s.answer(number, nil, s.peer.unreachable(err))
	}
}

func (s *clientStream) exchange() error {
	ctx, cancel := context.WithCancel(s.peer.client.ctx)
	defer cancel()
	desc := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream, err := s.conn.NewStream(withTarget(ctx, s.peer.identity), desc, s.peer.method)
	if err != nil {
		return plain(err)
	}
	received := make(chan error, 1)
	go func() { received <- s.receive(stream) }()
	for {
		frame, ending := s.nextFrame()
		if frame != nil {
			if err := stream.SendMsg(&frame); err != nil {
				cancel()
				return <-received // which tells the reason
			}
			continue
		}
		if ending {
			_ = stream.CloseSend() // it never fails
			return <-received
		}
		select {
		case <-s.wake:
			s.collect(ctx)
		case err := <-received:
			return err
		case <-time.After(s.peer.client.idleTimeout):
			s.end()
		}
	}
}

// collect waits for more sections if the cluster is large. See collectAbove.
func (s *clientStream) collect(ctx context.Context) {
	c := s.peer.client
	if c.ingesters.Load() <= c.collectAbove {
		return
	}
	defer func() { s.lastWrite = time.Now() }()
	wait := collectDelay - time.Since(s.lastWrite)
	if wait <= 0 {
		return
	}
	select {
	case <-time.After(wait):
	case <-ctx.Done():
	}
	// The caller now sends the sections that arrived during the wait. Their signal must not start another wait.
	select {
	case <-s.wake:
	default:
	}
}

// nextFrame returns the next section to be sent, nil when there is none, and whether none can come any more.
func (s *clientStream) nextFrame() (rpcframe.Frame, bool) {
	s.peer.mu.Lock()
	defer s.peer.mu.Unlock()
	for len(s.unsent) > 0 {
		next := s.pending[s.unsent[0]]
		s.unsent = s.unsent[1:]
		if next != nil {
			frame := next.frame
			next.frame = nil
			setTimeout(frame, next.deadline) // it may have waited for long
			return frame, false
		}
	}
	return nil, s.ending
}

// receive gives each section its answer until the stream ends, and returns why.
func (s *clientStream) receive(stream grpc.ClientStream) error {
	var r ingesterapi.PushResult
	var forgotten []string
	for {
		var f rpcframe.Frame
		err := stream.RecvMsg(&f)
		switch {
		case errors.Is(err, io.EOF):
			return errors.New("it ended the stream")
		case err != nil:
			return plain(err)
		case len(f) == 0: // the ingester stops
			s.end()
			continue
		}
		d := rpcframe.NewDecoder(f)
		number, kind := d.Uvarint(), d.Text()
		if kind == forgottenKind {
			forgotten = strings.FieldsFunc(string(d.Rest()), func(c rune) bool { return c == forgottenSeparator })
		} else if kind != "" {
			e := &errkind.Error{Kind: errkind.Named(kind), RetryAfter: time.Duration(d.Number(math.MaxInt32)) * time.Millisecond}
			e.Err = errors.New(string(d.Rest()))
			s.answer(number, nil, e)
		} else if err := ingesterapi.DecodeResult(d.Rest(), &r); err != nil {
			return err
		} else {
			r.Forgotten = forgotten
			s.answer(number, &r, nil)
		}
	}
}

// answer gives a section its answer, unless it has one.
func (s *clientStream) answer(number uint64, r *ingesterapi.PushResult, err error) {
	s.peer.mu.Lock()
	sent := s.pending[number]
	delete(s.pending, number)
	s.peer.mu.Unlock()
	if sent != nil {
		sent.stop()
		s.conn.Answered()
		sent.done(r, err)
		s.peer.client.working.Done()
	}
}

// plain is the text of an error of gRPC without what only gRPC's developers need.
func plain(err error) error {
	s, ok := status.FromError(err)
	switch {
	case !ok:
		return err
	case s.Code() == codes.FailedPrecondition:
		return fmt.Errorf("%w: %s", errWrongIngester, s.Message())
	}
	return fmt.Errorf("%s: %s", s.Code(), s.Message())
}

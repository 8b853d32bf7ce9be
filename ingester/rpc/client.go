// Package rpc implements the write and read paths to ingesters, both over gRPC and within one
// process. Choosing ingesters and retrying failed requests are left to the callers.
//
// For writes, [Client] sends sections (encoded batches of one tenant's samples) over a long-lived
// stream to a [Server], and [Local] does the same in process. For reads, [ReadClient] queries a
// [ReadServer] through package protocol/seriesrpc, and [LocalReader] does the same in process.
// [ExchangeMembers] exchanges ring tables with a member that gossip does not reach.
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
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

const (
	// pushService includes the protocol version, so a server of another version rejects the call as
	// unimplemented.
	pushService, pushName, pushInOrderName = "duramen.v5.IngesterPush", "Push", "PushInOrder"
	// PushMethod is the full gRPC method name of the stream that sends samples to an ingester. One
	// stream carries the batches of many tenants, and each batch has its own tenant ID, which the
	// server validates. An interceptor that requires a tenant in the metadata must exempt this
	// method.
	PushMethod = "/" + pushService + "/" + pushName
	// PushInOrderMethod is like PushMethod, but for batches that have InOrderOnly set.
	PushInOrderMethod = "/" + pushService + "/" + pushInOrderName

	// maxTimeout is the timeout of a push whose context has no earlier deadline. It is effectively
	// unlimited.
	maxTimeout = time.Hour
	// idleTimeout is the time without writes after which the client closes its stream to an
	// ingester.
	idleTimeout = time.Minute

	// collectAbove is the number of ingesters above which the client delays each batch by up to
	// collectDelay, so that it can send several batches together. In a large cluster, each batch
	// has few samples, and its cost is mostly system calls and commits, which combined batches
	// share. BenchmarkSmallSections measures the gain.
	collectAbove = 30
	collectDelay = 5 * time.Millisecond
)

var (
	// errTimeout means that the client's deadline passed before the push completed.
	errTimeout = errors.New("push to ingester timed out")
	// errUnreachable means that the connection to the ingester is failing.
	errUnreachable = errors.New("connection to ingester is down")
	// errWrongIngester means that the address now belongs to a different ingester.
	errWrongIngester = errors.New("address belongs to a different ingester than the ring lists for it")
	// errClientClosed means that this process is shutting down.
	errClientClosed = errors.New("ingester client is closed")
	// errDraining means that the ingester's process is shutting down.
	errDraining = errors.New("ingester is shutting down")
)

// Client pushes batches of samples to ingesters over gRPC. It is safe for concurrent use.
type Client struct {
	conns         *grpcpool.Pool
	idleTimeout   time.Duration
	collectAbove  int64
	ingesters     atomic.Int64  // open streams of PushMethod, one per ingester in use
	wrongIngester chan struct{} // signaled if a push reached the wrong ingester

	ctx     context.Context //nolint:containedctx // parent context of all streams
	cancel  context.CancelFunc
	mu      sync.Mutex     // serializes opening a stream with cancel
	working sync.WaitGroup // tracks streams and pending sections
}

// NewClient returns a Client that uses the connections in conns. The client does not close the
// pool, and starts no goroutines until it is used.
func NewClient(conns *grpcpool.Pool) *Client {
	c := &Client{
		conns: conns, idleTimeout: idleTimeout, collectAbove: collectAbove, wrongIngester: make(chan struct{}, 1),
	}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

// WrongIngester returns a channel that is signaled when a push reaches a different ingester than
// intended. This means that the local ring is stale.
func (c *Client) WrongIngester() <-chan struct{} { return c.wrongIngester }

// Close closes all streams and waits until the callback of every pending push has been called.
// Unfinished pushes, and all later pushes, fail with errkind.Unavailable.
func (c *Client) Close() error {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.working.Wait()
	return nil
}

// Peer returns a handle for pushing samples to the ingester at address. The "identity" argument
// specifies which ingester is expected there (see ring.Member.Identity). If a different ingester
// now has the address, pushes fail with errkind.Unavailable and store nothing.
func (c *Client) Peer(address, identity string) *Peer {
	inOrder := &Peer{client: c, address: address, identity: identity, method: PushInOrderMethod}
	return &Peer{client: c, address: address, identity: identity, method: PushMethod, inOrder: inOrder}
}

// Peer pushes batches of samples to an ingester in another process. It uses one stream per gRPC
// method, so that a tenant's batches arrive in order.
type Peer struct {
	client            *Client
	address, identity string
	method            string
	inOrder           *Peer // handles InOrderOnly batches; nil in the Peer that handles them

	mu      sync.Mutex
	encoder ingesterapi.SectionEncoder
	stream  *clientStream // stream for the next section, or nil if none is open
}

// Send sends a batch of a tenant's samples to the ingester. It calls the done callback exactly
// once, with the result or an error. The result is valid only until the callback returns. The
// callback may run before Send returns, and may itself call Send. A slow callback delays other
// responses.
//
// Send never blocks, so the caller must limit the amount of data in flight. Sending fails
// immediately if the ingester is known to be failing or ctx is done. If ctx is done later, the
// callback receives an error and the batch may or may not have been stored.
//
// Errors from the ingester keep their classification (see package errkind). Transport errors are
// errkind.Unavailable. A batch whose encoding exceeds ingesterapi.MaxSectionBytes fails with
// errkind.TooLarge.
func (p *Peer) Send(
	ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error),
) {
	if err := p.send(ctx, tenantID, b, done); err != nil {
		done(nil, err)
	}
}

func (p *Peer) send(
	ctx context.Context, tenantID string, b *ingesterapi.Batch, done func(*ingesterapi.PushResult, error),
) error {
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

	frame := appendHeader(ctx, make([]byte, 0, 256+16*len(b.Floats)), s.next, tenantID, b)
	if frame = p.encoder.Append(frame, b); len(frame) > ingesterapi.MaxSectionBytes {
		return errkind.New(errkind.TooLarge,
			"push to ingester: encoded batch of %d bytes exceeds the limit of %d bytes",
			len(frame), ingesterapi.MaxSectionBytes)
	}

	number := s.next
	s.next++
	s.conn.Expect()
	p.client.working.Add(1)
	s.pending[number] = &sentSection{
		frame: frame, deadline: deadlineOf(ctx), done: done, stop: context.AfterFunc(ctx, func() {
			s.complete(number, nil, p.unreachable(errTimeout))
		}),
	}
	s.unsent = append(s.unsent, number)
	s.signal()
	return nil
}

// open starts a new push stream. The caller must hold p.mu.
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

// unreachable wraps a transport error as errkind.Unavailable. The samples may or may not have been
// stored, and it is safe to retry.
func (p *Peer) unreachable(err error) error {
	return errkind.New(errkind.Unavailable, "ingester %s: %w", p.address, err)
}

// appendHeader appends the header that precedes each batch of samples on the gRPC stream to an
// ingester. The header consists of:
//   - the sequence number of the batch,
//   - four bytes for the timeout, which setTimeout fills in later,
//   - b.TSDBEpoch, which lets the ingester detect series IDs from before its TSDB was reopened,
//   - b.RecordEpoch and b.LastDeletion,
//   - the parent trace span, if the request is traced,
//   - the tenant ID.
func appendHeader(ctx context.Context, frame []byte, number uint64, tenantID string, b *ingesterapi.Batch) []byte {
	frame = append(binary.AppendUvarint(frame, number), 0, 0, 0, 0)
	frame = binary.LittleEndian.AppendUint64(frame, b.TSDBEpoch)
	frame = binary.AppendVarint(binary.AppendUvarint(frame, b.RecordEpoch), b.LastDeletion)
	if parent := tracing.Current(ctx).Parent(); parent != (tracing.Parent{}) {
		frame = rpcframe.AppendText(frame, string(parent[:]))
	} else {
		frame = append(frame, 0)
	}
	return rpcframe.AppendText(frame, tenantID)
}

// setTimeout writes the milliseconds that remain until deadline into the header of a push frame.
func setTimeout(frame rpcframe.Frame, deadline time.Time) {
	_, at := binary.Uvarint(frame)
	binary.LittleEndian.PutUint32(frame[at:], uint32(max(0, time.Until(deadline).Milliseconds())+1))
}

// deadlineOf returns the deadline of ctx, but at most maxTimeout from now.
func deadlineOf(ctx context.Context) time.Time {
	latest := time.Now().Add(maxTimeout)
	if at, ok := ctx.Deadline(); ok && at.Before(latest) {
		return at
	}
	return latest
}

// clientStream is the client side of a push stream. It lasts until the connection breaks, the
// ingester shuts down, or the idle timeout expires.
type clientStream struct {
	peer *Peer
	conn *grpcpool.Conn
	wake chan struct{} // signaled when there is a section to send or the stream is ending

	lastWrite time.Time // when collect last returned

	// peer.mu guards the following fields.
	next    uint64                  // sequence number of the next section
	pending map[uint64]*sentSection // sections without a response, by sequence number
	unsent  []uint64                // send queue; sections that are no longer pending are skipped
	ending  bool                    // true once the stream accepts no more sections
}

// sentSection is a batch of samples that was queued for sending to an ingester and awaits a
// response. It is stored in clientStream.pending. The goroutine that removes a batch from there
// must call the batch's "done" callback.
type sentSection struct {
	frame    rpcframe.Frame
	deadline time.Time
	stop     func() bool // stops watching the section's context
	done     func(*ingesterapi.PushResult, error)
}

func (s *clientStream) signal() {
	select {
	case s.wake <- struct{}{}:
	default:
	}
}

// end closes the stream gracefully. New batches of samples go to a new stream, and this stream
// closes once all of its batches have a response.
func (s *clientStream) end() {
	s.peer.mu.Lock()
	defer s.peer.mu.Unlock()
	s.ending = true
	if s.peer.stream == s {
		s.peer.stream = nil
	}
	s.signal()
}

// run sends batches of samples and receives responses until the stream ends. It then fails all
// batches that have no response.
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
	unfinished := slices.Collect(maps.Keys(s.pending))
	s.peer.mu.Unlock()
	for _, number := range unfinished {
		s.complete(number, nil, s.peer.unreachable(err))
	}
}

// exchange opens the gRPC stream and sends the queued batches of samples until the stream ends. It
// returns the reason why the stream ended.
func (s *clientStream) exchange() error {
	ctx, cancel := context.WithCancel(s.peer.client.ctx)
	defer cancel()
	desc := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	stream, err := s.conn.NewStream(withTarget(ctx, s.peer.identity), desc, s.peer.method)
	if err != nil {
		return simplifyGRPCError(err)
	}

	received := make(chan error, 1)
	go func() { received <- s.receive(stream) }()
	for {
		frame, ending := s.nextFrame()
		if frame != nil {
			if err := stream.SendMsg(&frame); err != nil {
				cancel()
				return <-received // The receiving side has the cause.
			}
			continue
		}
		if ending {
			_ = stream.CloseSend() // CloseSend never fails.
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

// collect briefly delays sending in a large cluster, so that several small batches of samples are
// written to the stream together. See collectAbove.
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

// nextFrame returns the next encoded batch of samples to send, or nil if the queue is empty. The
// boolean is true if the queue is empty and the stream is closing.
func (s *clientStream) nextFrame() (rpcframe.Frame, bool) {
	s.peer.mu.Lock()
	defer s.peer.mu.Unlock()
	for len(s.unsent) > 0 {
		next := s.pending[s.unsent[0]]
		s.unsent = s.unsent[1:]
		if next != nil {
			frame := next.frame
			next.frame = nil
			// Compute the timeout now, because the section may have been queued for a while.
			setTimeout(frame, next.deadline)
			return frame, false
		}
	}
	return nil, s.ending
}

// receive reads the ingester's responses and delivers each to the callback of its batch. It returns
// the reason why the stream ended.
func (s *clientStream) receive(stream grpc.ClientStream) error {
	var r ingesterapi.PushResult
	for {
		var f rpcframe.Frame
		err := stream.RecvMsg(&f)
		switch {
		case errors.Is(err, io.EOF):
			return errors.New("ingester closed the push stream")
		case err != nil:
			return simplifyGRPCError(err)
		case len(f) == 0: // An empty frame means that the ingester is shutting down.
			s.end()
			continue
		}

		d := rpcframe.NewDecoder(f)
		number, kind := d.Uvarint(), d.Text()
		if kind != "" {
			e := &errkind.Error{
				Kind: errkind.Named(kind), RetryAfter: time.Duration(d.Number(math.MaxInt32)) * time.Millisecond,
			}
			e.Err = errors.New(string(d.Rest()))
			s.complete(number, nil, e)
		} else if err := ingesterapi.DecodeResult(d.Rest(), &r); err != nil {
			return err
		} else {
			s.complete(number, &r, nil)
		}
	}
}

// complete delivers a result or error to the callback of the batch with the given sequence number.
// It does nothing if that batch has already completed.
func (s *clientStream) complete(number uint64, r *ingesterapi.PushResult, err error) {
	s.peer.mu.Lock()
	sent := s.pending[number]
	delete(s.pending, number)
	s.peer.mu.Unlock()
	if sent != nil {
		sent.stop()
		s.conn.Received()
		sent.done(r, err)
		s.peer.client.working.Done()
	}
}

// simplifyGRPCError reduces a gRPC status error to its code and message. The code
// FailedPrecondition means that the request reached the wrong ingester, and becomes
// errWrongIngester.
func simplifyGRPCError(err error) error {
	s, ok := status.FromError(err)
	switch {
	case !ok:
		return err
	case s.Code() == codes.FailedPrecondition:
		return fmt.Errorf("%w: %s", errWrongIngester, s.Message())
	}
	return fmt.Errorf("%s: %s", s.Code(), s.Message())
}

package streamreuse

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

const (
	// maxIdle is the number of unused carriers that a Client keeps. Each occupies two goroutines of the server.
	maxIdle = 16
	// idleTimeout is how long a Client keeps an unused carrier. It is shorter than the usual idle timeouts
	// of proxies, which would make the next call fail.
	idleTimeout = 20 * time.Second
)

// Option is a grpc.CallOption that runs one call on a carrier. The server must support Method.
type Option struct {
	grpc.EmptyCallOption

	call *clientCall
}

// Finish ends a successful call, and lets a later call use its carrier. The caller must have received the
// whole response. The stream of the call returns only errors afterwards. Without Finish, the carrier ends
// with the context of the call. Finish is idempotent.
func (o *Option) Finish() {
	if c := o.call; c != nil && c.stopWatch() {
		c.finished.Store(true)
		c.client.release(c.carrier)
	}
}

// Stale reports whether the call has failed on a used carrier before any response. The carrier may have ended
// while it was idle. The caller should repeat an idempotent call, which then gets a newer carrier.
func (o *Option) Stale() bool { return o.call != nil && o.call.stale }

// Client holds the carriers of one grpc.ClientConn. They end when that connection is closed. The zero
// value is ready to use, and is safe for concurrent use.
type Client struct {
	mu   sync.Mutex
	idle []*carrier // in the order of their last use
	// generation counts the calls of Reset.
	generation uint64
}

// carrier is the client side of a stream of Method.
type carrier struct {
	grpc.ClientStream

	cancel     context.CancelFunc
	generation uint64
	calls      uint64
	idleSince  time.Time
}

// Intercept is a grpc.StreamClientInterceptor that runs the calls with an Option on carriers. It must be
// the last interceptor of its connection.
func (c *Client) Intercept(
	ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, next grpc.Streamer,
	opts ...grpc.CallOption,
) (grpc.ClientStream, error) {
	i := slices.IndexFunc(opts, func(o grpc.CallOption) bool { _, ok := o.(*Option); return ok })
	if i < 0 {
		return next(ctx, desc, conn, method, opts...)
	}
	if err := ctx.Err(); err != nil {
		return nil, status.FromContextError(err).Err()
	}

	if conn.GetState() != connectivity.Ready {
		c.Reset()
	}
	stream, generation := c.acquire()
	if stream == nil {
		stream = &carrier{generation: generation}
	}
	call := &clientCall{carrier: stream, client: c, ctx: ctx}
	if stream.ClientStream != nil {
		call.stopWatch = context.AfterFunc(ctx, stream.cancel)
	} else {
		// The carrier outlives this call, so it must keep neither its metadata nor its values.
		var lifetime context.Context
		lifetime, stream.cancel = context.WithCancel(context.Background())
		call.stopWatch = context.AfterFunc(ctx, stream.cancel)
		var err error
		stream.ClientStream, err = next(lifetime, desc, conn, Method, opts...) //nolint:contextcheck // See above.
		if err != nil {
			stream.cancel()
			return nil, err
		}
	}

	stream.calls++
	md, _ := metadata.FromOutgoingContext(ctx)
	// After io.EOF, RecvMsg returns the cause.
	if err := stream.SendMsg(header{stream.calls, method, md}.encode()); err != nil && !errors.Is(err, io.EOF) {
		stream.cancel()
		return nil, err
	}
	opts[i].(*Option).call = call
	return call, nil
}

// acquire returns the idle carrier that was used last, or nil. It also returns the current generation.
func (c *Client) acquire() (_ *carrier, generation uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := len(c.idle)
	if n == 0 {
		return nil, c.generation
	}
	stream := c.idle[n-1]
	c.idle = slices.Delete(c.idle, n-1, n)
	return stream, c.generation
}

// release keeps the carrier of a finished call, or ends it.
func (c *Client) release(stream *carrier) {
	stream.idleSince = time.Now()
	c.mu.Lock()
	keep := stream.generation == c.generation && len(c.idle) < maxIdle
	if keep {
		c.idle = append(c.idle, stream)
	}
	c.mu.Unlock()

	if !keep {
		stream.cancel()
	}
}

// Reset prevents further calls on all existing carriers. The owner of the connection must call it for each
// new TCP connection, because a client learns only from a failed call that a carrier has ended.
func (c *Client) Reset() {
	c.mu.Lock()
	ended := c.idle
	c.idle = nil
	c.generation++
	c.mu.Unlock()

	for _, stream := range ended {
		stream.cancel()
	}
}

// CloseIdle ends the carriers that have been unused for idleTimeout. The owner of the connection must call
// it regularly.
func (c *Client) CloseIdle(now time.Time) {
	c.mu.Lock()
	n := 0
	for n < len(c.idle) && now.Sub(c.idle[n].idleSince) >= idleTimeout {
		n++
	}
	ended := slices.Clone(c.idle[:n])
	c.idle = slices.Delete(c.idle, 0, n)
	c.mu.Unlock()

	for _, stream := range ended {
		stream.cancel()
	}
}

// clientCall is the grpc.ClientStream of one call on a carrier.
type clientCall struct {
	*carrier

	client *Client
	ctx    context.Context //nolint:containedctx // A grpc.ClientStream must return its context.
	// stopWatch detaches the carrier from ctx. It returns false if ctx has canceled the carrier.
	stopWatch func() bool
	answered  bool // true after the server has repeated the number of the call
	stale     bool // see Option.Stale
	// finished is true once the carrier can belong to another call.
	finished atomic.Bool
}

var errFinished = errors.New("the call has finished")

func (c *clientCall) Context() context.Context { return c.ctx }

// CloseSend does nothing, because later calls need the sending side.
func (*clientCall) CloseSend() error { return nil }

func (c *clientCall) SendMsg(m any) error {
	if c.finished.Load() {
		return errFinished
	}
	return c.carrier.SendMsg(m)
}

func (c *clientCall) RecvMsg(m any) error {
	if c.finished.Load() {
		return errFinished
	}
	if !c.answered {
		if err := c.receiveNumber(); err != nil {
			if c.stale = c.calls > 1 && c.ctx.Err() == nil; c.stale {
				c.client.Reset() // A proxy that has ended this carrier has probably ended the others too.
			}
			return err
		}
		c.answered = true
	}
	return c.carrier.RecvMsg(m)
}

func (c *clientCall) receiveNumber() error {
	var number rpcframe.Frame
	if err := c.carrier.RecvMsg(&number); err != nil {
		return err
	}
	if !bytes.Equal(number, encodeNumber(c.calls)) {
		c.cancel()
		return status.Error(codes.Internal, "received a message of an earlier call")
	}
	return nil
}

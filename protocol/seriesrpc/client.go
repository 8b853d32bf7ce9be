package seriesrpc

import (
	"bytes"
	"context"
	"encoding/gob"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/grpcpool"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/internal/rpc/streamreuse"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant/budget/readcost"
)

// errTruncated is returned if the stream ends before the server has marked the response as
// complete.
var errTruncated = errors.New("response ended unexpectedly")

// Client sends requests to the servers of one Service. It is safe for concurrent use.
type Client struct {
	service Service
	conns   *grpcpool.Pool
	metrics *clientMetrics
}

// NewClient returns a Client that sends requests over the connection pool conns. The caller remains
// responsible for closing the pool. The names of the client's metrics start with the given prefix.
func NewClient(service Service, conns *grpcpool.Pool, prefix string, reg prometheus.Registerer) *Client {
	return &Client{service: service, conns: conns, metrics: newClientMetrics(prefix, reg)}
}

// Call is the client side of an RPC whose response header has been received. It is not safe for
// concurrent use.
type Call struct {
	Opened

	client      *Client
	conn        *grpcpool.Conn
	stream      grpc.ClientStream
	reuse       *streamreuse.Option // nil if the call has a stream of its own
	caller, ctx context.Context     //nolint:containedctx // The caller's context and its child for this call.
	cancel      context.CancelFunc
}

// Open starts a gRPC call to the server at address, sends the given messages, and waits for
// the response header. The first message must be the request. Every message except a BinaryRequest is
// sent as JSON. The outgoing gRPC metadata of ctx must identify the tenant. The caller must finish the
// call with Call.ReadValue.
//
// For a transport or protocol error, errors.Is(err, Service.Unreachable) is true. Other errors come
// from the server or from ctx.
func (c *Client) Open(ctx context.Context, address, method string, messages ...any) (*Call, error) {
	data := make([][]byte, len(messages))
	for i, m := range messages {
		var err error
		if request, ok := m.(BinaryRequest); ok {
			data[i] = append([]byte{binaryMark}, request...)
		} else if data[i], err = json.Marshal(m); err != nil {
			return nil, fmt.Errorf("encode request: %w", err)
		}
	}

	for first := true; ; first = false {
		call := &Call{client: c, caller: ctx}
		call.ctx, call.cancel = context.WithCancel(ctx)
		err := call.open(address, method, data)
		if err == nil {
			c.metrics.calls.WithLabelValues(outcomeOpened).Inc()
			return call, nil
		}
		call.close()
		if !first || call.reuse == nil || !call.reuse.Stale() { // All calls are reads, so a retry is safe.
			return nil, call.fail(err)
		}
	}
}

// open sends the messages and receives the response header. The caller must pass any error to Call.fail.
func (c *Call) open(address, method string, messages [][]byte) (err error) {
	if c.conn, err = c.client.conns.Get(address); err != nil {
		return err
	}
	out := tracing.Outgoing(c.ctx)
	desc := &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}
	var options []grpc.CallOption
	if c.client.service.ReusesStreams {
		c.reuse = &streamreuse.Option{}
		options = append(options, c.reuse)
	}
	if c.stream, err = c.conn.NewStream(out, desc, "/"+c.client.service.Name+"/"+method, options...); err != nil {
		return err
	}

	for _, m := range messages {
		// After io.EOF, the next receive returns the actual error.
		if err := c.send(m); err != nil && !errors.Is(err, io.EOF) {
			return err
		}
	}

	// If no commands follow the request, close the sending side. Otherwise both sides would reset
	// the stream at its end, which costs another packet.
	if len(messages) == 1 {
		if err := c.stream.CloseSend(); err != nil {
			return err
		}
	}

	frame, err := c.receive()
	switch {
	case err != nil:
	case frame[0] == frameOpenedBinary:
		c.Opened, err = decodeOpened(frame[1:])
	case frame[0] == frameOpened:
		err = json.Unmarshal(frame[1:], &c.Opened)
	default:
		err = unexpectedFrame(frame[0])
	}
	return err
}

func (c *Call) send(data []byte) error {
	frame := rpcframe.Frame(data)
	return c.stream.SendMsg(&frame)
}

// sendCommand sends a command to the server. It ignores send errors, because the next receive
// reports them.
func (c *Call) sendCommand(cmd command) {
	data, _ := json.Marshal(cmd) // Cannot fail, because a command holds only numbers.
	_ = c.send(data)
}

// serverError wraps an error that the server reported in its response stream.
type serverError struct{ error }

// Unwrap returns the server's error.
func (e serverError) Unwrap() error { return e.error }

// receive returns the next message from the server, which is never empty. The caller must pass any
// error to Call.fail.
func (c *Call) receive() ([]byte, error) {
	var frame rpcframe.Frame
	if err := c.stream.RecvMsg(&frame); err != nil {
		return nil, err
	}

	c.client.metrics.received.Add(float64(len(frame)))
	readcost.Of(c.caller).Add(readcost.ReceivedBytes, int64(len(frame)))
	if len(frame) == 0 {
		return nil, rpcframe.ErrMalformed
	}

	if frame[0] != frameError {
		return frame, nil
	}
	var e wireError
	if err := json.Unmarshal(frame[1:], &e); err != nil {
		return nil, err
	}
	return nil, serverError{c.client.service.decodeError(e)}
}

// fail converts a server, transport or protocol error into the error for the caller. It also
// records the call's outcome in the metrics.
func (c *Call) fail(err error) error {
	if c.caller.Err() != nil {
		return context.Cause(c.caller)
	}
	if serverErr, ok := err.(serverError); ok { //nolint:errorlint // receive returns it unwrapped.
		c.client.metrics.calls.WithLabelValues(outcomeRejected).Inc()
		return serverErr.error
	}
	// Do not fail over: it is unknown which server is right, and the first server's series were
	// already returned.
	if errors.Is(err, errSeriesMismatch) {
		return errkind.Wrap(errkind.Corrupt, err)
	}
	if errors.Is(err, io.EOF) {
		err = errTruncated
	}

	if s, ok := status.FromError(err); ok {
		switch s.Code() {
		// This is the caller's deadline. The server may notice it before the local context expires.
		case codes.DeadlineExceeded:
			return context.DeadlineExceeded
		// The server rejected the call before it sent a frame.
		case codes.InvalidArgument, codes.Unauthenticated, codes.PermissionDenied:
			for _, kind := range []errkind.Kind{errkind.Invalid, errkind.Unauthenticated, errkind.Forbidden} {
				if kind.GRPCCode() == s.Code() {
					return errkind.New(kind, "%s", s.Message())
				}
			}
		}
		err = fmt.Errorf("%s: %s", s.Code(), s.Message())
	}

	c.client.metrics.calls.WithLabelValues(outcomeUnreachable).Inc()
	return errkind.New(errkind.Unavailable, "%w: %w", c.client.service.Unreachable, err)
}

// close cancels the call and releases its connection. It is idempotent.
func (c *Call) close() {
	c.cancel()
	if c.conn != nil {
		c.conn.Release()
		c.conn = nil
	}
}

// ReadValue decodes the response into v and closes the call. v must be a pointer, or nil if the
// response has only a header and no value.
func (c *Call) ReadValue(v any) error {
	defer c.close()
	var data []byte
	for kind := byte(frameValue); v != nil && kind == frameValue; {
		frame, err := c.receive()
		if err != nil {
			return c.fail(err)
		}
		if kind = frame[0]; kind != frameValue && kind != frameLastValue {
			return c.fail(unexpectedFrame(kind))
		}
		data = append(data, frame[1:]...)
	}

	if v != nil {
		rest := bytes.NewReader(data)
		err := gob.NewDecoder(rest).Decode(v)
		if err == nil && rest.Len() > 0 {
			err = fmt.Errorf("malformed gRPC message: %d unexpected bytes after the response", rest.Len())
		}
		if err != nil {
			// Do not wrap err, because fail would treat io.EOF as the end of the stream.
			return c.fail(fmt.Errorf("%w: %s", rpcframe.ErrMalformed, err.Error()))
		}
	}

	if c.reuse != nil {
		c.reuse.Finish()
		return nil
	}
	// Read to the end of the stream, so that the server does not see a canceled call.
	switch frame, err := c.receive(); {
	case err == nil:
		return c.fail(unexpectedFrame(frame[0]))
	case !errors.Is(err, io.EOF):
		return c.fail(err)
	}
	return nil
}

// Values of the outcome label of the client's calls_total metric.
const (
	outcomeOpened      = "opened"
	outcomeRejected    = "rejected"
	outcomeUnreachable = "unreachable"
)

type clientMetrics struct {
	calls           *prometheus.CounterVec
	seeks, received prometheus.Counter
}

func newClientMetrics(prefix string, reg prometheus.Registerer) *clientMetrics {
	f := promauto.With(reg)
	m := &clientMetrics{
		calls: f.NewCounterVec(prometheus.CounterOpts{
			Name: prefix + "calls_total",
			Help: `Total number of read calls to other instances, by outcome: "opened" (the response started), ` +
				`"rejected" (the server returned an error) or "unreachable" (server or network failure).`,
		}, []string{"outcome"}),
		seeks: f.NewCounter(prometheus.CounterOpts{
			Name: prefix + "seeks_total",
			Help: "Total number of times that a chunk stream was restarted because a query read its series " +
				"out of order.",
		}),
		received: f.NewCounter(prometheus.CounterOpts{
			Name: prefix + "received_bytes_total",
			Help: "Total number of response bytes received.",
		}),
	}
	for _, o := range []string{outcomeOpened, outcomeRejected, outcomeUnreachable} {
		m.calls.WithLabelValues(o)
	}
	return m
}

package seriesrpc

import (
	"bytes"
	"context"
	"encoding"
	"encoding/gob"
	"encoding/json"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
)

// Server handles the calls of one Service. It keeps no state between calls and is safe for
// concurrent use.
type Server struct {
	// StallTimeout is how long a client may stop reading before the server aborts its series
	// stream. Zero disables the timeout, so that only the call's context applies.
	StallTimeout time.Duration
	// FrameBytes is the approximate frame size. It should be large enough to keep the per-frame
	// overhead low, and small enough that the client can process one frame while the next one is
	// built.
	FrameBytes int
	// YieldTimeout is how long a blocked series stream keeps the data that its source has
	// prefetched. After that, the memory is released for other queries. The data is fetched again
	// later, usually from a cache.
	YieldTimeout time.Duration

	service Service
	log     *slog.Logger
	metrics *serverMetrics
	buffers bufferPool

	working sync.WaitGroup // Tracks the goroutines of calls, which can briefly outlive their handlers.
}

// NewServer returns a Server and starts no goroutines. The caller must register it with a gRPC
// server that uses rpcframe.Codec. prefix is prepended to the server's metric names.
func NewServer(service Service, log *slog.Logger, prefix string, reg prometheus.Registerer) *Server {
	return &Server{
		service: service, log: log, metrics: newServerMetrics(prefix, reg), FrameBytes: 128 << 10,
		YieldTimeout: 250 * time.Millisecond,
	}
}

// Handler serves one RPC. An ordinary error is passed to the client together with its category
// (errkind.Kind). A gRPC status error makes the client treat the server as unreachable, so a
// Handler should return such an error only if it cannot serve this client at all.
type Handler func(ctx context.Context, a *ServerCall) error

// Register registers the service and the given methods with r.
func (s *Server) Register(r grpc.ServiceRegistrar, methods map[string]Handler) {
	desc := &grpc.ServiceDesc{ServiceName: s.service.Name, HandlerType: (*any)(nil)}
	for name, handler := range methods {
		desc.Streams = append(desc.Streams, grpc.StreamDesc{
			StreamName: name, ServerStreams: true, ClientStreams: true,
			Handler: func(_ any, stream grpc.ServerStream) error { return s.handle(stream, handler) },
		})
	}
	r.RegisterService(desc, s)
}

// Wait blocks until all goroutines that were started to serve RPCs have exited. Call it after the
// gRPC server has stopped.
func (s *Server) Wait() { s.working.Wait() }

func (s *Server) handle(stream grpc.ServerStream, handler Handler) error {
	ctx := stream.Context()
	a := &ServerCall{server: s, stream: stream}
	err := stream.RecvMsg(&a.request)
	if err == nil {
		err = handler(ctx, a)
	}
	if _, ok := status.FromError(err); ok { // Also true for a nil error.
		return err
	}

	e := s.service.encodeError(err)
	if ctx.Err() == nil {
		s.log.DebugContext(ctx, "request failed", "err", err)
		_ = a.sendJSON(frameError, e) // A gRPC status cannot carry all fields of the error.
	}
	return status.Error(errkind.Of(err).GRPCCode(), e.Text)
}

// ServerCall is the server side of one call. A Handler uses it to decode the request and send the
// response. It is not safe for concurrent use.
type ServerCall struct {
	server  *Server
	stream  grpc.ServerStream
	request rpcframe.Frame
	first   *command // set by AwaitStart
}

// DecodeRequest decodes the request into v. A BinaryRequest is valid only if v implements
// encoding.BinaryUnmarshaler.
func (a *ServerCall) DecodeRequest(v any) (err error) {
	if target, ok := v.(encoding.BinaryUnmarshaler); ok && a.isBinary() {
		err = target.UnmarshalBinary(a.request[1:])
	} else {
		err = json.Unmarshal(a.request, v)
	}
	if err != nil {
		return errkind.New(errkind.Invalid, "decode request: %w", err)
	}
	return nil
}

func (a *ServerCall) isBinary() bool { return len(a.request) > 0 && a.request[0] == binaryMark }

// sendOpened sends the header of the response, in the encoding of the request.
func (a *ServerCall) sendOpened(opened Opened) error {
	if a.isBinary() {
		return a.send(opened.appendBinary(append(make([]byte, 0, 128), frameOpenedBinary)))
	}
	return a.sendJSON(frameOpened, opened)
}

func (a *ServerCall) send(frame []byte) error {
	a.server.metrics.sent.Add(float64(len(frame)))
	f := rpcframe.Frame(frame)
	return a.stream.SendMsg(&f)
}

// sendPooled sends a frame whose buffer came from Server.buffers. It takes ownership of the buffer.
func (a *ServerCall) sendPooled(frame *[]byte) error {
	a.server.metrics.sent.Add(float64(len(*frame)))
	return a.stream.SendMsg(rpcframe.PooledFrame{Data: frame, Pool: &a.server.buffers})
}

func (a *ServerCall) sendJSON(kind byte, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return fmt.Errorf("encode response: %w", err)
	}
	return a.send(append([]byte{kind}, data...))
}

// SendValue sends the response to an RPC that returns a single value. It first sends the opened
// argument as a header, and then v in gob encoding. If v is nil, it sends only the header.
func (a *ServerCall) SendValue(opened Opened, v any) error {
	if err := a.sendOpened(opened); err != nil || v == nil {
		return err
	}

	var b bytes.Buffer
	if err := gob.NewEncoder(&b).Encode(v); err != nil {
		return fmt.Errorf("encode response: %w", err)
	}

	for {
		part, kind := b.Next(a.server.FrameBytes), byte(frameValue)
		if b.Len() == 0 {
			kind = frameLastValue
		}
		if err := a.send(append([]byte{kind}, part...)); err != nil || kind == frameLastValue {
			return err
		}
	}
}

type serverMetrics struct{ series, released, stalled, sent prometheus.Counter }

func newServerMetrics(prefix string, reg prometheus.Registerer) *serverMetrics {
	f := promauto.With(reg)
	return &serverMetrics{
		series: f.NewCounter(prometheus.CounterOpts{
			Name: prefix + "sent_series_total",
			Help: "Total number of series sent to queriers. A series is counted once for each block that contains it.",
		}),
		sent: f.NewCounter(prometheus.CounterOpts{
			Name: prefix + "sent_bytes_total",
			Help: "Total number of response bytes sent to queriers.",
		}),
		released: f.NewCounter(prometheus.CounterOpts{
			Name: prefix + "released_buffers_total",
			Help: "Total number of times that this instance dropped prefetched chunks because a querier was too slow " +
				"to receive them. Dropped chunks must be fetched again.",
		}),
		stalled: f.NewCounter(prometheus.CounterOpts{
			Name: prefix + "stalled_total",
			Help: "Total number of responses aborted because the querier stopped reading. An increase indicates " +
				"hanging queriers or slow query clients.",
		}),
	}
}

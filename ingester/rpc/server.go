package rpc

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"math"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/rpc/rpcframe"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/budget/admission"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// maxUnread limits the bytes of responses queued for one client. Above the limit, the server stops
// reading from that client's stream.
const maxUnread = 1 << 20

var errTenantShare = errors.New("too many writes of the tenant are waiting for this ingester")

// Server receives batches of samples from distributors over gRPC streams and stores them in an
// ingester. It stops reading while its buffer of received data is full, which
// applies backpressure to the distributors. It is safe for concurrent use.
type Server struct {
	self    Self // nil if the ingester is not in a cluster
	batcher *batcher
	buffer  *semaphore.Weighted // bytes of sections that wait for the ingester
	// bufferLimit is the capacity of buffer in bytes.
	bufferLimit int64
	shares      *admission.Semaphore // limits the part of buffer that one tenant holds
	buffered    prometheus.Gauge
	traces      *tracing.Provider

	// Drain rejects new streams, and makes each open stream end once all batches received on it
	// have a response. It does not block. Call it before GracefulStop, because a stream otherwise
	// stays open as long as its client uses it.
	Drain    func()
	draining chan struct{} // closed by Drain
}

// NewServer returns a Server that passes received samples to pusher. It starts no goroutines.
// Register the Server with a gRPC server that uses the rpcframe codec.
//
// The argument self describes this ingester in the ring, and is nil outside of a cluster. The
// Server uses it to reject streams that are meant for another ingester, and to reject writes while
// this ingester is not writable. A nil traces argument disables tracing.
//
// bufferBytes limits the received batches of all clients that are waiting to be stored.
func NewServer(
	pusher Pusher, self Self, bufferBytes int64, traces *tracing.Provider, log *slog.Logger, reg prometheus.Registerer,
) *Server {
	s := &Server{
		self:        self,
		batcher:     newBatcher(pusher, self, log),
		buffer:      semaphore.NewWeighted(bufferBytes),
		bufferLimit: bufferBytes,
		shares:      admission.New(admission.Config{Capacity: math.MaxInt64, TenantCapacity: bufferBytes / 4 * 3}),
		traces:      traces,
		buffered: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ingester_server_buffered_bytes",
			Help: "Bytes of received write requests that are waiting to be stored. A lasting increase means that the " +
				"ingester cannot keep up with its load.",
		}),
		draining: make(chan struct{}),
	}
	s.Drain = sync.OnceFunc(func() { close(s.draining) })
	return s
}

// Register registers the ingester push service with r.
func (s *Server) Register(r grpc.ServiceRegistrar) {
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: pushService,
		HandlerType: (*any)(nil),
		Streams:     []grpc.StreamDesc{s.stream(pushName, false), s.stream(pushInOrderName, true)},
	}, s)
}

func (s *Server) stream(name string, inOrderOnly bool) grpc.StreamDesc {
	return grpc.StreamDesc{
		StreamName: name, ServerStreams: true, ClientStreams: true,
		Handler: func(_ any, stream grpc.ServerStream) error { return s.serve(stream, inOrderOnly) },
	}
}

// Wait blocks until all pushes have finished. Call it after the gRPC server has stopped.
func (s *Server) Wait() { s.batcher.working.Wait() }

// serve handles one gRPC stream on which a client sends batches of samples. It returns after the
// client has stopped sending and all responses have been sent.
func (s *Server) serve(stream grpc.ServerStream, inOrderOnly bool) error {
	if err := checkTarget(stream.Context(), s.self); err != nil {
		return err
	}

	p := &serverStream{server: s, stream: stream, inOrderOnly: inOrderOnly, sent: sync.NewCond(&sync.Mutex{})}
	received := make(chan error, 1)
	select {
	case <-s.draining:
		return status.Error(errkind.Unavailable.GRPCCode(), errDraining.Error())
	default:
		go func() { received <- p.receive() }()
	}

	var err error
	select {
	case err = <-received:
	case <-s.draining:
		p.send(nil) // An empty frame makes the client stop sending on this stream.
		err = <-received
	}
	p.pending.Wait()
	return err
}

// serverStream is the ingester's end of a gRPC stream over which a distributor sends samples.
type serverStream struct {
	server      *Server
	stream      grpc.ServerStream
	inOrderOnly bool
	pending     sync.WaitGroup // tracks sections without a response, and sendResponses

	sent      *sync.Cond // signaled after each sent response; its lock guards the following fields
	responses []rpcframe.Frame
	unread    int // total bytes in responses
}

// send queues a response frame. It never blocks, so a client that does not read its responses
// cannot delay the pushes of other clients.
func (p *serverStream) send(f rpcframe.Frame) {
	p.sent.L.Lock()
	defer p.sent.L.Unlock()
	p.unread += len(f)
	if p.responses = append(p.responses, f); len(p.responses) == 1 {
		p.pending.Go(p.sendResponses)
	}
}

// sendResponses sends the queued responses and returns when the queue is empty.
func (p *serverStream) sendResponses() {
	p.sent.L.Lock()
	defer p.sent.L.Unlock()
	for len(p.responses) > 0 {
		f := p.responses[0]
		p.sent.L.Unlock()
		_ = p.stream.SendMsg(&f) // An error means that the client is gone.
		p.sent.L.Lock()
		p.responses[0], p.responses = nil, p.responses[1:]
		p.unread -= len(f)
		p.sent.Signal()
	}
}

// receive reads batches of samples from the stream and queues them for the ingester, until the
// client closes the stream. It blocks while the server's buffer is full.
func (p *serverStream) receive() error {
	s, ctx := p.server, p.stream.Context()
	for {
		p.sent.L.Lock()
		for p.unread > maxUnread {
			p.sent.Wait()
		}
		p.sent.L.Unlock()

		var f rpcframe.Frame
		if err := p.stream.RecvMsg(&f); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}

		arrived := time.Now()
		d := rpcframe.NewDecoder(f)
		number := d.Uvarint()
		section := &queuedSection{queueKey: queueKey{inOrderOnly: p.inOrderOnly}}
		if fixed := d.Bytes(12); fixed != nil {
			section.deadline = arrived.Add(time.Duration(binary.LittleEndian.Uint32(fixed)) * time.Millisecond)
			section.tsdbEpoch = binary.LittleEndian.Uint64(fixed[4:])
		}
		section.recordEpoch, section.lastDeletion = d.Uvarint(), d.Varint()
		var parent tracing.Parent
		copy(parent[:], d.Text())
		section.tenant = d.Text()
		section.data = d.Rest()

		// Cap the weight, so that an oversized frame does not block forever.
		weight := min(int64(len(f)), s.bufferLimit)
		// All tenants share the stream, so waiting for the backlog of one tenant would block the others.
		share := admission.NewLease(memaccount.Charge{}, admission.Shares{s.shares.Share(section.tenant)})
		if share.Try(max(weight, 1)) != nil {
			p.send(encodeResponse(number, nil, errkind.Wrap(errkind.Unavailable, errTenantShare)))
			continue
		}
		if err := s.buffer.Acquire(ctx, weight); err != nil {
			share.Release()
			return err
		}
		s.buffered.Add(float64(weight))
		p.pending.Add(1)

		section.done = func(r *ingesterapi.PushResult, err error) {
			share.Release()
			p.send(encodeResponse(number, r, err))
			s.buffer.Release(weight)
			s.buffered.Sub(float64(weight))
			p.pending.Done()
		}

		_, section.span = s.traces.Continue(ctx, parent, "ingester.section")
		if err := cmp.Or(d.Err(), tenant.ValidateID(section.tenant)); err != nil {
			section.complete(nil, err)
		} else {
			s.batcher.put(section)
		}
	}
}

// encodeResponse encodes the ingester's response to one batch of samples. The response holds the
// batch's sequence number, followed by the result r or, on failure, by the error.
func encodeResponse(number uint64, r *ingesterapi.PushResult, err error) (frame rpcframe.Frame) {
	frame = binary.AppendUvarint(nil, number)
	// On success, a zero byte and the encoded result follow the sequence number. On failure, the
	// name of the errkind.Kind, the retry delay in milliseconds and the error text follow.
	if err == nil {
		var encoded []byte
		if encoded, err = ingesterapi.AppendResult(append(frame, 0), r); err == nil {
			return encoded
		}
	}
	frame = rpcframe.AppendText(frame, errkind.Of(err).String())
	frame = binary.AppendUvarint(frame, uint64(min(max(0, errkind.RetryAfter(err).Milliseconds()), math.MaxInt32)))
	return append(frame, err.Error()...)
}

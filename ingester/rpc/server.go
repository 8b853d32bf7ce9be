package rpc

import (
	"encoding/binary"
	"errors"
	"io"
	"log/slog"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/rpcframe"
	"github.com/duramendb/duramen/internal/tracing"
	"github.com/duramendb/duramen/tenant"
)

// bufferBytes bounds the sections that have arrived and wait for the ingester, of all streams together.
const bufferBytes = 64 << 20

// maxUnread is how many bytes of answers may wait for a client to read them. Beyond it nothing more is read of that client.
const maxUnread = 1 << 20

// Server answers push streams from an ingester. When bufferBytes have arrived and wait for the ingester, nothing more is
// read, and the senders notice. Safe for concurrent use.
type Server struct {
	self     Self // nil for one without a cluster
	batcher  *batcher
	buffer   *semaphore.Weighted // bytes of sections that wait for the ingester
	most     int64
	buffered prometheus.Gauge
	traces   *tracing.Provider

	// Drain has all streams end once what has arrived on them is answered, and refuses new ones. It does not wait. Call it
	// before GracefulStop: a stream does not end by itself as long as its client lives.
	Drain    func()
	draining chan struct{} // closed by Drain
}

// NewServer returns a server that pushes into pusher. self, which may be nil, refuses callers who mean another ingester, and
// says whether samples are taken. It starts nothing: Register it at a gRPC server that passes frames of
// package rpcframe. Sections that belong to a trace go on with it by traces, which may be nil.
func NewServer(pusher Pusher, self Self, traces *tracing.Provider, log *slog.Logger, reg prometheus.Registerer) *Server {
	s := &Server{
		self: self, batcher: newBatcher(pusher, log), buffer: semaphore.NewWeighted(bufferBytes), most: bufferBytes, traces: traces,
		buffered: promauto.With(reg).NewGauge(prometheus.GaugeOpts{
			Name: "duramen_ingester_server_buffered_bytes",
			Help: "Bytes of sections that wait to be stored. A rise that lasts means that the ingester is too slow for its load.",
		}),
		draining: make(chan struct{}),
	}
	s.Drain = sync.OnceFunc(func() { close(s.draining) })
	return s
}

// Register adds the service to r.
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

// Wait returns when nothing runs any more that a call began. Call it after the gRPC server has stopped.
func (s *Server) Wait() { s.batcher.working.Wait() }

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
		p.send(nil) // has the client send no more
		err = <-received
	}
	p.pending.Wait()
	return err
}

// serverStream is the server's side of a stream.
type serverStream struct {
	server      *Server
	stream      grpc.ServerStream
	inOrderOnly bool
	pending     sync.WaitGroup // sections without an answer, and sendAnswers

	sent    *sync.Cond // an answer was; its lock guards these
	answers []rpcframe.Frame
	unread  int // bytes of answers
	// forgotten is the list of forgotten members that was last sent to the client.
	forgotten []string
}

// send never waits: a client that does not read its answers must not hold up the pushes of others.
func (p *serverStream) send(f rpcframe.Frame) {
	var forgotten []string
	if p.server.self != nil {
		forgotten = p.server.self.Forgotten()
	}

	p.sent.L.Lock()
	defer p.sent.L.Unlock()
	if !slices.Equal(forgotten, p.forgotten) {
		p.forgotten = forgotten
		p.enqueue(forgottenFrame(forgotten))
	}
	p.enqueue(f)
}

// enqueue appends a frame to the send queue. The caller holds the lock.
func (p *serverStream) enqueue(f rpcframe.Frame) {
	p.unread += len(f)
	if p.answers = append(p.answers, f); len(p.answers) == 1 {
		p.pending.Go(p.sendAnswers)
	}
}

// sendAnswers runs while there are any.
func (p *serverStream) sendAnswers() {
	p.sent.L.Lock()
	defer p.sent.L.Unlock()
	for len(p.answers) > 0 {
		f := p.answers[0]
		p.sent.L.Unlock()
		_ = p.stream.SendMsg(&f) // a client that has gone needs no answer
		p.sent.L.Lock()
		p.answers[0], p.answers = nil, p.answers[1:]
		p.unread -= len(f)
		p.sent.Signal()
	}
}

// receive takes sections, each once there is room for it, until the client wants nothing more.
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
		weight := min(int64(len(f)), s.most) // none waits for ever
		if err := s.buffer.Acquire(ctx, weight); err != nil {
			return err
		}
		s.buffered.Add(float64(weight))
		p.pending.Add(1)
		d := rpcframe.NewDecoder(f)
		number := d.Uvarint()
		section := &queuedSection{queue: queue{inOrderOnly: p.inOrderOnly}}
		if fixed := d.Bytes(12); fixed != nil {
			section.deadline = arrived.Add(time.Duration(binary.LittleEndian.Uint32(fixed)) * time.Millisecond)
			section.tsdbEpoch = binary.LittleEndian.Uint64(fixed[4:])
		}
		section.done = func(r *ingesterapi.PushResult, err error) {
			p.send(appendAnswer(number, r, err))
			s.buffer.Release(weight)
			s.buffered.Sub(float64(weight))
			p.pending.Done()
		}
		var parent tracing.Parent
		copy(parent[:], d.Text())
		_, section.span = s.traces.Continue(ctx, parent, "ingester.section")
		section.tenant = d.Text()
		section.data = d.Rest()
		if err := p.check(section, d.Err()); err != nil {
			section.answer(nil, err)
		} else {
			s.batcher.put(section)
		}
	}
}

func (p *serverStream) check(section *queuedSection, err error) error {
	if err != nil {
		return err
	}
	if err := tenant.ValidateID(section.tenant); err != nil || p.server.self == nil {
		return err
	}
	return p.server.self.CheckWritable()
}

// appendAnswer returns a frame of a section's number and the name of an error's kind. An error goes on with how many milliseconds
// to wait, and its text; without one the name is empty, and the verdict follows.
func appendAnswer(number uint64, r *ingesterapi.PushResult, err error) (frame rpcframe.Frame) {
	frame = binary.AppendUvarint(nil, number)
	if err == nil {
		var answer []byte
		if answer, err = ingesterapi.AppendResult(append(frame, 0), r); err == nil {
			return answer
		}
	}
	frame = rpcframe.AppendText(frame, errkind.Of(err).String())
	frame = binary.AppendUvarint(frame, uint64(min(max(0, errkind.RetryAfter(err).Milliseconds()), math.MaxInt32)))
	return append(frame, err.Error()...)
}

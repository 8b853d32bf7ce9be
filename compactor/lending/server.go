package lending

import (
	"context"
	"encoding/json"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/duramendb/duramen/compactor/merge"
)

// Server passes the tasks of other compactors to the idle workers of this process.
type Server[Task any] struct {
	offers   []chan *Offer[Task] // by pool; unbuffered, so that a send succeeds only if a worker is idle
	memory   func() int64
	draining chan struct{}
	drain    sync.Once
}

// NewServer returns a Server for the given number of worker pools. memory returns the current value for
// Loan.MemoryBytes, or 0 to reject a loan.
func NewServer[Task any](pools int, memory func() int64) *Server[Task] {
	s := &Server[Task]{memory: memory, draining: make(chan struct{})}
	for range pools {
		s.offers = append(s.offers, make(chan *Offer[Task]))
	}
	return s
}

// Register serves Method for the ring member with the given ID.
func (s *Server[Task]) Register(r grpc.ServiceRegistrar, member string) {
	r.RegisterService(&grpc.ServiceDesc{
		ServiceName: serviceName, HandlerType: (*any)(nil),
		Streams: []grpc.StreamDesc{{
			StreamName: methodName, ServerStreams: true, ClientStreams: true,
			Handler: func(_ any, stream grpc.ServerStream) error { return s.serve(stream, member) },
		}},
	}, nil)
}

// Drain cancels all tasks, so that they do not delay the shutdown.
func (s *Server[Task]) Drain() { s.drain.Do(func() { close(s.draining) }) }

// Offers returns the channel on which the idle workers of a pool wait. A worker must call Serve on
// each Offer that it receives.
func (s *Server[Task]) Offers(pool int) <-chan *Offer[Task] { return s.offers[pool] }

func (s *Server[Task]) serve(stream grpc.ServerStream, member string) error {
	var req request
	if err := receive(stream, &req); err != nil {
		return err
	}
	if req.Member != member || req.Pool < 0 || req.Pool >= len(s.offers) {
		return status.Errorf(codes.FailedPrecondition, "member %s cannot serve pool %d of member %s",
			member, req.Pool, req.Member)
	}

	bytes := s.memory()
	if bytes <= 0 {
		return send(stream, report{Busy: true})
	}
	o := &Offer[Task]{ctx: stream.Context(), task: make(chan Task, 1), done: make(chan report, 1)}
	select {
	case s.offers[req.Pool] <- o:
	default:
		return send(stream, report{Busy: true})
	}
	if err := send(stream, report{MemoryBytes: bytes}); err != nil {
		return err
	}
	var task Task
	if err := receive(stream, &task); err != nil {
		return err
	}
	o.task <- task

	for {
		select {
		case last := <-o.done:
			return send(stream, last)
		case <-s.draining:
			return send(stream, report{Error: "the compactor is shutting down"})
		case <-time.After(progressInterval):
			if err := send(stream, report{Progress: o.progress.Snapshot()}); err != nil {
				return err
			}
		}
	}
}

// Offer reserves a worker for one task.
type Offer[Task any] struct {
	ctx      context.Context //nolint:containedctx // It ends with the stream.
	task     chan Task
	done     chan report
	progress merge.Progress
}

// Serve waits for the task, passes it to run, and returns the outcome to the lender.
func (o *Offer[Task]) Serve(ctx context.Context, run func(context.Context, Task, *merge.Progress) (any, error)) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(o.ctx, cancel)()

	var result any
	var err error
	select {
	case task := <-o.task:
		result, err = run(ctx, task, &o.progress)
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(silenceTimeout):
		err = errSilent
	}

	var last report
	if err == nil {
		last.Result, err = json.Marshal(result)
	}
	if err != nil {
		last.Error = err.Error()
	}
	o.done <- last
}

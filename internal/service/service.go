// Package service manages the lifecycle of the long-running components of a process. A component
// passes its starting, running and stopping functions to NewService as Phases. Service.Start and
// Service.Stop then run these functions in order and track the State. Package cmd/duramen/app
// decides the order in which services start.
package service

import (
	"context"
	"errors"
	"fmt"
	"sync"
)

// State is the lifecycle state of a Service. It is the only source of truth for whether the service
// is running.
type State uint32

// Service states, in the order in which a service passes through them.
const (
	New State = iota
	Starting
	Running
	Stopping
	// Terminated is the final state after a clean stop. Failed is the final state after an error in
	// any phase.
	Terminated
	Failed
)

var stateNames = [...]string{"new", "starting", "running", "stopping", "terminated", "failed"}

// String returns the lower-case name of the state, as shown on the status page.
func (s State) String() string { return stateNames[s] }

// Phases holds the functions that start, run and stop a Service. Each function may be nil.
type Phases struct {
	// Starting prepares the service, for example by replaying the WAL, joining the ring or opening
	// a listener. The service is ready once Starting returns nil. Stop cancels ctx.
	Starting func(ctx context.Context) error
	// Running blocks until ctx is done or the service fails. If Running is nil, the service runs
	// until it is stopped.
	Running func(ctx context.Context) error
	// Stopping drains the service and undoes the work of Starting. It is called exactly once for
	// every started service, even if Starting failed. cause is the error that ended Starting or
	// Running, or nil after a clean stop.
	Stopping func(cause error) error
}

// Service manages the lifecycle of a component. It runs the component's lifecycle functions (see
// Phases) in order in one goroutine, and cannot be restarted. Stop waits for that goroutine.
type Service struct {
	name   string
	phases Phases

	mu          sync.Mutex
	state       State
	err         error
	startFailed bool // Starting returned an error, possibly because the service was stopped
	cancel      context.CancelFunc
	started     chan struct{} // closed once the start has succeeded or failed
	done        chan struct{} // closed when the service is Terminated or Failed
}

// NewService returns a service with the given name and phases. It does not start the service.
func NewService(name string, phases Phases) *Service {
	return &Service{name: name, phases: phases, started: make(chan struct{}), done: make(chan struct{})}
}

// Name returns the name given to NewService.
func (s *Service) Name() string { return s.name }

// State returns the current state.
func (s *Service) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// Start starts the service and waits until it is running. If the start fails, the returned error
// includes the name of the service. If ctx is done first, Start stops the service. A service can be
// started only once.
func (s *Service) Start(ctx context.Context) error {
	s.mu.Lock()
	if s.state != New {
		defer s.mu.Unlock()
		return fmt.Errorf("cannot start %s: service is %s and can be started only once", s.name, s.state)
	}
	runCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	s.state, s.cancel = Starting, cancel
	s.mu.Unlock()

	go s.run(runCtx)
	select {
	case <-s.started:
	case <-ctx.Done():
		cancel()
		<-s.started
	}
	if ctx.Err() != nil {
		return errors.Join(fmt.Errorf("start %s: %w", s.name, context.Cause(ctx)), s.Stop())
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case !s.startFailed:
		return nil
	case s.err == nil: // Stop interrupted the start
		return fmt.Errorf("start %s: %w", s.name, context.Canceled)
	default:
		return s.err
	}
}

// Stop stops the service and waits until it has finished. It is idempotent and returns the same
// error as Err.
func (s *Service) Stop() error {
	s.mu.Lock()
	if s.state == New {
		s.state = Terminated
		close(s.started)
		close(s.done)
		s.mu.Unlock()
		return nil
	}

	cancel := s.cancel
	s.mu.Unlock()
	if cancel != nil {
		cancel()
	}
	<-s.done
	return s.Err()
}

// Done returns a channel that is closed once the service has stopped or failed.
func (s *Service) Done() <-chan struct{} { return s.done }

// Err returns the error that made the service fail, prefixed with the service name. It returns nil
// while the service is active and after a clean stop.
func (s *Service) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

func (s *Service) setState(state State) {
	s.mu.Lock()
	s.state = state
	s.mu.Unlock()
}

// run calls the service's Starting, Running and Stopping functions in turn and records the outcome.
// The Start method launches run in a goroutine, and the Stop method waits for that goroutine.
func (s *Service) run(ctx context.Context) {
	defer s.cancel()
	var cause error
	if s.phases.Starting != nil {
		cause = s.phases.Starting(ctx)
	}

	failed := cause != nil
	if !failed {
		s.setState(Running)
		close(s.started)
		if s.phases.Running != nil {
			cause = s.phases.Running(ctx)
		} else {
			<-ctx.Done()
		}
	}

	// The phase returned because a stop was requested.
	stopRequested := errors.Is(cause, context.Canceled) && ctx.Err() != nil
	if stopRequested && !failed {
		cause = nil
	}
	s.setState(Stopping)
	var err error
	if !stopRequested {
		err = cause
	}
	if s.phases.Stopping != nil {
		err = errors.Join(err, s.phases.Stopping(cause))
	}

	s.mu.Lock()
	s.state, s.startFailed = Terminated, failed
	if err != nil {
		s.state, s.err = Failed, fmt.Errorf("%s: %w", s.name, err)
	}
	s.mu.Unlock()
	close(s.done)
	if failed {
		close(s.started)
	}
}

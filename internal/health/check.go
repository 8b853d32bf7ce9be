// Package health runs the health checks of a process. Every consumer gets the same results: /healthz,
// the Cluster page, the log, and the metric that the bundled alerts use. Each threshold is
// therefore defined once, in its check. Conditions lists the checks, and cmd/duramen/app connects them to components.
package health

import (
	"context"
	"errors"
	"time"
)

// State is the outcome of a check.
type State string

const (
	// OK means that the check found no fault.
	OK State = "ok"
	// Warning means that an operator should act, but this process is not at fault or still does all
	// of its work. A warning does not fail /healthz.
	Warning State = "warning"
	// Failing means that this process cannot do a part of its work.
	Failing State = "failing"
	// Pending means that the checked component is starting or stopping. It fails /healthz, but it is
	// neither logged nor exported, so a restart raises no alert.
	Pending State = "pending"
)

// Check is a named health check of one aspect of a process.
type Check struct {
	// Name identifies the check in responses, logs and the status metric. Alerting rules select
	// checks by name.
	Name string
	// Interval is the time between background runs while the check passes. Set it if a run is
	// expensive, such as a billed bucket request. Zero means Period.
	Interval time.Duration
	// Run returns nil for OK. An error means Failing, unless it comes from AsWarning or AsPending.
	Run func(ctx context.Context) error
}

// Result is the outcome of one run of a check.
type Result struct {
	Name            string  `json:"name"`
	State           State   `json:"state"`
	Error           string  `json:"error,omitempty"`
	DurationSeconds float64 `json:"duration_seconds"`
}

// Healthy reports whether the result allows /healthz to return 200.
func (r Result) Healthy() bool { return r.State == OK || r.State == Warning }

// AsWarning wraps the error of a health check so that it is reported as a warning instead of a
// failure. It returns nil if err is nil.
func AsWarning(err error) error { return withState(Warning, err) }

// AsPending wraps the error of a health check so that StateOf reports the state Pending for it. It
// returns nil if err is nil.
func AsPending(err error) error { return withState(Pending, err) }

// StateOf converts the error returned by a check to a State.
func StateOf(err error) State {
	if err == nil {
		return OK
	}
	if marked, ok := errors.AsType[*stateError](err); ok {
		return marked.state
	}
	return Failing
}

type stateError struct {
	state State
	err   error
}

func withState(state State, err error) error {
	if err == nil {
		return nil
	}
	return &stateError{state, err}
}

func (e *stateError) Error() string { return e.err.Error() }
func (e *stateError) Unwrap() error { return e.err }

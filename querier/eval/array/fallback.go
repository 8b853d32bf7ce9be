package array

import (
	"errors"
	"fmt"
	"runtime/debug"
)

// FallbackError means that the whole query must be evaluated again by Prometheus' engine alone.
// Either the evaluation over arrays cannot reproduce the engine's result exactly, or the engine must
// produce the error message.
type FallbackError struct {
	// Reason is a constant text, which is used as a metric label value.
	Reason string
	// Cause is the underlying error, or nil.
	Cause error
}

func (e FallbackError) Error() string {
	return "query must be evaluated again by the Prometheus engine, without array evaluation: " + e.Reason
}

func (e FallbackError) Unwrap() error { return e.Cause }

// FallbackReason reports whether err is or wraps a FallbackError, and returns its reason.
func FallbackReason(err error) (reason string, ok bool) {
	e, ok := errors.AsType[FallbackError](err)
	return e.Reason, ok
}

// ReasonPanic is the reason of the errors that Recover returns.
const ReasonPanic = "panic"

// ReasonStartTimestamps is the reason if the result depends on start timestamps, which arrays do not hold.
const ReasonStartTimestamps = "start timestamps"

// ReasonDeltas is the reason if a function for counters has selected deltas. Unlike other reasons, it leads to
// another query, which may use arrays. See package delta.
const ReasonDeltas = "deltas"

// Recover recovers from a panic and stores it in *err as a FallbackError. Prometheus' functions
// report some errors by panicking, and the engine then reports the failure itself. Recover must be
// called directly by a defer statement.
func Recover(err *error) {
	if p := recover(); p != nil {
		*err = FallbackError{Reason: ReasonPanic, Cause: fmt.Errorf("%v\n%s", p, debug.Stack())}
	}
}

// Package errkind classifies the errors that cross a service boundary. One table maps each Kind to
// an HTTP status, a gRPC code, and whether the caller may retry. New and Wrap attach a kind to an
// error, Of retrieves it, and WriteError sends the error as an HTTP response.
package errkind

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"google.golang.org/grpc/codes"
)

// Kind is the category of an error, which determines its HTTP status and gRPC code. The zero value
// is Internal, so an unclassified error counts as a server fault.
type Kind uint8

// Error kinds. Only the mapping table below defines their HTTP statuses, gRPC codes and retry
// behavior.
const (
	// Internal is a server fault that no other kind describes.
	Internal Kind = iota
	// Invalid means that the request is malformed and cannot succeed unless it is changed.
	Invalid
	// Unprocessable means that the request is well-formed but cannot be executed, such as a query
	// that exceeds a limit.
	Unprocessable
	// Unauthenticated means that the request has no tenant ID or has wrong credentials.
	Unauthenticated
	// Forbidden means that the caller is authenticated but lacks the required permission.
	Forbidden
	// NotFound means that the requested resource does not exist.
	NotFound
	// Gone means that the requested resource is being deleted or has been deleted.
	Gone
	// TooLarge means that the request body exceeds a size limit.
	TooLarge
	// UnsupportedMedia means that the request has an unsupported content type or encoding.
	UnsupportedMedia
	// Limited means that the request exceeds a rate limit. The caller may retry after
	// Error.RetryAfter.
	Limited
	// Canceled means that the caller canceled the request or disconnected.
	Canceled
	// Unavailable is a temporary failure, such as a lost quorum, overload or startup. It is safe to
	// retry the request.
	Unavailable
	// Corrupt means that stored data cannot be read. The failure affects one tenant and does not
	// resolve by itself.
	Corrupt
	// Misdirected means that the request must be sent to another instance. The error message names
	// that instance.
	Misdirected
)

// statusClientClosedRequest is the non-standard HTTP status that proxies and Prometheus log if the
// client disconnects.
const statusClientClosedRequest = 499

// mapping holds the name, HTTP status, gRPC code and retry behavior of each Kind.
var mapping = [...]struct {
	name  string
	http  int
	grpc  codes.Code
	retry bool
}{
	Internal:         {"internal", http.StatusInternalServerError, codes.Internal, false},
	Invalid:          {"invalid", http.StatusBadRequest, codes.InvalidArgument, false},
	Unprocessable:    {"unprocessable", http.StatusUnprocessableEntity, codes.FailedPrecondition, false},
	Unauthenticated:  {"unauthenticated", http.StatusUnauthorized, codes.Unauthenticated, false},
	Forbidden:        {"forbidden", http.StatusForbidden, codes.PermissionDenied, false},
	NotFound:         {"not_found", http.StatusNotFound, codes.NotFound, false},
	Gone:             {"gone", http.StatusGone, codes.Aborted, false},
	TooLarge:         {"too_large", http.StatusRequestEntityTooLarge, codes.OutOfRange, false},
	UnsupportedMedia: {"unsupported_media", http.StatusUnsupportedMediaType, codes.Unimplemented, false},
	Limited:          {"limited", http.StatusTooManyRequests, codes.ResourceExhausted, true},
	Canceled:         {"canceled", statusClientClosedRequest, codes.Canceled, true},
	Unavailable:      {"unavailable", http.StatusServiceUnavailable, codes.Unavailable, true},
	Corrupt:          {"corrupt", http.StatusInternalServerError, codes.DataLoss, false},
	Misdirected:      {"misdirected", http.StatusMisdirectedRequest, codes.FailedPrecondition, false},
}

// String returns the name of the kind as it appears in metrics and logs.
func (k Kind) String() string { return mapping[k].name }

// Named returns the error category with the given name. It is the inverse of Kind.String. It
// returns Internal for an unknown name, such as one received from a process that runs a newer
// release.
func Named(name string) Kind {
	for k := range Kind(len(mapping)) {
		if mapping[k].name == name {
			return k
		}
	}
	return Internal
}

// HTTPStatus returns the HTTP status code for an error of this kind.
func (k Kind) HTTPStatus() int { return mapping[k].http }

// GRPCCode returns the gRPC status code for an error of this kind.
func (k Kind) GRPCCode() codes.Code { return mapping[k].grpc }

// Retry reports whether sending the same request again is safe and may succeed.
func (k Kind) Retry() bool { return mapping[k].retry }

// Error is an error with a category (its Kind), such as Invalid or Unavailable. The category
// determines the HTTP or gRPC status code. If RetryAfter is positive, the caller should wait that
// long before retrying.
type Error struct {
	Kind       Kind
	RetryAfter time.Duration
	Err        error
}

// Error returns the message of the wrapped error, without the kind.
func (e *Error) Error() string { return e.Err.Error() }

// Unwrap returns the wrapped error.
func (e *Error) Unwrap() error { return e.Err }

// New returns an error that belongs to the category k, which determines its HTTP and gRPC status
// codes. The message is formatted as by fmt.Errorf, including support for %w.
func New(k Kind, format string, args ...any) error {
	return &Error{Kind: k, Err: fmt.Errorf(format, args...)}
}

// Wrap tags err with the error category k, such as Invalid or Unavailable, without changing the
// message. It returns nil if err is nil.
func Wrap(k Kind, err error) error {
	if err == nil {
		return nil
	}
	return &Error{Kind: k, Err: err}
}

// Transient marks an object storage, disk or network error as Unavailable, so that the caller
// retries. It returns err unchanged if err is nil, is already classified with a Kind, or wraps
// context.Canceled.
func Transient(err error) error {
	var kinded *Error
	if err == nil || errors.As(err, &kinded) || errors.Is(err, context.Canceled) {
		return err
	}
	return Wrap(Unavailable, err)
}

// Of returns the category (Kind) of err, which determines its HTTP and gRPC status codes. The
// outermost *Error in err's chain supplies the category. If the chain has none, Of returns Canceled
// for context.Canceled, Unavailable for context.DeadlineExceeded, and Internal for all other
// errors.
func Of(err error) Kind {
	var e *Error
	switch {
	case errors.As(err, &e):
		return e.Kind
	case errors.Is(err, context.Canceled):
		return Canceled
	case errors.Is(err, context.DeadlineExceeded):
		return Unavailable
	default:
		return Internal
	}
}

// RetryAfter returns how long the caller should wait before it retries, or zero if err specifies no
// delay.
func RetryAfter(err error) time.Duration {
	var e *Error
	if errors.As(err, &e) {
		return e.RetryAfter
	}
	return 0
}

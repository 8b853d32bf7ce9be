package httpserver

import (
	"net/http"
	"sync/atomic"
	"time"
)

const (
	// writeTimeout limits each write of a response, so that a slow client cannot hold the response in
	// memory forever. A handler's own deadline replaces it.
	writeTimeout = time.Minute
	// A client must accept progressBytes within progressTimeout, or within an eighth of the time until the
	// handler's deadline if that is longer. A stalled client would otherwise keep a concurrency slot for as
	// long as the slowest valid request.
	progressBytes   = 256 << 10
	progressTimeout = 30 * time.Second
)

// progressWriter is an http.ResponseWriter whose writes fail if the client makes no progress.
type progressWriter struct {
	http.ResponseWriter

	// own is the handler's deadline, or nil. Another goroutine may set it to interrupt a write.
	own atomic.Pointer[time.Time]
}

// SetWriteDeadline sets the handler's own deadline, for http.ResponseController.
func (w *progressWriter) SetWriteDeadline(deadline time.Time) error {
	if deadline.IsZero() {
		w.own.Store(nil)
	} else {
		w.own.Store(&deadline)
	}
	return http.NewResponseController(w.ResponseWriter).SetWriteDeadline(deadline)
}

func (w *progressWriter) Write(p []byte) (written int, _ error) {
	// The deadline must not expire while the handler computes the next part of the response.
	defer w.applyDeadline(time.Time{})

	for began := time.Now(); ; {
		timeout := w.progressTimeout()
		if w.own.Load() == nil {
			timeout = min(timeout, writeTimeout-time.Since(began))
		}
		w.applyDeadline(time.Now().Add(timeout))

		n, err := w.ResponseWriter.Write(p[written:min(len(p), written+progressBytes)])
		if written += n; err != nil || written == len(p) {
			return written, err
		}
	}
}

// FlushError sends the buffered part of the response, for http.ResponseController.
func (w *progressWriter) FlushError() error {
	defer w.applyDeadline(time.Time{})
	w.applyDeadline(time.Now().Add(w.progressTimeout()))
	return http.NewResponseController(w.ResponseWriter).Flush()
}

// Unwrap returns the underlying writer, for http.ResponseController.
func (w *progressWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (w *progressWriter) progressTimeout() time.Duration {
	if own := w.own.Load(); own != nil {
		return max(progressTimeout, time.Until(*own)/8)
	}
	return progressTimeout
}

// applyDeadline sets the connection's deadline to limit or to the handler's deadline, whichever is earlier.
// The zero time means no limit.
func (w *progressWriter) applyDeadline(limit time.Time) {
	for {
		own, deadline := w.own.Load(), limit
		if own != nil && (limit.IsZero() || own.Before(limit)) {
			deadline = *own
		}
		// This fails only for a closed connection or the response recorder of a test.
		_ = http.NewResponseController(w.ResponseWriter).SetWriteDeadline(deadline)
		if w.own.Load() == own { // Otherwise, the call may have overwritten a newer deadline.
			return
		}
	}
}

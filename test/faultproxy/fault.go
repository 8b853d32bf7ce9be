package faultproxy

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"time"
)

// Fault handles an HTTP request in place of the backend server, to simulate a failure. The zero
// value forwards the request unchanged.
type Fault struct {
	// Name identifies the fault in Request.Fault and Proxy.Faults.
	Name string
	// Serve handles the request, and may call forward to send it to the backend. The client waits
	// while Serve runs. Serve must return when the context of r is done.
	Serve func(w http.ResponseWriter, r *http.Request, forward http.Handler)
}

// Func returns a custom fault that handles requests with serve.
func Func(name string, serve func(w http.ResponseWriter, r *http.Request, forward http.Handler)) Fault {
	return Fault{name, serve}
}

// Pass returns the zero Fault, which forwards the request unchanged.
func Pass() Fault { return Fault{} }

// Times returns a slice with n copies of f, for use with Proxy.FailNext.
func Times(n int, f Fault) []Fault { return slices.Repeat([]Fault{f}, n) }

// Respond returns a fault that responds with the given status and body. The backend does not
// receive the request.
func Respond(status int, body string) Fault {
	return Fault{fmt.Sprint("respond ", status), func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}}
}

// S3Error returns a fault that responds with an S3 error document, such as 503 SlowDown. The
// backend does not receive the request.
func S3Error(status int, code string) Fault {
	f := Respond(status, `<?xml version="1.0" encoding="UTF-8"?>
		<Error><Code>`+code+`</Code><Message>Injected.</Message></Error>`)
	f.Name = fmt.Sprintf("respond %d %s", status, code)
	return f
}

// Reset returns a fault that reads the request and closes the connection with a TCP RST. The
// backend does not receive the request.
func Reset() Fault {
	return Fault{"reset", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		_, _ = io.Copy(io.Discard, r.Body)
		closeConn(w, true)
	}}
}

// ResetUpload returns a fault that reads half of the request body and closes the connection with a
// TCP RST. The backend does not receive the request.
func ResetUpload() Fault {
	return Fault{"reset in the request", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		_, _ = io.CopyN(io.Discard, r.Body, r.ContentLength/2)
		closeConn(w, true)
	}}
}

// Close returns a fault that reads the request and closes the connection normally, like a server
// that shuts down. The backend does not receive the request.
func Close() Fault {
	return Fault{"close", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		_, _ = io.Copy(io.Discard, r.Body)
		closeConn(w, false)
	}}
}

// closeConn hijacks the client connection and closes it. If reset is true, it sends a TCP RST.
func closeConn(w http.ResponseWriter, reset bool) {
	c, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		panic(http.ErrAbortHandler)
	}
	_ = buffered.Flush()
	if layered, ok := c.(interface{ NetConn() net.Conn }); ok && reset { // TLS
		c = layered.NetConn()
	}
	if tcp, ok := c.(*net.TCPConn); ok && reset {
		_ = tcp.SetLinger(0)
	}
	_ = c.Close()
}

// Stall returns a fault that sends no response until the client disconnects or released is closed.
// If released is closed, the request is forwarded to the backend. A nil channel stalls until the
// client disconnects.
func Stall(released <-chan struct{}) Fault {
	return Fault{"stall", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		// net/http detects a lost connection only after the body has been read. A read error can be
		// ignored, because it also cancels the context.
		body, _ := io.ReadAll(r.Body)
		select {
		case <-r.Context().Done():
			panic(http.ErrAbortHandler)
		case <-released:
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		forward.ServeHTTP(w, r)
	}}
}

// Applied returns a fault that forwards the request to the backend, discards the response, and then
// fails like f. The operation takes effect, but the client sees a failure.
func Applied(f Fault) Fault {
	return Fault{"applied, then " + f.Name, func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		Recorded(r, forward)
		f.Serve(w, r, forward)
	}}
}

// Late returns a fault that resets the connection and forwards the request to the backend after the
// given delay. It simulates a request that takes effect after the client has abandoned it.
func Late(after time.Duration) Fault {
	return Fault{"late", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		body, err := io.ReadAll(r.Body)
		closeConn(w, true)
		if err != nil {
			return // The client disconnected before it sent the whole body.
		}
		time.Sleep(after)
		r = r.WithContext(context.WithoutCancel(r.Context()))
		r.Body = io.NopCloser(bytes.NewReader(body))
		Recorded(r, forward)
	}}
}

// Cut returns a fault that announces the full Content-Length, sends only the given fraction of the
// response body, and then fails like f. The fraction must be in [0, 1]. The fault f should be
// Reset, Close or Stall.
func Cut(fraction float64, f Fault) Fault { return cut(fractionOf(fraction), f) }

// CutAfter is like Cut, but sends at most n bytes of the response body.
func CutAfter(n int, f Fault) Fault { return cut(atMost(n), f) }

func cut(sent func(size int) int, f Fault) Fault {
	return Fault{"cut body, then " + f.Name, func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		rec := copyHeader(w, r, forward)
		w.WriteHeader(rec.Code)
		_, _ = w.Write(rec.Body.Bytes()[:sent(rec.Body.Len())])
		_ = http.NewResponseController(w).Flush()
		if rec.Body.Len() == 0 {
			// The response is already complete. Return now, because the client's next request on
			// this connection would prevent net/http from detecting a disconnect.
			return
		}
		f.Serve(w, r, forward)
	}}
}

// Short returns a fault that sends only the given fraction of the response body with a matching
// Content-Length, so the response appears complete.
func Short(fraction float64) Fault {
	return short("short body", fractionOf(fraction), func(http.Header) {})
}

// Unsized returns a fault that sends only the given fraction of the response body without a
// Content-Length, and ends the response normally.
func Unsized(fraction float64) Fault {
	return short("short body without a length", fractionOf(fraction), func(h http.Header) { h.Del("Content-Length") })
}

// ShortAfter is like Short, but sends at most n bytes of the body, and calls f to modify the
// response header.
func ShortAfter(n int, f func(http.Header)) Fault { return short("short body", atMost(n), f) }

// fractionOf returns a function that maps a body size to the given fraction of that size.
func fractionOf(fraction float64) func(size int) int {
	return func(size int) int { return int(fraction * float64(size)) }
}

// atMost returns a function that limits a body size to n bytes.
func atMost(n int) func(size int) int { return func(size int) int { return min(n, size) } }

func short(name string, sent func(size int) int, change func(http.Header)) Fault {
	return Fault{name, func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		rec := copyHeader(w, r, forward)
		n := sent(rec.Body.Len())
		w.Header().Set("Content-Length", strconv.Itoa(n))
		change(w.Header())
		w.WriteHeader(rec.Code)
		_, _ = w.Write(rec.Body.Bytes()[:n])
		_ = http.NewResponseController(w).Flush() // Forces chunked encoding if there is no Content-Length.
	}}
}

// Drip returns a fault that sends the response body in pieces of n bytes, with a pause before each
// piece.
func Drip(n int, pause time.Duration) Fault {
	return Fault{"slow body", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		rec := copyHeader(w, r, forward)
		w.WriteHeader(rec.Code)
		tick := time.NewTicker(pause)
		defer tick.Stop()
		for rec.Body.Len() > 0 {
			select {
			case <-r.Context().Done():
				panic(http.ErrAbortHandler)
			case <-tick.C:
			}
			if _, err := w.Write(rec.Body.Next(n)); err != nil {
				panic(http.ErrAbortHandler)
			}
			_ = http.NewResponseController(w).Flush()
		}
	}}
}

// Flip returns a fault that flips one bit in the middle of a successful response body. It simulates
// silent corruption in memory or on disk.
func Flip() Fault {
	return Fault{"flipped bit", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		rec := copyHeader(w, r, forward)
		body := rec.Body.Bytes()
		if rec.Code/100 == 2 && len(body) > 0 {
			body[len(body)/2] ^= 0x10
		}
		w.WriteHeader(rec.Code)
		_, _ = w.Write(body)
	}}
}

// WholeObject returns a fault that responds with status 200 and without Content-Range, like a
// server that does not support range requests.
func WholeObject() Fault {
	return Fault{"whole object", func(w http.ResponseWriter, r *http.Request, forward http.Handler) {
		rec := copyHeader(w, r, forward)
		w.Header().Del("Content-Range")
		w.Header().Del("Content-Length")
		_, _ = w.Write(rec.Body.Bytes())
	}}
}

// Unconditional returns a fault that reports success for a PUT, like a server that ignores
// preconditions. Nothing is stored.
func Unconditional() Fault {
	return Fault{"unconditional", func(w http.ResponseWriter, r *http.Request, _ http.Handler) {
		_, _ = io.Copy(io.Discard, r.Body)
		w.Header().Set("ETag", `"0"`)
	}}
}

// Recorded sends r to the backend through forward and returns the recorded response. Custom faults
// use it to inspect or modify a response.
func Recorded(r *http.Request, forward http.Handler) *httptest.ResponseRecorder {
	rec := httptest.NewRecorder()
	forward.ServeHTTP(rec, r)
	return rec
}

// copyHeader sends r to the backend, copies the response header to w, and returns the recorded
// response. It sets Content-Length to the size of the body, except for a HEAD request, whose
// response has no body.
func copyHeader(w http.ResponseWriter, r *http.Request, forward http.Handler) *httptest.ResponseRecorder {
	rec := Recorded(r, forward)
	maps.Copy(w.Header(), rec.Header())
	if r.Method != http.MethodHead {
		w.Header().Set("Content-Length", strconv.Itoa(rec.Body.Len()))
	}
	return rec
}

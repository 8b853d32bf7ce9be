package httpserver

import (
	"bufio"
	"maps"
	"net/http"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/klauspost/compress/gzip"
)

// minCompressedBytes is the size below which a response is not compressed. Such a response fits into
// about one network packet, so compression would cost CPU time and save no latency.
const minCompressedBytes = 1400

// maxCompressions returns how many responses may be compressed at a time. Further responses are sent
// uncompressed, because each stream holds about 1 MiB until its client has read the response.
func maxCompressions() int { return max(32, 8*runtime.GOMAXPROCS(0)) }

// Compressor compresses HTTP responses with gzip. It uses the fastest level, which halves the CPU
// time for query results and makes them about 10% larger. The zero value is ready to use. A
// Compressor is safe for concurrent use.
type Compressor struct {
	streams sync.Pool    // of *gzip.Writer, which have a fixed size
	active  atomic.Int64 // number of streams in use
}

// Handler returns a handler that compresses the responses of next if the client accepts gzip.
//
// The size of the first write decides whether a response is compressed, so next should write its
// response in one piece. It must not flush. The request that next receives has no Accept-Encoding
// header, which disables any compression of its own.
func (c *Compressor) Handler(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Add("Vary", "Accept-Encoding")
		writer := &compressingWriter{ResponseWriter: w, compressor: c, status: http.StatusOK}
		writer.acceptsGzip = acceptsGzip(strings.Join(r.Header.Values("Accept-Encoding"), ","))
		if r.Header["Accept-Encoding"] != nil {
			r = r.WithContext(r.Context())
			r.Header = maps.Clone(r.Header)
			r.Header.Del("Accept-Encoding")
		}

		defer func() {
			if writer.stream != nil {
				c.active.Add(-1)
			}
		}()
		next.ServeHTTP(writer, r)
		// This call is not deferred, because a response must not look complete after a panic.
		writer.finish()
	})
}

// tryAcquire counts one more stream, unless maxCompressions is reached.
func (c *Compressor) tryAcquire() bool {
	if c.active.Add(1) > int64(maxCompressions()) {
		c.active.Add(-1)
		return false
	}
	return true
}

// acceptsGzip reports whether an Accept-Encoding header lists gzip with a weight above 0.
func acceptsGzip(header string) bool {
	for item := range strings.SplitSeq(strings.ToLower(header), ",") {
		if coding, parameter, _ := strings.Cut(item, ";"); strings.TrimSpace(coding) == "gzip" {
			weight, err := strconv.ParseFloat(strings.TrimPrefix(strings.TrimSpace(parameter), "q="), 64)
			return parameter == "" || err == nil && weight > 0
		}
	}
	return false
}

// compressingWriter delays the response header until the first write, whose size determines the
// Content-Encoding.
type compressingWriter struct {
	http.ResponseWriter

	compressor  *Compressor
	acceptsGzip bool
	status      int
	started     bool          // true after the header was written
	stream      *gzip.Writer  // nil unless the response is compressed
	buffer      *bufio.Writer // receives the output of stream
}

func (w *compressingWriter) WriteHeader(status int) { w.status = status }

func (w *compressingWriter) Write(p []byte) (int, error) {
	if !w.started {
		w.start(len(p))
	}
	if w.stream == nil {
		return w.ResponseWriter.Write(p)
	}
	return w.stream.Write(p)
}

// start writes the header of a response whose first write has the given size.
func (w *compressingWriter) start(size int) {
	w.started = true
	h := w.Header()
	h["Vary"] = slices.Compact(h["Vary"]) // The Prometheus handlers also add Accept-Encoding.

	if w.acceptsGzip && size >= minCompressedBytes && w.compressor.tryAcquire() {
		h.Set("Content-Encoding", "gzip")
		h.Del("Content-Length")
		if w.stream, _ = w.compressor.streams.Get().(*gzip.Writer); w.stream == nil {
			w.stream, _ = gzip.NewWriterLevel(nil, gzip.BestSpeed) // This fails only for an invalid level.
		}
		// Without a buffer, net/http would make one system call for every 4 KiB, which costs 5% of the
		// CPU time of a range query. Results typically shrink to a quarter of their size.
		w.buffer = bufio.NewWriterSize(w.ResponseWriter, min(size/4, 64<<10))
		w.stream.Reset(w.buffer)
	}
	w.ResponseWriter.WriteHeader(w.status)
}

// finish completes the response. It ignores write errors, which mean that the client has disconnected.
func (w *compressingWriter) finish() {
	if !w.started {
		w.start(0)
	}
	if w.stream != nil {
		_ = w.stream.Close()
		_ = w.buffer.Flush()
		w.stream.Reset(nil) // The pool must not keep the request alive.
		w.compressor.streams.Put(w.stream)
	}
}

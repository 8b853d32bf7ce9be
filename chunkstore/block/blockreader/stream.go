// Package blockreader reads a Prometheus TSDB block sequentially with bounded memory. NewStream
// reads the block's files piece by piece. The methods of File decode the index and the chunks from
// these pieces.
//
// Invalid data is reported as a CorruptionError, and the caller decides how to handle it. Package
// blockcheck uses this package to check the consistency of a whole block.
package blockreader

import (
	"context"
	"fmt"
	"sync"
)

// CorruptionError reports invalid data in a block file, as opposed to a failure to read the file.
type CorruptionError string

// Error implements error.
func (d CorruptionError) Error() string { return string(d) }

const (
	// ErrEnd indicates that the requested data extends past the end of a file or section.
	ErrEnd = CorruptionError("unexpected end of data in a block file")
	// ErrChecksum indicates that data does not match its stored checksum.
	ErrChecksum = CorruptionError("checksum mismatch")
)

// Source reads ranges of the files of one block.
type Source interface {
	// ReadAt reads len(p) bytes at offset off of the named file into p. A short read is an error.
	ReadAt(ctx context.Context, name string, p []byte, off int64) error
}

// File is one of the block files that a Stream reads sequentially. All files of a Stream share a
// buffer, so a returned slice is valid only until the next method call on any of them. Each error
// is either a CorruptionError or a read error from the underlying Source.
type File struct {
	Name string
	Size int64
	// Until, if not 0, is the offset at which read-ahead stops.
	Until int64

	stream *Stream
	number int
}

const (
	// slackBytes is the spare space at the start of each read buffer, into which the unread end of
	// the previous buffer is copied. Nearly all records are smaller, so a record that crosses a
	// buffer boundary needs no extra request.
	slackBytes = 16 << 10
	// sideReadBytes is the minimum size of a separate request for data outside of the stream's
	// buffered range.
	sideReadBytes = 64 << 10
)

// Stream reads a list of files sequentially, buffering one window of bytes at a time. Reading data
// before the current window costs a separate request. A Stream is not safe for concurrent use.
type Stream struct {
	Files []*File

	ctx        context.Context //nolint:containedctx // the stream lives only as long as one pass over the block
	src        Source
	windowSize int64           // window size in bytes
	background *sync.WaitGroup // tracks prefetch goroutines; nil disables prefetching

	current *File // file that the window belongs to; nil before the first read
	start   int64 // file offset of the window
	window  []byte
	buf     []byte // buffer that backs window
	spare   []byte // buffer for the next window
	next    *fetch // prefetch in progress, or nil

	// side caches the most recent read outside of the window.
	side      []byte
	sideFile  *File
	sideStart int64
}

// NewStream returns a Stream that reads the given files from src. Each file must have its Name and
// Size set. The "window" argument is the number of bytes to fetch at a time.
//
// If the "background" argument is not nil, the stream reads ahead in a goroutine that is added to
// that WaitGroup. In that case, src must be safe for concurrent use.
func NewStream(ctx context.Context, src Source, window int64, background *sync.WaitGroup, files ...*File) *Stream {
	s := &Stream{Files: files, ctx: ctx, src: src, windowSize: window, background: background}
	for i, f := range files {
		f.stream, f.number = s, i
	}
	return s
}

// At returns the n bytes at offset off of the file.
func (f *File) At(off, n int64) ([]byte, error) {
	s := f.stream
	if f == s.current && off >= s.start && off+n <= s.start+int64(len(s.window)) {
		return s.window[off-s.start:][:n:n], nil
	}
	return s.move(f, off, n)
}

// UpTo returns up to n bytes at offset off, stopping at offset limit.
func (f *File) UpTo(off, n, limit int64) ([]byte, error) { return f.At(off, max(0, min(n, limit-off))) }

// move returns n bytes of f at offset off. It is the slow path of File.At, used if the bytes are
// not in the stream's buffer. It normally refills the buffer from that offset. For a backward read,
// or one that is too large for the buffer, it sends a separate request instead.
func (s *Stream) move(f *File, off, n int64) ([]byte, error) {
	switch c := s.current; {
	case off < 0 || n < 0 || n > f.Size-off:
		return nil, ErrEnd
	case n == 0:
		return nil, nil
	case n > s.windowSize, c != nil && (f.number < c.number || f == c && off < s.start):
		return s.sideRead(f, off, n)
	}

	var tail []byte // unread end of the current window
	if end := s.start + int64(len(s.window)); f == s.current && off < end && end-off <= slackBytes {
		tail = s.window[off-s.start:]
	}
	got, err := s.loadWindow(f, off+int64(len(tail)))
	if err != nil {
		return nil, err
	}

	begin := slackBytes - len(tail)
	copy(got.buf[begin:], tail)
	s.buf, s.spare = got.buf, s.buf
	s.current, s.start, s.window = f, got.start-int64(len(tail)), got.buf[begin:slackBytes+got.n]
	s.readAhead()

	if off+n > s.start+int64(len(s.window)) {
		return s.sideRead(f, off, n)
	}
	return s.window[off-s.start:][:n:n], nil
}

// fetch is a read of one buffer's worth of a file, possibly still in progress.
type fetch struct {
	file     *File
	start, n int64
	buf      []byte // slackBytes of spare space followed by the n bytes of data
	done     chan struct{}
	err      error
}

func (f *fetch) run(ctx context.Context, src Source) {
	if f.err = src.ReadAt(ctx, f.file.Name, f.buf[slackBytes:slackBytes+f.n], f.start); f.err != nil {
		f.err = fmt.Errorf("read %s: %w", f.file.Name, f.err)
	}
	close(f.done)
}

// loadWindow reads the part of f that contains offset off into a buffer, and returns the completed
// read. It uses prefetched data if possible.
func (s *Stream) loadWindow(f *File, off int64) (*fetch, error) {
	if next := s.next; next != nil {
		<-next.done
		s.next = nil
		if next.file == f && next.start <= off && off < next.start+next.n {
			return next, next.err
		}
		s.spare = next.buf
	}
	now := s.newFetch(f, off)
	now.run(s.ctx, s.src)
	return now, now.err
}

// newFetch prepares a read that fills one buffer with data from file f at offset off. It does not
// start the read. The offset must be within the file.
func (s *Stream) newFetch(f *File, off int64) *fetch {
	end := f.Size
	if s.current == nil && f.Size <= s.windowSize {
		off = 0 // Read a small file completely.
	} else if off < f.Until {
		end = f.Until
	}

	n := min(s.windowSize, end-off)
	buf := s.spare
	s.spare = nil
	if int64(len(buf)) < slackBytes+n {
		buf = make([]byte, slackBytes+n)
	}
	return &fetch{file: f, start: off, n: n, buf: buf, done: make(chan struct{})}
}

// readAhead starts reading the stream's next buffer in the background, if prefetching is enabled.
func (s *Stream) readAhead() {
	if s.background == nil {
		return
	}
	f, off := s.current, s.start+int64(len(s.window))
	if off >= f.Size || off == f.Until {
		if f.number+1 == len(s.Files) {
			return
		}
		f, off = s.Files[f.number+1], 0
	}

	if f.Size > 0 {
		next := s.newFetch(f, off)
		s.next = next
		s.background.Go(func() { next.run(s.ctx, s.src) })
	}
}

// sideRead returns n bytes at offset off of f without changing the stream's position or its main
// buffer.
func (s *Stream) sideRead(f *File, off, n int64) ([]byte, error) {
	if f == s.sideFile && off >= s.sideStart && off+n <= s.sideStart+int64(len(s.side)) {
		return s.side[off-s.sideStart:][:n:n], nil
	}

	length := min(max(n, sideReadBytes), f.Size-off)
	if int64(cap(s.side)) < length {
		s.side = make([]byte, length)
	}
	s.side, s.sideFile, s.sideStart = s.side[:length], f, off
	if err := s.src.ReadAt(s.ctx, f.Name, s.side, off); err != nil {
		s.sideFile = nil
		return nil, fmt.Errorf("read %s: %w", f.Name, err)
	}
	return s.side[:n:n], nil
}

// Rewind resets the file's stream to its initial state and drops all buffers. It first waits for
// any prefetch in progress.
func (f *File) Rewind() {
	s := f.stream
	if s.next != nil {
		<-s.next.done
	}
	*s = Stream{Files: s.Files, ctx: s.ctx, src: s.src, windowSize: s.windowSize, background: s.background}
}

package distributor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"net/http"
	"slices"
	"time"

	"github.com/golang/snappy"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
)

const (
	// hardMaxRequestBytes limits the size of a decompressed request body if the tenant has no lower
	// limit. It is half of remotewrite.MaxBody, because decoding may append a copy of the labels to
	// the body's buffer and so double its size.
	hardMaxRequestBytes = remotewrite.MaxBody / 2
	// maxReadStep is the largest number of bytes that are allocated for a request body before they
	// arrive. The Content-Length header is not trusted beyond this size.
	maxReadStep = 256 << 10
	// maxSnappyRatio is just above the highest compression ratio of snappy, which encodes a copy of
	// 64 bytes in 3 bytes.
	maxSnappyRatio = 22
	// retryAfter is the minimum delay in a Retry-After header. Jitter extends the delay to up to
	// twice its length, so that clients do not all retry at the same time.
	retryAfter = time.Second
)

// reserve counts n more bytes against the memory limit for in-flight requests. It returns a
// TooLarge error if this request alone exceeds the limit, and an Unavailable error if all requests
// together do.
func (r *request) reserve(n int64) error {
	limit := r.d.cfg.MaxInflightBytes
	if r.reserved+n > limit {
		return errkind.New(errkind.TooLarge,
			"request too large: needs %d bytes of memory, limit -distributor.max-inflight-bytes is %d",
			r.reserved+n, limit)
	}
	if now := r.d.inflight.Add(n); now > limit {
		r.d.inflight.Add(-n)
		err := overloaded("distributor overloaded: in-flight requests use %d bytes, limit "+
			"-distributor.max-inflight-bytes is %d", now-n, limit)
		r.d.writes.RecordFailure(r.tenant.id, err)
		return err
	}
	r.reserved += n
	return nil
}

// Grant reserves at least n more bytes of memory for decoding the request, and returns the reserved
// amount. The bytes count against the memory limit for in-flight requests. Grant returns an error
// if decoding needs too much memory. It implements remotewrite.Memory.
func (r *request) Grant(n int) (int, error) {
	const step = 256 << 10
	n = max(n, step)
	r.grants += n
	// The limit protects against a malicious body that expands into a huge number of series, each
	// encoded in only two bytes.
	if limit := 4*r.maxBytes + step; r.grants > limit {
		return 0, errkind.New(errkind.TooLarge,
			"request too large: decoding needs %d bytes of memory, which is more than 4 times max_request_bytes "+
				"(max_request_bytes is %d)", r.grants, r.maxBytes)
	}
	return n, r.reserve(int64(n))
}

// read reads the compressed body into r.compressed. length is the Content-Length, or -1 if unknown.
func (r *request) read(ctx context.Context, body io.Reader, length int64) error {
	maxLength := int64(snappy.MaxEncodedLen(r.maxBytes))
	if length > maxLength {
		return r.tooLarge("compressed", length)
	}

	r.compressed = r.compressed[:0]
	step := int(min(max(length+1, 4<<10), maxReadStep))
	for capacity := 0; ; {
		// Reserve the buffer before the bytes arrive, because a slow client can hold it for a long
		// time.
		if len(r.compressed) == capacity {
			if err := r.reserve(int64(step)); err != nil {
				return err
			}
			r.compressed, capacity = slices.Grow(r.compressed, step), capacity+step
		}

		n, err := body.Read(r.compressed[len(r.compressed):capacity])
		r.compressed = r.compressed[:len(r.compressed)+n]
		switch {
		case int64(len(r.compressed)) > maxLength:
			return r.tooLarge("compressed", int64(len(r.compressed)))
		case errors.Is(err, io.EOF):
			return nil
		case err != nil:
			r.uploadFailed = true
			return readError(ctx, err)
		}
	}
}

// readError wraps an error from reading the request body, so that it maps to a suitable HTTP
// status. Transient failures, such as a slow or lost connection, map to a status that makes the
// client retry.
func readError(ctx context.Context, err error) error {
	var (
		netErr net.Error
		tooBig *http.MaxBytesError
	)
	switch {
	case ctx.Err() != nil:
		return errkind.New(errkind.Canceled, "read request body: %w", err)
	case errors.As(err, &tooBig):
		return errkind.New(errkind.TooLarge, "read request body: %w", err)
	case errors.Is(err, io.ErrUnexpectedEOF), errors.As(err, &netErr):
		return errkind.New(errkind.Unavailable, "read request body: %w", err)
	default:
		return errkind.New(errkind.Invalid, "read request body: %w", err)
	}
}

// decompress decodes the snappy block in r.compressed into r.body. It validates the decoded length
// in the block header before it allocates memory.
func (r *request) decompress() error {
	n, err := snappy.DecodedLen(r.compressed)
	switch {
	case err != nil:
		return errkind.New(errkind.Invalid, "decompress request body: invalid snappy block: %w", err)
	case n > r.maxBytes:
		return r.tooLarge("decoded", int64(n))
	case n > maxSnappyRatio*len(r.compressed):
		return errkind.New(errkind.Invalid,
			"decompress request body: invalid snappy block: %d bytes cannot expand to the declared length of %d",
			len(r.compressed), n)
	}

	if err := r.reserve(int64(n)); err != nil {
		return err
	}
	if r.body, err = snappy.Decode(slices.Grow(r.body[:0], n)[:n], r.compressed); err != nil {
		return errkind.New(errkind.Invalid, "decompress request body: invalid snappy block: %w", err)
	}
	return nil
}

func (r *request) tooLarge(form string, n int64) error {
	return errkind.New(errkind.TooLarge, "request too large: %s body has %d bytes, limit max_request_bytes is %d",
		form, n, r.maxBytes)
}

// overloaded returns an errkind.Unavailable error, which makes the remote-write client retry after
// a short delay.
func overloaded(format string, args ...any) error {
	return &errkind.Error{Kind: errkind.Unavailable, RetryAfter: retryAfter, Err: fmt.Errorf(format, args...)}
}

// retryAfterSeconds converts a delay to the value of a Retry-After header, in whole seconds and at
// least 1. Random jitter may double the delay, but never adds more than 30 seconds.
func retryAfterSeconds(wait time.Duration) int {
	s := max(wait, retryAfter).Seconds()
	return int(math.Ceil(s + rand.Float64()*min(s, 30)))
}

package distributor

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"slices"
	"time"

	"github.com/golang/snappy"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/inflight"
	"github.com/duramendb/duramen/tenant"
)

const (
	// hardMaxRequestBytes limits the size of a decompressed request body if the tenant has no lower
	// limit. It is half of remotewrite.MaxBody, because decoding may append a copy of the labels to
	// the body's buffer and so double its size.
	hardMaxRequestBytes = remotewrite.MaxBody / 2
	// maxSnappyRatio is just above the highest compression ratio of snappy, which encodes a copy of
	// 64 bytes in 3 bytes.
	maxSnappyRatio = 22
	// retryAfter is the minimum delay in a Retry-After header. Jitter extends the delay to up to
	// twice its length, so that clients do not all retry at the same time.
	retryAfter = time.Second
)

// internalClient is the client that the memory of writes from within the process is charged to. It
// is separate from the tenant, so that a tenant's uploads cannot block its rule results.
const internalClient = "internal:writes"

// reserve counts n more bytes against the memory limit for in-flight requests. It returns the errors
// of inflight.Account.Charge.
func (r *request) reserve(n int64) error {
	err := r.memory.Charge(n)
	if errors.Is(err, inflight.ErrOverBudget) {
		r.d.writes.RecordFailure(r.tenant.id, err)
	}
	return err
}

// Grant reserves at least n more bytes of memory for decoding the request, and returns the reserved
// amount. The bytes count against the memory limit for in-flight requests. Grant returns an error
// if decoding needs too much memory. It implements remotewrite.Memory.
//
// Grant also fails if the request is canceled. That stops the decoders of all formats, because they
// charge memory as they proceed.
func (r *request) Grant(n int) (int, error) {
	if err := r.canceled(); err != nil || n == 0 {
		return 0, err
	}

	const step = 256 << 10
	n = max(n, step)
	r.grants += n
	// The limit protects against a malicious body that expands into a huge number of series, each
	// encoded in only two bytes.
	if limit := 4*r.maxBytes + step; r.grants > limit {
		return 0, r.tooLarge(fmt.Sprintf("decoding needs %d bytes of memory (more than 4 times the limit)", r.grants))
	}
	return n, r.reserve(int64(n))
}

// read reads the compressed body into r.compressed.
func (r *request) read(w http.ResponseWriter, req *http.Request) (err error) {
	r.compressed, err = r.memory.ReadBody(w, req, int64(snappy.MaxEncodedLen(r.maxBytes)))
	if tooLarge, ok := errors.AsType[*inflight.BodyTooLargeError](err); ok {
		return r.tooLarge(fmt.Sprintf("compressed body has %d bytes", tooLarge.Bytes))
	}
	if errors.Is(err, inflight.ErrOverBudget) {
		r.d.writes.RecordFailure(r.tenant.id, err)
	} else if err != nil {
		r.uploadFailed = true
	}
	return err
}

// decompress decodes the snappy block in r.compressed into r.body. It validates the decoded length
// in the block header before it allocates memory.
func (r *request) decompress() error {
	n, err := snappy.DecodedLen(r.compressed)
	switch {
	case err != nil:
		return errkind.New(errkind.Invalid, "decompress request body: invalid snappy block: %w", err)
	case n > r.maxBytes:
		return r.tooLarge(fmt.Sprintf("decoded body has %d bytes", n))
	case n > maxSnappyRatio*len(r.compressed):
		return errkind.New(errkind.Invalid,
			"decompress request body: invalid snappy block: %d bytes cannot expand to the declared length of %d",
			len(r.compressed), n)
	}

	if err := r.reserve(int64(n)); err != nil {
		return err
	}
	r.decodedBytes = n
	if r.body, err = snappy.Decode(slices.Grow(r.body[:0], n)[:n], r.compressed); err != nil {
		return errkind.New(errkind.Invalid, "decompress request body: invalid snappy block: %w", err)
	}
	return nil
}

// tooLarge returns the error for a request that exceeds max_request_bytes. The "size" argument
// describes the part of the request that is too large.
func (r *request) tooLarge(size string) error {
	return errkind.New(errkind.TooLarge, "request too large: %s, limit max_request_bytes is %d; send fewer series "+
		"per request, or %s", size, r.maxBytes, tenant.RaiseHint)
}

// rateLimited returns the error for a request that must wait because of the tenant's rate limit.
// rate is the limit that this distributor enforces, in samples per second.
func (r *request) rateLimited(rate float64, wait time.Duration) error {
	share := ""
	if r.d.opts.Clustered {
		share = ", which is this distributor's share"
	}
	return &errkind.Error{Kind: errkind.Limited, RetryAfter: wait, Err: fmt.Errorf(
		"ingestion rate limit exceeded (ingestion_rate of %.8g samples per second%s): the tenant is %.0f samples "+
			"over its ingestion_burst_size of %d; no samples of this request were stored; %s",
		rate, share, wait.Seconds()*rate, r.limits.IngestionBurstSize, tenant.RaiseHint)}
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

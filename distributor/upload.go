package distributor

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/golang/snappy"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/duramendb/duramen/distributor/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/inflight"
)

const (
	// maxUnmeasuredBytes is the size up to which a body is decompressed in one pass. The size of a
	// larger body is measured first, so that a compression bomb is rejected before it takes memory.
	maxUnmeasuredBytes = 8 << 20
	// maxZstdWindow is the largest window that RFC 9659 allows in HTTP.
	maxZstdWindow = 8 << 20
)

// ByteOrderMark starts the UTF-8 files of some Windows tools. Text formats must skip it.
const ByteOrderMark = "\uFEFF"

// Upload describes the body of a write request in a protocol other than remote write.
type Upload struct {
	// Format is the value of the label "format" in the request metrics.
	Format string
	// TimeUnit completes the advice "send timestamps in". If it is set, timestamps that appear to have
	// another unit are rejected with that advice.
	TimeUnit string
	// ListRejected requests WriteResult.RejectedSeries.
	ListRejected bool
	// KeepLabel is a label that relabeling cannot change or remove. All callers that set it must use one name.
	KeepLabel string
	// Memory may be nil. It is the caller's own account for the request, which counts toward the size of the request.
	Memory *inflight.Account
	// Unframe extracts the message from the body, and returns its content encoding. If Unframe is nil,
	// the body is the message, and the Content-Encoding header applies.
	Unframe func(body []byte) (message []byte, encoding string, err error)
	// Convert adds the contents of the message to an empty request. It must call Request.Charge for
	// the memory that it allocates itself. If it returns an error, nothing is stored. The error must
	// be of kind errkind.Invalid if the message is malformed.
	Convert func(Input, *remotewrite.Request) error
}

// Input is the argument of Upload.Convert.
type Input struct {
	// Body is the decompressed message. It is valid until Convert returns.
	Body   []byte
	Tenant string
	// Now is the time at which the body was complete.
	Now time.Time
	// MaxTime is the latest timestamp that the distributor accepts, in milliseconds since the Unix epoch.
	MaxTime int64

	request *request // nil if no limits apply
}

// WriteHTTP reads, decompresses and converts the body of req, and stores the result like Write. The
// memory is charged to the client. The request context must carry the tenant ID. The caller must
// send the response, for example with RespondError.
func (d *Distributor) WriteHTTP(w http.ResponseWriter, req *http.Request, u Upload) (WriteResult, error) {
	result, err := d.writeBody(w, req, format1, u, func(r *request) error {
		if err := rejectRemoteWrite(req.Header); err != nil {
			return err
		}
		encoding := req.Header.Get("Content-Encoding")
		if u.Unframe != nil {
			var err error
			if r.compressed, encoding, err = u.Unframe(r.compressed); err != nil {
				return err
			}
		}
		body, err := r.decodeContent(strings.ToLower(encoding))
		if errkind.Of(err) == errkind.UnsupportedMedia {
			w.Header().Set("Accept-Encoding", "gzip, zstd, snappy")
		}
		if err != nil {
			return err
		}

		now := d.now()
		r.timeUnit = u.TimeUnit
		r.listRejected = u.ListRejected
		r.relabeling.keepLabel = u.KeepLabel
		r.Request.Reset(r.converted[:0], 0, r)
		in := Input{Body: body, Tenant: r.tenant.id, Now: now, MaxTime: r.maxTime(now), request: r}
		err = u.Convert(in, &r.Request)
		r.converted = r.Buf
		return err
	})
	d.logError(req.Context(), u.Format, err)
	return result, err
}

// decodeContent returns the decompressed form of r.compressed.
func (r *request) decodeContent(encoding string) ([]byte, error) {
	var err error
	switch encoding {
	case "", "identity":
		if len(r.compressed) > r.maxBytes {
			return nil, r.tooLarge(fmt.Sprintf("body has %d bytes", len(r.compressed)))
		}
		r.decodedBytes = len(r.compressed)
		return r.compressed, nil
	case "snappy":
		err = r.decompress()
	case "x-snappy-framed":
		err = r.inflate(func(from io.Reader) (io.Reader, error) { return snappy.NewReader(from), nil })
	case "gzip":
		err = r.inflate(func(from io.Reader) (io.Reader, error) { return gzip.NewReader(from) })
	case "zstd":
		err = r.inflateZstd()
	default:
		err = errkind.New(errkind.UnsupportedMedia, "content encoding %s is not supported; use gzip, zstd or snappy",
			quote(encoding))
	}
	return r.body, err
}

// inflateZstd decompresses r.compressed into r.body. The decoder allocates the window that a frame
// declares. So the window of the first frame is charged, and later frames must not exceed it.
func (r *request) inflateZstd() error {
	var header zstd.Header
	if err := header.Decode(r.compressed); err != nil {
		return r.undecodable(err)
	}
	window := header.WindowSize
	if header.SingleSegment {
		window = header.FrameContentSize
	}
	window = min(max(window, zstd.MinWindowSize), maxZstdWindow)
	if err := r.reserve(2 * int64(window)); err != nil {
		return err
	}

	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(window))
	if err != nil {
		return fmt.Errorf("create zstd decoder: %w", err)
	}
	defer decoder.Close()
	return r.inflate(func(from io.Reader) (io.Reader, error) { return decoder, decoder.Reset(from) })
}

// inflate decompresses r.compressed into r.body. open returns a reader that decompresses a stream.
func (r *request) inflate(open func(io.Reader) (io.Reader, error)) error {
	stream, err := open(r.compressedReader())
	if err != nil {
		return r.undecodable(err)
	}

	r.body = r.body[:0]
	for limit := min(maxUnmeasuredBytes, r.maxBytes); len(r.body) < limit; {
		have := len(r.body)
		step := min(max(have, 32<<10), limit-have)
		if err := r.reserve(int64(step)); err != nil {
			return err
		}
		// Unlike io.ReadFull, a Buffer distinguishes the end of the stream from a truncated stream.
		buffer := bytes.NewBuffer(slices.Grow(r.body, step+bytes.MinRead))
		n, err := buffer.ReadFrom(io.LimitReader(stream, int64(step)))
		r.decodedBytes += int(n)
		if r.body = buffer.Bytes(); err != nil || int(n) < step {
			return r.undecodable(err)
		}
	}

	rest, err := io.CopyN(io.Discard, stream, int64(r.maxBytes-len(r.body)+1))
	r.decodedBytes += int(rest)
	if err == nil {
		return r.tooLarge(fmt.Sprintf("decoded body has more than %d bytes", r.maxBytes))
	}
	if !errors.Is(err, io.EOF) {
		return r.undecodable(err)
	}
	if err := r.reserve(rest); err != nil {
		return err
	}
	r.body = make([]byte, len(r.body)+int(rest))
	if stream, err = open(r.compressedReader()); err == nil {
		_, err = io.ReadFull(stream, r.body)
	}
	return r.undecodable(err)
}

// compressedReader returns a reader of r.compressed that fails if the request is canceled. A check of the
// decompressed stream would come too late, because one Read can consume millions of empty frames.
func (r *request) compressedReader() io.Reader {
	return cancelableReader{bytes.NewReader(r.compressed), r}
}

type cancelableReader struct {
	from    io.Reader
	request *request
}

func (c cancelableReader) Read(p []byte) (int, error) {
	if err := c.request.canceled(); err != nil {
		return 0, err
	}
	return c.from.Read(p)
}

// undecodable returns the error for a body that cannot be decompressed, or nil if err is nil.
func (r *request) undecodable(err error) error {
	if err == nil {
		return nil
	}
	if canceled := r.canceled(); canceled != nil {
		return canceled
	}
	return errkind.New(errkind.Invalid, "decompress request body: %w", err)
}

// CheckNewlines returns an errkind.Invalid error for a text body that has lost its newlines and is now one
// comment. Such a body would be accepted without any sample.
func CheckNewlines(body []byte) error {
	if !bytes.HasPrefix(body, []byte("#")) || bytes.Contains(body, []byte("\n")) || string(body) == "# EOF" {
		return nil
	}
	return errkind.New(errkind.Invalid,
		"request body is one comment without a newline; with curl, use --data-binary instead of -d")
}

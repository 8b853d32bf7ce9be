package distributor

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"

	"github.com/golang/snappy"
	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/zstd"

	"github.com/duramendb/duramen/distributor/ingest/remotewrite"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/inflight"
)

const (
	// hardMaxRequestBytes limits the size of a decompressed request body if the tenant has no lower
	// limit. It is half of remotewrite.MaxBody, because decoding may append a copy of the labels to
	// the body's buffer and so double its size.
	hardMaxRequestBytes = remotewrite.MaxBody / 2
	// maxSnappyRatio is just above the highest compression ratio of snappy, which encodes a copy of
	// 64 bytes in 3 bytes.
	maxSnappyRatio = 22
	// maxUnmeasuredBytes is the size up to which a body is decompressed in one pass. The size of a
	// larger body is measured first, so that a compression bomb is rejected before it takes memory.
	maxUnmeasuredBytes = 8 << 20
	// maxZstdWindow is the largest window that RFC 9659 allows in HTTP.
	maxZstdWindow = 8 << 20
)

// read reads the compressed body into p.compressed.
func (p *payload) read(w http.ResponseWriter, req *http.Request) (err error) {
	p.compressed, err = p.memory.ReadBody(w, req, int64(snappy.MaxEncodedLen(p.maxBytes)))
	if tooLarge, ok := errors.AsType[*inflight.BodyTooLargeError](err); ok {
		return p.tooLarge(fmt.Sprintf("compressed body has %d bytes", tooLarge.Bytes))
	}
	if errors.Is(err, inflight.ErrOverBudget) {
		p.d.writes.RecordFailure(p.tenant.id, err)
	} else if err != nil {
		p.uploadFailed = true
	}
	return err
}

// decompress decodes the snappy block in p.compressed into p.body. It validates the decoded length
// in the block header before it allocates memory.
func (p *payload) decompress() error {
	n, err := snappy.DecodedLen(p.compressed)
	switch {
	case err != nil:
		return errkind.New(errkind.Invalid, "decompress request body: invalid snappy block: %w", err)
	case n > p.maxBytes:
		return p.tooLarge(fmt.Sprintf("decoded body has %d bytes", n))
	case n > maxSnappyRatio*len(p.compressed):
		return errkind.New(errkind.Invalid,
			"decompress request body: invalid snappy block: %d bytes cannot expand to the declared length of %d",
			len(p.compressed), n)
	}

	if err := p.reserve(int64(n)); err != nil {
		return err
	}
	p.decodedBytes = n
	if p.body, err = snappy.Decode(slices.Grow(p.body[:0], n)[:n], p.compressed); err != nil {
		return errkind.New(errkind.Invalid, "decompress request body: invalid snappy block: %w", err)
	}
	return nil
}

// decodeContent returns the decompressed form of p.compressed.
func (p *payload) decodeContent(encoding string) ([]byte, error) {
	var err error
	switch encoding {
	case "", "identity":
		if len(p.compressed) > p.maxBytes {
			return nil, p.tooLarge(fmt.Sprintf("body has %d bytes", len(p.compressed)))
		}
		p.decodedBytes = len(p.compressed)
		return p.compressed, nil
	case "snappy":
		err = p.decompress()
	case "x-snappy-framed":
		err = p.inflate(func(from io.Reader) (io.Reader, error) { return snappy.NewReader(from), nil })
	case "gzip":
		err = p.inflateGzip()
	case "zstd":
		err = p.inflateZstd()
	default:
		err = errkind.New(errkind.UnsupportedMedia, "content encoding %s is not supported; use gzip, zstd or snappy",
			quote(encoding))
	}
	return p.body, err
}

// gzipReaders holds values of type *gzip.Reader. A new reader allocates about 45 KB, which would dominate the
// cost of a small request.
//
//nolint:gochecknoglobals // It only recycles memory.
var gzipReaders = sync.Pool{New: func() any { return new(gzip.Reader) }}

// inflateGzip decompresses p.compressed into p.body.
func (p *payload) inflateGzip() error {
	reader, _ := gzipReaders.Get().(*gzip.Reader)
	defer func() {
		_ = reader.Reset(http.NoBody) // This drops the reference to the body, and fails because there is no header.
		gzipReaders.Put(reader)
	}()
	return p.inflate(func(from io.Reader) (io.Reader, error) { return reader, reader.Reset(from) })
}

// inflateZstd decompresses p.compressed into p.body. The decoder allocates the window that a frame
// declares. So the window of the first frame is charged, and later frames must not exceed it.
func (p *payload) inflateZstd() error {
	var header zstd.Header
	if err := header.Decode(p.compressed); err != nil {
		return p.undecodable(err)
	}
	window := header.WindowSize
	if header.SingleSegment {
		window = header.FrameContentSize
	}
	window = min(max(window, zstd.MinWindowSize), maxZstdWindow)
	if err := p.reserve(2 * int64(window)); err != nil {
		return err
	}

	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(window))
	if err != nil {
		return fmt.Errorf("create zstd decoder: %w", err)
	}
	defer decoder.Close()
	return p.inflate(func(from io.Reader) (io.Reader, error) { return decoder, decoder.Reset(from) })
}

// inflate decompresses p.compressed into p.body. open returns a reader that decompresses a stream.
func (p *payload) inflate(open func(io.Reader) (io.Reader, error)) error {
	stream, err := open(p.compressedReader())
	if err != nil {
		return p.undecodable(err)
	}

	p.body = p.body[:0]
	for limit := min(maxUnmeasuredBytes, p.maxBytes); len(p.body) < limit; {
		have := len(p.body)
		step := min(max(have, 32<<10), limit-have)
		if err := p.reserve(int64(step)); err != nil {
			return err
		}
		// Unlike io.ReadFull, a Buffer distinguishes the end of the stream from a truncated stream.
		buffer := bytes.NewBuffer(slices.Grow(p.body, step+bytes.MinRead))
		n, err := buffer.ReadFrom(io.LimitReader(stream, int64(step)))
		p.decodedBytes += int(n)
		if p.body = buffer.Bytes(); err != nil || int(n) < step {
			return p.undecodable(err)
		}
	}

	rest, err := io.CopyN(io.Discard, stream, int64(p.maxBytes-len(p.body)+1))
	p.decodedBytes += int(rest)
	if err == nil {
		return p.tooLarge(fmt.Sprintf("decoded body has more than %d bytes", p.maxBytes))
	}
	if !errors.Is(err, io.EOF) {
		return p.undecodable(err)
	}
	if err := p.reserve(rest); err != nil {
		return err
	}
	p.body = make([]byte, len(p.body)+int(rest))
	if stream, err = open(p.compressedReader()); err == nil {
		_, err = io.ReadFull(stream, p.body)
	}
	return p.undecodable(err)
}

// compressedReader returns a reader of p.compressed that fails if the request is canceled. A check of the
// decompressed stream would come too late, because one Read can consume millions of empty frames.
func (p *payload) compressedReader() io.Reader {
	return cancelableReader{bytes.NewReader(p.compressed), p}
}

type cancelableReader struct {
	from    io.Reader
	payload *payload
}

func (c cancelableReader) Read(p []byte) (int, error) {
	if err := c.payload.canceled(); err != nil {
		return 0, err
	}
	return c.from.Read(p)
}

// undecodable returns the error for a body that cannot be decompressed, or nil if err is nil.
func (p *payload) undecodable(err error) error {
	if err == nil {
		return nil
	}
	if canceled := p.canceled(); canceled != nil {
		return canceled
	}
	return errkind.New(errkind.Invalid, "decompress request body: %w", err)
}

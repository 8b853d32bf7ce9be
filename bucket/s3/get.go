package s3

import (
	"context"
	"crypto/md5"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"

	"github.com/minio/minio-go/v7"

	"github.com/duramendb/duramen/bucket"
)

// Get implements bucket.Bucket.
func (b *Bucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	if err := bucket.ValidateKey(key); err != nil {
		return nil, fmt.Errorf("get: %w", err)
	}
	r, err := retry(ctx, b, func() (io.ReadCloser, error) { return b.get(ctx, key) })
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", key, err)
	}
	return r, nil
}

func (b *Bucket) get(ctx context.Context, key string) (io.ReadCloser, error) {
	r, info, _, err := b.client.GetObject(ctx, b.cfg.BucketName, key, minio.GetObjectOptions{})
	if err != nil {
		return nil, err
	}
	if info.Size < 0 {
		return nil, errors.Join(fmt.Errorf(
			"%w: the S3 endpoint returned an object without a length (no Content-Length header)", ErrNotS3), r.Close())
	}
	return &body{ReadCloser: r, ctx: ctx, b: b, key: key, etag: info.ETag, remaining: info.Size}, nil
}

// GetRange implements bucket.Bucket.
func (b *Bucket) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	if err := bucket.ValidateKey(key); err != nil {
		return nil, fmt.Errorf("get range: %w", err)
	}
	if off < 0 || length < 0 {
		return nil, fmt.Errorf("get range of %s: offset %d and length %d must not be negative", key, off, length)
	}
	if length == 0 {
		// HTTP cannot express an empty range, so only check that the object exists.
		if _, err := b.stat(ctx, key); err != nil {
			return nil, fmt.Errorf("failed to read a byte range of object %s from S3: %w", key, err)
		}
		return http.NoBody, nil
	}

	r, err := retry(ctx, b, func() (io.ReadCloser, error) { return b.getRange(ctx, key, off, length, "") })
	if err != nil {
		return nil, fmt.Errorf("failed to read a byte range of object %s from S3: %w", key, err)
	}
	return r, nil
}

// getRange sends one request for a byte range. If etag is not empty, the request fails unless the
// object still has that ETag.
func (b *Bucket) getRange(ctx context.Context, key string, off, length int64, etag string) (io.ReadCloser, error) {
	last := int64(math.MaxInt64)
	if length <= math.MaxInt64-off {
		last = off + length - 1
	}
	opts := minio.GetObjectOptions{}
	opts.Set("Range", fmt.Sprintf("bytes=%d-%d", off, last))
	if etag != "" {
		opts.Set("If-Match", `"`+etag+`"`)
	}

	r, info, header, err := b.client.GetObject(ctx, b.cfg.BucketName, key, opts)
	if err != nil {
		if resp, ok := errorResponse(err); ok && resp.StatusCode == http.StatusRequestedRangeNotSatisfiable {
			return http.NoBody, nil // The object exists but ends before off.
		}
		return nil, err
	}

	n, err := rangeLength(header.Get("Content-Range"), info.Size, off, last)
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return &body{ReadCloser: r, ctx: ctx, b: b, key: key, etag: info.ETag, off: off, remaining: n}, nil
}

// rangeLength validates the response headers of a request for the inclusive byte range [off, last],
// and returns the expected body length. It returns ErrNotS3 if Content-Range or Content-Length does
// not match the request.
func rangeLength(contentRange string, contentLength, off, last int64) (int64, error) {
	if contentRange == "" && off == 0 && contentLength >= 0 && contentLength-1 <= last {
		return contentLength, nil // The server sent the whole object, which the range covers.
	}

	var first, end, size int64
	_, err := fmt.Sscanf(contentRange, "bytes %d-%d/%d", &first, &end, &size)
	if err != nil || first != off || end != min(last, size-1) || contentLength >= 0 && contentLength != end-first+1 {
		return 0, fmt.Errorf("%w: requested bytes %d-%d, but got Content-Range %q and Content-Length %d",
			ErrNotS3, off, last, contentRange, contentLength)
	}
	return end - first + 1, nil
}

// Stat implements bucket.Bucket.
func (b *Bucket) Stat(ctx context.Context, key string) (bucket.Object, error) {
	if err := bucket.ValidateKey(key); err != nil {
		return bucket.Object{}, fmt.Errorf("stat: %w", err)
	}
	o, err := b.stat(ctx, key)
	if err != nil {
		return bucket.Object{}, fmt.Errorf("stat %s: %w", key, err)
	}
	return o, nil
}

func (b *Bucket) stat(ctx context.Context, key string) (bucket.Object, error) {
	return retry(ctx, b, func() (bucket.Object, error) {
		info, err := b.client.StatObject(ctx, b.cfg.BucketName, key, minio.StatObjectOptions{})
		if resp, ok := errorResponse(err); ok && resp.StatusCode == http.StatusNotFound {
			return bucket.Object{}, b.confirmMissing(ctx, key)
		}
		if err == nil && info.Size < 0 {
			err = fmt.Errorf("%w: the response describes an object without a length (no Content-Length header)",
				ErrNotS3)
		}
		return bucket.Object{Key: key, Size: info.Size, LastModified: info.LastModified, MD5: b.md5Of(&info)}, err
	})
}

// md5Of returns the ETag of an object if it is the MD5 hash of the content. That is not the case after a
// multipart upload, or with encryption other than SSE-S3.
func (b *Bucket) md5Of(info *minio.ObjectInfo) string {
	sse := info.Metadata.Get("X-Amz-Server-Side-Encryption")
	sum, err := hex.DecodeString(info.ETag)
	if isHash := err == nil && len(sum) == md5.Size; !isHash || b.cfg.IgnoreETag || sse != "" && sse != "AES256" {
		return ""
	}
	return hex.EncodeToString(sum)
}

// confirmMissing finds out why a HEAD request for key returned 404. A HEAD response has no body and
// therefore no S3 error code, so confirmMissing sends a GET and returns the GET's error. If the GET
// succeeds, the server is inconsistent, and the returned error wraps ErrNotS3.
func (b *Bucket) confirmMissing(ctx context.Context, key string) error {
	r, err := b.getRange(ctx, key, 0, 1, "")
	if err != nil {
		return err
	}
	return errors.Join(fmt.Errorf("%w: the S3 server is inconsistent: HEAD returned 404 but GET found the object",
		ErrNotS3), r.Close())
}

// body is a reader for the content of an S3 object. If the transfer is interrupted, it requests the
// remaining bytes, up to maxAttempts-1 times. Read returns an error if the content is still
// incomplete after that, or if the context is canceled.
type body struct {
	io.ReadCloser

	ctx       context.Context //nolint:containedctx // the reader lives only as long as one request
	b         *Bucket
	key       string
	etag      string // ETag of the object version being read
	off       int64  // offset in the object of the next byte
	remaining int64  // number of bytes still expected
	resumed   int
}

func (r *body) Read(p []byte) (int, error) {
	if err := r.ctx.Err(); err != nil {
		return 0, fmt.Errorf("read %s: %w", r.key, err)
	}
	n, err := r.ReadCloser.Read(p)
	r.off, r.remaining = r.off+int64(n), r.remaining-int64(n)
	switch {
	case r.remaining < 0:
		err = fmt.Errorf("%w: response body is %d bytes longer than expected", ErrNotS3, -r.remaining)
	case errors.Is(err, io.EOF) && r.remaining > 0:
		err = fmt.Errorf("%d bytes are missing from the response body: %w", r.remaining, io.ErrUnexpectedEOF)
	case err == nil, errors.Is(err, io.EOF):
		return n, err
	}

	if r.remaining > 0 && r.resume(err) {
		return n, nil
	}
	return n, fmt.Errorf("read %s: %w", r.key, r.b.mapError(r.ctx, err))
}

// resume requests the remaining bytes after a read failed with err. It reports whether reading can
// continue.
func (r *body) resume(err error) bool {
	if r.resumed++; r.resumed == maxAttempts || r.etag == "" || !retryable(r.ctx, err) {
		return false
	}

	r.b.m.retries.Inc()
	rest, err := retry(r.ctx, r.b, func() (io.ReadCloser, error) {
		return r.b.getRange(r.ctx, r.key, r.off, r.remaining, r.etag)
	})
	if err != nil {
		return false
	}
	if next, ok := rest.(*body); ok && next.remaining == r.remaining {
		_ = r.ReadCloser.Close() // The old response has already failed.
		r.ReadCloser = next.ReadCloser
		return true
	}
	_ = rest.Close() // The object's length has changed.
	return false
}

package s3

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/minio/minio-go/v7"

	"github.com/duramendb/duramen/bucket"
)

// Put implements bucket.Bucket. It buffers the body, or each part of a multipart upload, in memory
// before sending it. Buffering detects a wrong size before the object is created and allows
// retries. It also guarantees that r is not read after Put returns.
func (b *Bucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	if err := bucket.ValidateKey(key); err != nil {
		return fmt.Errorf("put: %w", err)
	}
	if err := b.put(ctx, key, r, size); err != nil {
		return fmt.Errorf("put %s: %w", key, err)
	}
	return nil
}

func (b *Bucket) put(ctx context.Context, key string, r io.Reader, size int64) error {
	switch {
	case size < 0:
		return fmt.Errorf("object size %d must not be negative", size)
	case size > b.cfg.PartSizeBytes:
		return b.putMultipart(ctx, key, r, size)
	}

	data, release, err := b.readPart(ctx, r, size, true)
	if err != nil {
		return err
	}
	defer release()
	_, err = retry(ctx, b, func() (minio.UploadInfo, error) {
		return b.putObject(ctx, key, data, b.putOptions())
	})
	return err
}

// PutIfAbsent implements bucket.Bucket. It sends one request with "If-None-Match: *" and never
// retries.
func (b *Bucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	if err := bucket.ValidateKey(key); err != nil {
		return fmt.Errorf("conditional upload (If-None-Match) failed: %w", err)
	}

	opts := b.putOptions()
	opts.SetMatchETagExcept("*")
	// Copy data, because the transport may still be reading the body if the server responds early.
	_, err := b.putObject(ctx, key, bytes.Clone(data), opts)
	b.creds.expireIfRejected(err)

	switch {
	case alreadyExists(err):
		err = fmt.Errorf("%w (%w)", bucket.ErrExists, err)
	case isConflict(err):
		err = fmt.Errorf("%w (%w)", bucket.ErrConflict, err)
	case isNotImplemented(err):
		err = fmt.Errorf("%w: %w", bucket.ErrUnconditional, err)
	}
	if err != nil {
		return fmt.Errorf("conditional upload (put-if-absent) of object %s failed: %w", key, b.mapError(ctx, err))
	}
	return nil
}

// alreadyExists reports whether a conditional put failed because the key exists. Status 409 does not
// show that: the conflicting request may have failed too, or may have been a deletion.
func alreadyExists(err error) bool {
	resp, ok := errorResponse(err)
	return ok && resp.StatusCode == http.StatusPreconditionFailed
}

// isConflict reports whether a concurrent request for the same key has made a conditional put fail.
// Other conflicts concern the bucket.
func isConflict(err error) bool {
	resp, ok := errorResponse(err)
	return ok && resp.StatusCode == http.StatusConflict &&
		(resp.Code == "ConditionalRequestConflict" || resp.Code == "OperationAborted" || resp.Code == minio.Conflict)
}

// isNotImplemented reports whether the server responded with status 501, which indicates that it
// does not support conditional puts.
func isNotImplemented(err error) bool {
	resp, ok := errorResponse(err)
	return ok && resp.StatusCode == http.StatusNotImplemented
}

// putObject uploads data in one request. The request includes the SHA-256 hash of data, so the
// server rejects a corrupt body.
func (b *Bucket) putObject(
	ctx context.Context, key string, data []byte, opts minio.PutObjectOptions,
) (minio.UploadInfo, error) {
	return b.client.PutObject(ctx, b.cfg.BucketName, key,
		bytes.NewReader(data), int64(len(data)), "", hashOf(data), opts)
}

func (b *Bucket) putOptions() minio.PutObjectOptions {
	// Disable streaming signatures. Requests carry the hash of the whole body instead of one per
	// chunk.
	return minio.PutObjectOptions{ServerSideEncryption: b.sse, DisableContentSha256: true}
}

func hashOf(data []byte) string {
	h := sha256.Sum256(data)
	return hex.EncodeToString(h[:])
}

// readPart reads the next n bytes of r into memory for an upload. It first waits until they fit
// within the memory limit that all uploads share. If the argument "last" is true, it also checks
// that r has no more data. On success, the caller must call the returned release function when it
// is done with the data.
func (b *Bucket) readPart(
	ctx context.Context, r io.Reader, n int64, last bool,
) (data []byte, release func(), err error) {
	if n > b.cfg.UploadBufferBytes {
		return nil, nil, fmt.Errorf("upload part of %d bytes exceeds upload_buffer_bytes (%d)",
			n, b.cfg.UploadBufferBytes)
	}
	if err := b.uploads.Acquire(ctx, n); err != nil {
		return nil, nil, err
	}
	b.m.buffered.Add(float64(n))
	release = func() {
		b.m.buffered.Sub(float64(n))
		b.uploads.Release(n)
	}

	if !last {
		r = io.LimitReader(r, n)
	}
	// The struct hides the buffer's ReadFrom method, which would grow the buffer beyond n bytes.
	part := bytes.NewBuffer(make([]byte, 0, n))
	if err := bucket.CopyExactly(ctx, struct{ io.Writer }{part}, r, n); err != nil {
		release()
		return nil, nil, err
	}
	return part.Bytes(), release, nil
}

const (
	// abortTimeout limits the time spent aborting a failed multipart upload.
	abortTimeout = 10 * time.Second
	// canceledAbortTimeout replaces abortTimeout if the upload was canceled, usually because the
	// process is shutting down. It is long enough for a responsive server, and short enough that an
	// unresponsive server does not cause a SIGKILL from the supervisor.
	canceledAbortTimeout = 2 * time.Second
)

// putMultipart writes an object with a multipart upload. The object becomes visible only when the
// upload is completed. If any step fails, putMultipart aborts the upload.
func (b *Bucket) putMultipart(ctx context.Context, key string, r io.Reader, size int64) error {
	id, err := retry(ctx, b, func() (string, error) {
		return b.client.NewMultipartUpload(ctx, b.cfg.BucketName, key, b.putOptions())
	})
	if err != nil {
		return err
	}

	parts, err := b.sendParts(ctx, key, id, r, size)
	if err == nil {
		// If the response to a successful request is lost, the retry fails because the upload no
		// longer exists. Put then returns an error although the object exists, which the Bucket
		// contract allows.
		_, err = retry(ctx, b, func() (minio.UploadInfo, error) {
			opts := minio.PutObjectOptions{}
			return b.client.CompleteMultipartUpload(ctx, b.cfg.BucketName, key, id, parts, opts)
		})
	}
	if err != nil {
		b.abort(ctx, key, id)
	}
	return err
}

// sendParts reads the parts of r in order and uploads as many concurrently as the upload buffer
// allows. It returns only after all part requests have finished.
func (b *Bucket) sendParts(
	ctx context.Context, key, id string, r io.Reader, size int64,
) ([]minio.CompletePart, error) {
	// A failure stops reading but does not cancel the parts in flight. A server may store a part
	// that arrives after the upload was aborted, and would then keep that part.
	reading, fail := context.WithCancelCause(ctx)
	defer fail(nil)

	partSize := max(b.cfg.PartSizeBytes, (size+maxParts-1)/maxParts)
	parts := make([]minio.CompletePart, (size+partSize-1)/partSize)
	var sending sync.WaitGroup
	for i := range parts {
		left := size - int64(i)*partSize
		data, release, err := b.readPart(reading, r, min(left, partSize), left <= partSize)
		if err != nil {
			fail(err) // If a part failed earlier, its error remains the cause.
			break
		}
		sending.Go(func() {
			defer release()
			etag, err := b.sendPart(ctx, key, id, i+1, data)
			if err != nil {
				fail(err)
			}
			parts[i] = minio.CompletePart{PartNumber: i + 1, ETag: etag}
		})
	}

	sending.Wait()
	return parts, context.Cause(reading)
}

func (b *Bucket) sendPart(ctx context.Context, key, id string, number int, data []byte) (string, error) {
	hash := hashOf(data)
	part, err := retry(ctx, b, func() (minio.ObjectPart, error) {
		return b.client.PutObjectPart(ctx, b.cfg.BucketName, key, id, number, bytes.NewReader(data), int64(len(data)),
			minio.PutObjectPartOptions{Sha256Hex: hash, DisableContentSha256: true})
	})
	return part.ETag, err
}

// abort removes the parts of a failed multipart upload, even if ctx is canceled. If that fails, the
// parts remain until a lifecycle rule of the bucket removes them.
func (b *Bucket) abort(ctx context.Context, key, id string) {
	timeout := abortTimeout
	if ctx.Err() != nil {
		timeout = canceledAbortTimeout
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()

	_, err := retry(ctx, b, func() (struct{}, error) {
		return struct{}{}, b.client.AbortMultipartUpload(ctx, b.cfg.BucketName, key, id)
	})
	if resp, ok := errorResponse(err); err == nil || ok && resp.Code == minio.NoSuchUpload {
		return
	}
	b.m.unabortedUploads.Inc()
	b.log.Warn("failed to abort multipart upload; its parts remain in the bucket", "bucket", b.name,
		"key", key, "err", err)
}

// Package cloud implements bucket.Bucket for Google Cloud Storage (GCS) and Azure Blob Storage.
// NewGCS and NewAzure return a Bucket. Bucket implements the parts of the contract that both
// services share, and a driver sends the requests with the client library of the service.
//
// Requests are retried after network errors, throttling and server errors, except those of
// PutIfAbsent. A download that fails after its first byte is not resumed. Uploads are sent in parts
// of 8 MiB, and each running upload buffers one part twice.
package cloud

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-retryablehttp"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/s3"
)

const (
	// partBytes is the size of an upload buffer. Azure allows 50,000 parts, which makes 390 GiB.
	partBytes = 8 << 20
	// UploadBytes is the memory of one running upload.
	UploadBytes = 2 * partBytes
	// maxDeletes limits the concurrent requests of one Delete call.
	maxDeletes = 16
	// maxRangeBytes exceeds every object size. It prevents an overflow at the end of a range.
	maxRangeBytes = 1 << 50
)

// driver sends the requests of one service. The methods get, stat and remove return
// bucket.ErrNotFound if the object is missing, but not if the bucket is missing.
type driver interface {
	// get reads a byte range, or the whole object if length is 0. It also returns the Content-Range
	// header, and returns errPastEnd if the service rejects the range.
	get(ctx context.Context, key string, off, length int64) (io.ReadCloser, string, error)
	stat(ctx context.Context, key string) (bucket.Object, error)
	// put must complete the upload only after r has returned io.EOF. With ifAbsent, it returns
	// bucket.ErrExists if the key is in use.
	put(ctx context.Context, key string, r io.Reader, size int64, ifAbsent bool) error
	// list returns one page in any order, and the token of the next page if there is one.
	list(ctx context.Context, prefix, delimiter, token string) ([]bucket.Object, string, error)
	remove(ctx context.Context, key string) error
}

var errPastEnd = errors.New("range starts after the end of the object")

// noRetries is the context key that disables retries.
type noRetries struct{}

// newTransport returns a transport with the retry policy and the stall timeout of the S3 client.
// Its 4 attempts take about a second. Callers handle longer outages. Idle connections close after
// 30 seconds, so a Bucket needs no Close method.
func newTransport() http.RoundTripper {
	return &retryablehttp.RoundTripper{Client: &retryablehttp.Client{
		HTTPClient: &http.Client{Transport: s3.NewTransport(time.Minute)},
		RetryMax:   3, RetryWaitMin: 100 * time.Millisecond, RetryWaitMax: time.Second,
		Backoff: retryablehttp.DefaultBackoff, ErrorHandler: retryablehttp.PassthroughErrorHandler,
		CheckRetry: func(ctx context.Context, resp *http.Response, err error) (bool, error) {
			retry, err := retryablehttp.DefaultRetryPolicy(ctx, resp, err)
			return retry && ctx.Value(noRetries{}) == nil, err
		},
	}}
}

// Bucket implements bucket.Bucket on GCS or Azure Blob Storage.
type Bucket struct {
	name   string
	driver driver
}

// Name implements bucket.Bucket.
func (b *Bucket) Name() string { return b.name }

// wrap adds the operation, the key and the bucket to err.
func (b *Bucket) wrap(operation, key string, err error) error {
	if err != nil {
		return fmt.Errorf("%s %s: %s: %w", operation, key, b.name, err)
	}
	return nil
}

// Get implements bucket.Bucket.
func (b *Bucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.get(ctx, key, 0, 0)
}

// GetRange implements bucket.Bucket.
func (b *Bucket) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	switch {
	case off < 0 || length < 0:
		return nil, fmt.Errorf("get %s: offset %d and length %d must not be negative", key, off, length)
	case length == 0: // HTTP cannot express an empty range, so only check that the object exists.
		_, err := b.Stat(ctx, key)
		return http.NoBody, err
	}
	return b.get(ctx, key, off, min(length, maxRangeBytes))
}

func (b *Bucket) get(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	if err := bucket.ValidateKey(key); err != nil {
		return nil, err
	}
	body, contentRange, err := b.driver.get(ctx, key, off, length)
	switch {
	case errors.Is(err, errPastEnd):
		return http.NoBody, nil
	case err == nil && length > 0 && !coversRange(contentRange, off, length):
		err = fmt.Errorf("requested %d bytes at offset %d, but got Content-Range %q", length, off, contentRange)
		err = errors.Join(err, body.Close())
	case err == nil: // net/http may still return buffered data after the context is canceled.
		body = bucket.Body{ContextReader: bucket.ContextReader{Ctx: ctx, R: body}, Closer: body}
	}
	return body, b.wrap("get", key, err)
}

// coversRange reports whether a Content-Range header describes the whole requested range, up to the end
// of the object. Callers would mistake a shorter response for the end of the object.
func coversRange(contentRange string, off, length int64) bool {
	var first, last, size int64
	_, err := fmt.Sscanf(contentRange, "bytes %d-%d/%d", &first, &last, &size)
	return err == nil && first == off && last == min(off+length, size)-1
}

// Stat implements bucket.Bucket.
func (b *Bucket) Stat(ctx context.Context, key string) (bucket.Object, error) {
	if err := bucket.ValidateKey(key); err != nil {
		return bucket.Object{}, err
	}
	o, err := b.driver.stat(ctx, key)
	return o, b.wrap("stat", key, err)
}

// Put implements bucket.Bucket.
func (b *Bucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	return b.put(ctx, key, r, size, false)
}

// PutIfAbsent implements bucket.Bucket.
func (b *Bucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	return b.put(context.WithValue(ctx, noRetries{}, true), key, bytes.NewReader(data), int64(len(data)), true)
}

// put uploads r through a pipe, because the client libraries read until EOF and do not check the
// size. The pipe returns EOF only if the size was right. It hides the error of r, which a library
// could mistake for EOF.
func (b *Bucket) put(ctx context.Context, key string, r io.Reader, size int64, ifAbsent bool) error {
	if err := bucket.ValidateKey(key); err != nil {
		return err
	}
	pipe, w := io.Pipe()
	uploaded := make(chan error)
	go func() {
		err := b.driver.put(ctx, key, pipe, size, ifAbsent)
		pipe.CloseWithError(err)
		uploaded <- err
	}()

	if err := bucket.CopyExactly(ctx, w, r, size); err != nil {
		w.CloseWithError(context.Canceled)
		<-uploaded //nolint:errcheck // If the upload failed first, the pipe has returned its error as err.
		return b.wrap("put", key, err)
	}
	return b.wrap("put", key, errors.Join(w.Close(), <-uploaded))
}

// List implements bucket.Bucket. It skips objects with invalid keys.
func (b *Bucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	if err := bucket.ValidatePrefix(prefix); err != nil {
		return err
	}
	delimiter := map[bool]string{false: "/", true: ""}[recursive]

	for token, last := "", ""; ; {
		page, next, err := b.driver.list(ctx, prefix, delimiter, token)
		if err != nil {
			return b.wrap("list", prefix, err)
		}

		// Both services return the common prefixes of a page separately from its objects.
		slices.SortFunc(page, func(x, y bucket.Object) int { return strings.Compare(x.Key, y.Key) })
		for _, o := range page {
			// A common prefix can appear on consecutive pages. Some tools create objects that end in "/".
			if o.Key == last || !o.LastModified.IsZero() && bucket.ValidateKey(o.Key) != nil {
				continue
			}
			if err := fn(o); err != nil {
				return err
			}
			last = o.Key
		}
		if token = next; token == "" {
			return nil
		}
	}
}

// Delete implements bucket.Bucket. It sends one request per key.
func (b *Bucket) Delete(ctx context.Context, keys ...string) error {
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(maxDeletes)
	for _, key := range keys {
		group.Go(func() error {
			err := bucket.ValidateKey(key)
			if err == nil {
				err = b.driver.remove(ctx, key)
			}
			if errors.Is(err, bucket.ErrNotFound) {
				return nil
			}
			return b.wrap("delete", key, err)
		})
	}
	return group.Wait()
}

package s3

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/minio/minio-go/v7"

	"github.com/duramendb/duramen/bucket"
)

// maxEntries is the S3 limit for the number of keys in one listing page or one delete request.
const maxEntries = 1000

// List implements bucket.Bucket. It skips objects with invalid keys, such as the directory markers
// ending in "/" that some tools create.
func (b *Bucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	if err := bucket.ValidatePrefix(prefix); err != nil {
		return fmt.Errorf("list: %w", err)
	}
	l := listing{b: b, prefix: prefix, recursive: recursive, fn: fn}
	for {
		from := l.last
		_, err := retry(ctx, b, func() (struct{}, error) { return struct{}{}, l.resume(ctx) })
		switch {
		case l.callbackErr != nil:
			return l.callbackErr
		case err == nil:
			return nil
		case l.last == from || !retryable(ctx, err):
			return fmt.Errorf("list %s: %w", cmp.Or(prefix, "all objects"), err)
		}
	}
}

// listing holds the state of one List call, so that the call can resume after a failed request.
type listing struct {
	b         *Bucket
	prefix    string
	recursive bool
	fn        func(bucket.Object) error

	page        []bucket.Object
	last        string // last key passed to fn
	callbackErr error  // error returned by fn
}

// resume continues an S3 listing after the last key that was processed. If the caller's callback
// returns an error, resume stores that error in l.callbackErr and returns nil.
func (l *listing) resume(ctx context.Context) error {
	pages, seen := 0, 0
	entries := l.b.client.ListObjectsIter(context.WithValue(ctx, pagesKey{}, &pages),
		l.b.cfg.BucketName, minio.ListObjectsOptions{
			Prefix: l.prefix, Recursive: l.recursive, StartAfter: l.last, MaxKeys: maxEntries, FetchOwner: new(bool),
		})

	for e := range entries {
		if e.Err != nil || pages != seen {
			seen = pages
			if err := l.flush(ctx); err != nil || l.callbackErr != nil {
				return err
			}
		}
		if e.Err != nil {
			return e.Err
		}
		l.page = append(l.page, entry(e))
		if len(l.page) == maxEntries { // The page is full. Flush now, because fn may stop before the next request.
			if err := l.flush(ctx); err != nil || l.callbackErr != nil {
				return err
			}
		}
	}

	if err := ctx.Err(); err != nil {
		return err // On cancellation, minio-go ends the iterator as if the listing were complete.
	}
	return l.flush(ctx)
}

func entry(e minio.ObjectInfo) bucket.Object {
	if strings.HasSuffix(e.Key, "/") {
		return bucket.Object{Key: e.Key}
	}
	return bucket.Object{Key: e.Key, Size: e.Size, LastModified: e.LastModified}
}

// flush sorts one page of an S3 listing by key and passes each entry to the callback l.fn. Sorting
// is needed because S3 returns the objects and the common prefixes of a page as two separate lists.
// The pages themselves arrive in key order.
func (l *listing) flush(ctx context.Context) error {
	slices.SortFunc(l.page, func(a, b bucket.Object) int { return strings.Compare(a.Key, b.Key) })
	defer func() { l.page = l.page[:0] }()

	for _, o := range l.page {
		if err := ctx.Err(); err != nil {
			return err
		}
		if o.Key < l.last {
			return fmt.Errorf("%w: S3 object listing is not sorted: %q is followed by %q", ErrNotS3, l.last, o.Key)
		}
		if o.Key == l.last || l.skip(o.Key) {
			continue // A listing that resumes after a common prefix returns that prefix again.
		}
		l.last = o.Key
		if l.callbackErr = l.fn(o); l.callbackErr != nil {
			return nil
		}
	}
	return nil
}

// skip reports whether key is a directory marker or an invalid key, which List omits.
func (l *listing) skip(key string) bool {
	folder, isFolder := strings.CutSuffix(key, "/")
	if isFolder && (l.recursive || key == l.prefix) {
		return true
	}
	return bucket.ValidateKey(folder) != nil
}

// maxReportedKeys is the maximum number of keys that one delete error lists.
const maxReportedKeys = 5

// Delete implements bucket.Bucket. It deletes up to 1000 keys per request and stops at the first
// failed request.
func (b *Bucket) Delete(ctx context.Context, keys ...string) error {
	for _, key := range keys {
		if err := bucket.ValidateKey(key); err != nil {
			return fmt.Errorf("delete: %w", err)
		}
	}
	for batch := range slices.Chunk(keys, maxEntries) {
		_, err := retry(ctx, b, func() (struct{}, error) { return struct{}{}, b.deleteBatch(ctx, batch) })
		if err != nil {
			return fmt.Errorf("delete: %w", err)
		}
	}
	return nil
}

// deleteBatch deletes the given objects with one S3 request. It returns an error unless the
// response confirms that every object was deleted or did not exist. It checks this itself because
// minio-go ignores some per-object errors, and does not notice if the response omits an object.
func (b *Bucket) deleteBatch(ctx context.Context, keys []string) error {
	pending := make(map[string]minio.ObjectInfo, len(keys))
	for _, key := range keys {
		pending[key] = minio.ObjectInfo{Key: key}
	}
	results, err := b.client.RemoveObjectsWithIter(
		ctx, b.cfg.BucketName, maps.Values(pending), minio.RemoveObjectsOptions{})
	if err != nil {
		return err
	}

	var errs []error
	for r := range results {
		resp, isResponse := errorResponse(r.Err)
		switch {
		case r.Err == nil, isResponse && resp.Code == minio.NoSuchKey && resp.StatusCode == 0:
			delete(pending, r.ObjectName)
		case !isResponse || resp.StatusCode != 0:
			return r.Err // The whole request failed.
		default:
			errs = append(errs, fmt.Errorf("%s: %w", r.ObjectName, responseError{resp}))
			delete(pending, r.ObjectName)
		}
	}

	for key := range pending {
		errs = append(errs, fmt.Errorf(
			"%s: %w: deletion was not confirmed by the server, so the object may still exist", key, ErrNotS3))
	}
	if err := ctx.Err(); err != nil && len(errs) > 0 {
		return err
	}
	if more := len(errs) - maxReportedKeys; more > 0 {
		errs = append(errs[:maxReportedKeys:maxReportedKeys], fmt.Errorf("and %d more", more))
	}
	return errors.Join(errs...)
}

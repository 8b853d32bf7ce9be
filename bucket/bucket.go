// Package bucket defines the object storage interface that the rest of Duramen uses. A Bucket reads
// and writes whole objects, reads byte ranges, and has a conditional put that fails if the key
// exists. Package manifest depends on that conditional put.
//
// Filesystem and InMemory implement Bucket. Observe, Guard, WithPrefix and Gate wrap a Bucket, and
// Probe tests its conditional put. The package recognizes the keys of blocks and tenants only to
// label its metrics.
package bucket

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"
	"unicode/utf8"
)

// Object describes an object or a common prefix in a bucket listing.
type Object struct {
	// Key is the full key. The key of a common prefix ends in "/". Only non-recursive listings
	// contain common prefixes.
	Key string
	// Size is the object size in bytes, or 0 for a common prefix.
	Size int64
	// LastModified is the modification time according to the object store's clock. It is the zero
	// time for a common prefix.
	LastModified time.Time
	// MD5 is the object store's own checksum of the content, in lowercase hexadecimal digits. Only Stat
	// sets it. It is empty if the store has no such checksum for the object.
	MD5 string
}

// Bucket is an object store. Keys are slash-separated paths that must pass ValidateKey.
//
// All methods are safe for concurrent use and return when their context is canceled. Canceling the
// context also aborts reads from a body returned by Get or GetRange.
//
// After an error other than ErrNotFound, ErrExists or ErrInvalidKey, the outcome is unknown. For
// example, a failed Put may still have written the object.
type Bucket interface {
	// Name identifies the bucket in logs and errors, for example "filesystem
	// /var/lib/duramen/bucket".
	Name() string

	// Get returns a reader for the whole object. The caller must close the reader. Get returns
	// ErrNotFound if the object does not exist.
	Get(ctx context.Context, key string) (io.ReadCloser, error)

	// GetRange returns a reader for bytes [off, off+length) of the object. The caller must close
	// the reader. The range is truncated at the end of the object, so it is empty if off is at or
	// past the end.
	//
	// A negative off or length is an error. GetRange returns ErrNotFound if the object does not
	// exist.
	GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error)

	// Stat returns the size and modification time of an object, or ErrNotFound.
	Stat(ctx context.Context, key string) (Object, error)

	// Put writes an object and atomically replaces any existing object with the same key. Readers
	// never see a partial object. If r does not yield exactly size bytes, Put returns an error and
	// writes no new object.
	Put(ctx context.Context, key string, r io.Reader, size int64) error

	// PutIfAbsent creates an object, or returns ErrExists if the key is in use. Implementations
	// must not retry the request. If the response to a successful attempt were lost, a retry would
	// report ErrExists for the caller's own object.
	PutIfAbsent(ctx context.Context, key string, data []byte) error

	// List calls fn for each object whose key starts with prefix, in ascending key order. If fn
	// returns an error, List stops and returns that error.
	//
	// The prefix does not have to end at a slash, and the empty prefix matches all keys. If
	// recursive is false, keys that contain a "/" after the prefix are grouped into one entry per
	// common prefix. Objects created or deleted during the listing may or may not appear.
	List(ctx context.Context, prefix string, recursive bool, fn func(Object) error) error

	// Delete removes the given objects and ignores keys that do not exist. If Delete returns an
	// error, some of the objects may already have been removed.
	Delete(ctx context.Context, keys ...string) error
}

// ErrNotFound is returned if no object has the requested key. The caller decides whether a missing
// object is a failure.
var ErrNotFound = errors.New("object not found")

// ErrExists is returned by PutIfAbsent if the key is in use, usually because another writer created
// the object first. The caller should read the object before retrying. The object may come from the
// caller's own earlier attempt whose response was lost.
var ErrExists = errors.New("object already exists")

// ErrConflict is returned by PutIfAbsent if the store has rejected the put because of a concurrent
// request for the key. The key may exist or not, so the caller should try again.
var ErrConflict = errors.New("conflict with a concurrent request")

// ErrInvalidKey is returned if a key or prefix fails validation. No request was sent to the object
// store.
var ErrInvalidKey = errors.New("invalid object key")

// ErrUnconditional indicates that the object store does not support conditional puts. The store
// either overwrote an existing key or reported that it lacks the feature. On such a store, two
// writers could overwrite each other's manifest versions. The operator must choose another store or
// guarantee a single writer.
var ErrUnconditional = errors.New("the bucket does not support conditional writes (put-if-absent); use an object " +
	"store that does, or set bucket.single_writer if only one process ever writes to the bucket")

// maxKeyBytes is the maximum key length that S3 allows.
const maxKeyBytes = 1024

// ValidateKey returns an error wrapping ErrInvalidKey unless key is a valid object key on every
// backend. A valid key is 1 to 1024 bytes of UTF-8 without control characters or backslashes, which
// Azure converts to slashes. Its slash-separated segments must not be empty, "." or "..".
func ValidateKey(key string) error {
	if key == "" {
		return fmt.Errorf("%w: must not be empty", ErrInvalidKey)
	}
	if err := validateText(key); err != nil {
		return err
	}
	for segment := range strings.SplitSeq(key, "/") {
		switch segment {
		case "":
			return fmt.Errorf("%w %q: must not contain an empty path segment", ErrInvalidKey, key)
		case ".", "..":
			return fmt.Errorf("%w %q: must not contain the path segment %q", ErrInvalidKey, key, segment)
		}
	}
	return nil
}

// ValidatePrefix validates the prefix of a listing. The rules of ValidateKey apply, except that the
// last segment may be empty or incomplete.
func ValidatePrefix(prefix string) error {
	if err := validateText(prefix); err != nil {
		return err
	}
	dir, _ := splitPrefix(prefix)
	if dir == "" {
		if strings.HasPrefix(prefix, "/") {
			return fmt.Errorf("%w %q: must not start with a slash", ErrInvalidKey, prefix)
		}
		return nil
	}
	return ValidateKey(dir)
}

// splitPrefix splits prefix at its last slash into a directory and the start of an entry name.
// Neither result includes that slash.
func splitPrefix(prefix string) (dir, name string) {
	if i := strings.LastIndexByte(prefix, '/'); i >= 0 {
		return prefix[:i], prefix[i+1:]
	}
	return "", prefix
}

// validateText checks the length, encoding and characters of a key or prefix.
func validateText(key string) error {
	if len(key) > maxKeyBytes {
		return fmt.Errorf("%w: length is %d bytes, must be at most %d", ErrInvalidKey, len(key), maxKeyBytes)
	}
	if !utf8.ValidString(key) {
		return fmt.Errorf("%w %q: must be valid UTF-8", ErrInvalidKey, key)
	}
	for i := range len(key) {
		if key[i] < ' ' || key[i] == 0x7f || key[i] == '\\' {
			return fmt.Errorf("%w %q: contains a control character or backslash at byte %d", ErrInvalidKey, key, i)
		}
	}
	return nil
}

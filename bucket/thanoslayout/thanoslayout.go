// Package thanoslayout adapts a bucket that uses the Thanos layout. Thanos stores blocks at the
// root of the bucket, whereas Duramen expects them in per-tenant directories. New returns a view of
// the bucket in which the root blocks belong to one tenant. The view only translates keys and never
// moves objects.
package thanoslayout

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/oklog/ulid/v2"

	"github.com/duramendb/duramen/bucket"
)

// Bucket presents the stored keys <ulid>/... of a Thanos bucket as <tenant>/<ulid>/... and leaves
// all other keys unchanged. Objects that are actually stored under <tenant>/<ulid>/ are hidden.
type Bucket struct {
	bucket.Bucket

	tenantPrefix string // tenant ID followed by a slash
}

// New returns a view of b in which the blocks at the bucket root belong to tenant. The tenant ID
// must be valid and must not be a ULID.
func New(b bucket.Bucket, tenant string) *Bucket { return &Bucket{b, tenant + "/"} }

// IsBlockFolder reports whether name is a block directory name, which is a ULID in canonical form.
func IsBlockFolder(name string) bool {
	id, err := ulid.ParseStrict(name)
	return err == nil && id.String() == name
}

// inBlock reports whether key starts with a block directory. The key must not include a tenant
// prefix.
func inBlock(key string) bool {
	folder, _, found := strings.Cut(key, "/")
	return found && IsBlockFolder(folder)
}

// storedKey maps a block key such as <tenant>/<ulid>/index to <ulid>/index, because Thanos stores
// blocks at the root of the bucket. Other keys are unchanged. An input key of the form <ulid>/...
// is rejected (ok is false), so that a block is not accessible under two keys.
func (b *Bucket) storedKey(key string) (_ string, ok bool) {
	if rest, found := strings.CutPrefix(key, b.tenantPrefix); found && inBlock(rest) {
		return rest, true
	}
	return key, !inBlock(key)
}

// rootKeyError returns the error for a block key that lacks a tenant prefix. Thanos stores blocks
// at the root of the bucket, but callers must address them as if they were in the tenant's
// directory. The error wraps the given cause.
func (b *Bucket) rootKeyError(cause error, key string) error {
	return fmt.Errorf("%w: key %s of a block at the bucket root must be prefixed with the tenant ID %s",
		cause, key, strings.TrimSuffix(b.tenantPrefix, "/"))
}

// Get implements bucket.Bucket.
func (b *Bucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	stored, ok := b.storedKey(key)
	if !ok {
		return nil, b.rootKeyError(bucket.ErrNotFound, key)
	}
	return b.Bucket.Get(ctx, stored)
}

// GetRange implements bucket.Bucket.
func (b *Bucket) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	stored, ok := b.storedKey(key)
	if !ok {
		return nil, b.rootKeyError(bucket.ErrNotFound, key)
	}
	return b.Bucket.GetRange(ctx, stored, off, length)
}

// Stat implements bucket.Bucket.
func (b *Bucket) Stat(ctx context.Context, key string) (bucket.Object, error) {
	stored, ok := b.storedKey(key)
	if !ok {
		return bucket.Object{}, b.rootKeyError(bucket.ErrNotFound, key)
	}
	o, err := b.Bucket.Stat(ctx, stored)
	o.Key = key
	return o, err
}

// Put implements bucket.Bucket.
func (b *Bucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	stored, ok := b.storedKey(key)
	if !ok {
		return b.rootKeyError(bucket.ErrInvalidKey, key)
	}
	return b.Bucket.Put(ctx, stored, r, size)
}

// PutIfAbsent implements bucket.Bucket.
func (b *Bucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	stored, ok := b.storedKey(key)
	if !ok {
		return b.rootKeyError(bucket.ErrInvalidKey, key)
	}
	return b.Bucket.PutIfAbsent(ctx, stored, data)
}

// Delete implements bucket.Bucket.
func (b *Bucket) Delete(ctx context.Context, keys ...string) error {
	storedKeys := make([]string, 0, len(keys))
	for _, key := range keys {
		if stored, ok := b.storedKey(key); ok {
			storedKeys = append(storedKeys, stored)
		}
	}
	return b.Bucket.Delete(ctx, storedKeys...)
}

// List implements bucket.Bucket. If prefix can match both root blocks and other objects, List
// merges two listings of the underlying bucket.
func (b *Bucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	rest, inFolder := strings.CutPrefix(prefix, b.tenantPrefix)
	switch {
	case inFolder && inBlock(rest):
		return b.Bucket.List(ctx, rest, recursive, func(o bucket.Object) error {
			o.Key = b.tenantPrefix + o.Key
			return fn(o)
		})
	case inFolder && !strings.Contains(rest, "/"):
		return b.merge(ctx, prefix, rest, recursive, fn)
	case !inFolder && strings.HasPrefix(b.tenantPrefix, prefix):
		return b.merge(ctx, prefix, "", recursive, fn)
	default:
		return b.Bucket.List(ctx, prefix, recursive, b.skipBlocks(fn))
	}
}

// skipBlocks wraps a bucket listing callback so that it does not receive the objects of blocks. It
// skips block directories at the bucket root and directly under the tenant's directory.
func (b *Bucket) skipBlocks(fn func(bucket.Object) error) func(bucket.Object) error {
	return func(o bucket.Object) error {
		if rest, inFolder := strings.CutPrefix(o.Key, b.tenantPrefix); inBlock(o.Key) || inFolder && inBlock(rest) {
			return nil
		}
		return fn(o)
	}
}

// errStopListing is returned by a callback to stop a listing early.
var errStopListing = errors.New("stop listing")

// ulidUpperBound sorts after every ULID, because the first character of a ULID is at most "7".
const ulidUpperBound = "8"

// merge lists objects as if the blocks at the root of a Thanos bucket were in the tenant's
// directory. It combines two listings of the underlying bucket and calls fn in key order:
//   - the files of root-level blocks under rootPrefix, which are buffered in memory
//   - all other objects under prefix.
func (b *Bucket) merge(
	ctx context.Context, prefix, rootPrefix string, recursive bool, fn func(bucket.Object) error,
) error {
	var blocks []bucket.Object
	err := b.Bucket.List(ctx, rootPrefix, recursive, func(o bucket.Object) error {
		switch {
		case o.Key >= ulidUpperBound:
			return errStopListing
		case !inBlock(o.Key):
			return nil
		// The listing shows only the tenant directory, as a common prefix.
		case !recursive && len(prefix) < len(b.tenantPrefix):
			blocks = []bucket.Object{{Key: b.tenantPrefix}}
			return errStopListing
		}
		o.Key = b.tenantPrefix + o.Key
		blocks = append(blocks, o)
		return nil
	})
	if err != nil && !errors.Is(err, errStopListing) {
		return err
	}

	// flushThrough passes the buffered objects with keys up to and including key to fn. It reports
	// whether the last of these objects has exactly that key.
	flushThrough := func(key string) (same bool, _ error) {
		for ; len(blocks) > 0 && blocks[0].Key <= key; blocks = blocks[1:] {
			same = blocks[0].Key == key
			if err := fn(blocks[0]); err != nil {
				return same, err
			}
		}
		return same, nil
	}

	err = b.Bucket.List(ctx, prefix, recursive, b.skipBlocks(func(o bucket.Object) error {
		// Report a common prefix only once if both listings contain it.
		if same, err := flushThrough(o.Key); err != nil || same {
			return err
		}
		return fn(o)
	}))
	if err == nil {
		_, err = flushThrough(string(utf8.MaxRune))
	}
	return err
}

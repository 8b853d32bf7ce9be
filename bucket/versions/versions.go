// Package versions stores a small value in a bucket as a log of numbered versions, for writers that do
// not coordinate.
//
// Each version is an immutable object with a number that starts at 1, and the highest number is the
// current value. To change the value, a writer calls Log.Latest, derives the next version and calls
// Log.Append. It starts again after ErrRetry, and calls Log.Prune after a success. The caller supplies
// the encoding, the cache and the backoff. See chunkstore/docs/versions.md for the protocol.
package versions

import (
	"context"
	"fmt"
	"strconv"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// digits is the zero-padded width of a version number in a key, which makes keys sort in version
// order. 20 digits can hold any uint64.
const digits = 20

// Version describes one stored version of a document, such as a tenant's list of blocks. Each
// version is a separate numbered object in the bucket.
type Version struct {
	Number uint64 `json:"version"`
	// Written is the object's modification time, according to the object store's clock.
	Written time.Time `json:"written"`
	Bytes   int64     `json:"bytes"`
}

// Equal reports whether v and other describe the same object. Unlike ==, it ignores the time zone, which some clients
// allocate for each listing.
func (v Version) Equal(other Version) bool {
	return v.Number == other.Number && v.Bytes == other.Bytes && v.Written.Equal(other.Written)
}

// Key returns the object storage key for one version of a versioned object. The key is the prefix
// followed by the zero-padded version number. The prefix must end in a slash.
func Key(prefix string, number uint64) string { return fmt.Sprintf("%s%0*d", prefix, digits, number) }

// ParseKey is the inverse of Key: it extracts the version number from an object key. It returns
// false unless key consists of prefix and a positive, zero-padded number.
func ParseKey(prefix, key string) (uint64, bool) {
	if len(key) != len(prefix)+digits {
		return 0, false
	}
	number, err := strconv.ParseUint(key[len(prefix):], 10, 64)
	return number, err == nil && number > 0 && Key(prefix, number) == key
}

// List returns the numbered versions of an object that are stored under prefix, in ascending order.
// It ignores other objects. Errors are marked as retryable (errkind.Unavailable).
func List(ctx context.Context, bkt bucket.Bucket, prefix string) (list []Version, _ error) {
	err := bkt.List(ctx, prefix, false, func(o bucket.Object) error {
		if n, ok := ParseKey(prefix, o.Key); ok {
			list = append(list, Version{n, o.LastModified, o.Size})
		}
		return nil
	})
	return list, errkind.Transient(err)
}

// Newest returns the last entry of a result of List, or the zero Version.
func Newest(list []Version) Version {
	if len(list) == 0 {
		return Version{}
	}
	return list[len(list)-1]
}

// ReplaceableAfter is how long an old version of a versioned object stays in the bucket after the
// next version was written. The delay lets a reader that has just listed the old version still
// fetch it.
const ReplaceableAfter = 2 * time.Hour

// Replaced reports whether list[i], one version of an object in the bucket, was superseded long
// enough ago to be deleted (see ReplaceableAfter). The list must be sorted from oldest to newest.
// The "keep" argument is the number of newest versions that are always retained.
func Replaced(list []Version, i, keep int) bool {
	// The successor must be at least ReplaceableAfter older than the newest version. Only the
	// object store's timestamps are compared, so a wrong local clock cannot cause an early
	// deletion.
	return i < len(list)-keep && list[len(list)-1].Written.Sub(list[i+1].Written) >= ReplaceableAfter
}

package versions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/internal/errkind"
)

// listAttempts limits how often Latest lists the versions if the newest listed version disappears
// before it is read.
const listAttempts = 3

// ErrAbsent means that the requested version does not exist. An error that wraps ErrAbsent also wraps
// bucket.ErrNotFound. The reverse is false: a version can refer to a missing object.
var ErrAbsent = errors.New("version not found")

// Log is a sequence of versions with contents of type T. Any number of processes can use the same log
// without locks. A Log has no state, so callers may create one for each operation.
//
// Failures of the bucket are errkind.Unavailable errors.
type Log[T any] struct {
	Bucket bucket.Bucket
	// Prefix starts the key of each version. It must end in a slash.
	Prefix string
	// MaxBytes is the number of bytes after which a download is cut off.
	MaxBytes int64
	// Decode parses an object. It must verify a checksum, and that the object belongs under the given
	// number. It reports invalid data with an errkind.Corrupt error.
	Decode func(ctx context.Context, number uint64, data []byte) (T, error)

	// Keep is the number of newest versions that Prune never deletes. Prune deletes nothing if it is 0.
	Keep int
	// Needs reports whether a version cannot be decoded without an older version. It may be nil.
	Needs func(number, older uint64) bool
}

// Latest lists the versions and reads the newest. If the log is empty, the value is zero. Latest never
// falls back to an older version if the newest is unreadable.
//
// A caller with a cache passes load, which then replaces Read. It receives the newest entry of the
// listing, or the zero Version. If load returns ErrAbsent, Latest lists the versions again.
func (l Log[T]) Latest(ctx context.Context, load func(newest Version) (T, error)) (T, []Version, error) {
	var zero T
	if load == nil {
		load = func(newest Version) (T, error) {
			if newest.Number == 0 {
				return zero, nil
			}
			return l.Read(ctx, newest.Number)
		}
	}

	for range listAttempts {
		list, err := List(ctx, l.Bucket, l.Prefix)
		if err != nil {
			return zero, nil, fmt.Errorf("list %s: %w", l.Prefix, err)
		}
		if value, err := load(Newest(list)); !errors.Is(err, ErrAbsent) {
			return value, list, err
		}
	}
	return zero, nil, errkind.New(errkind.Unavailable,
		"read %s: the newest version was deleted %d times before it could be read", l.Prefix, listAttempts)
}

// Read returns one version, or ErrAbsent. If Decode fails, Read also returns the value of Decode.
//
// Read returns an errkind.Corrupt error only after further requests have ruled out a faulty transfer,
// because callers replace or delete corrupt versions.
func (l Log[T]) Read(ctx context.Context, number uint64) (T, error) {
	value, err := l.readOnce(ctx, number)
	if errkind.Of(err) == errkind.Corrupt || errors.Is(err, bucket.ErrUnconfirmed) {
		value, err = l.readOnce(ctx, number)
	}
	if err != nil {
		err = fmt.Errorf("read %s: %w", Key(l.Prefix, number), err)
	}
	return value, err
}

func (l Log[T]) readOnce(ctx context.Context, number uint64) (value T, _ error) {
	key := Key(l.Prefix, number)
	body, err := l.Bucket.Get(ctx, key)
	if errors.Is(err, bucket.ErrNotFound) {
		return value, fmt.Errorf("%w: %w", ErrAbsent, err)
	}
	if err != nil {
		return value, errkind.Transient(err)
	}
	data, err := io.ReadAll(io.LimitReader(body, l.MaxBytes))
	if err := errors.Join(err, body.Close()); err != nil {
		return value, errkind.Transient(err)
	}

	value, err = l.Decode(ctx, number, data)
	if errkind.Of(err) != errkind.Corrupt {
		return value, err
	}
	unconfirmed := bucket.ConfirmRead(ctx, l.Bucket, key, data)
	if errors.Is(unconfirmed, bucket.ErrChecksum) { // A repair must be possible after corruption within the store.
		return value, fmt.Errorf(
			"%w; the data also differs from the object store's checksum, so rule out a faulty proxy", err)
	}
	return value, cmp.Or(errkind.Transient(unconfirmed), err)
}

// Lost reports whether the bucket has lost a version that the caller has read or written. isKnown
// recognizes that version, and newest is the highest number that the caller has found in the bucket.
//
// After the loss of all versions, the numbers start again, so they no longer identify a version. Lost
// reads the object, because a listing can be outdated.
func (l Log[T]) Lost(ctx context.Context, number, newest uint64, isKnown func(T) bool) (bool, error) {
	stored, err := l.Read(ctx, number)
	if errors.Is(err, ErrAbsent) {
		return newest <= number, nil // A deliberate deletion always leaves a higher version.
	}
	return err == nil && !isKnown(stored), err
}

// Prune deletes the versions in list that no reader can need: see Replaced, Log.Keep and Log.Needs.
// list must be a complete listing, such as Result.Versions. After an error, the next call catches up.
func (l Log[T]) Prune(ctx context.Context, list []Version) error {
	var keys []string
	var kept uint64 // the lowest version retained so far
	for i, v := range slices.Backward(list) {
		if l.Keep > 0 && Replaced(list, i, l.Keep) && (l.Needs == nil || !l.Needs(kept, v.Number)) {
			keys = append(keys, Key(l.Prefix, v.Number))
		} else {
			kept = v.Number
		}
	}
	if len(keys) == 0 {
		return nil
	}
	return errkind.Transient(l.Bucket.Delete(ctx, keys...))
}

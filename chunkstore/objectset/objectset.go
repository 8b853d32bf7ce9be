// Package objectset stores a mergeable value per tenant in the bucket, for writers that do not
// coordinate.
//
// The value is the union of all objects under the tenant's prefix. Objects are immutable. A writer
// merges all objects with its own changes, writes the result under a new name, and then deletes only
// the objects that it has merged. Concurrent writers therefore never lose a change. They leave several
// objects, which the next writer combines.
package objectset

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"slices"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
)

// readAttempts limits how often ReadComplete reads objects that writers keep replacing.
const readAttempts = 5

// ErrTenantDeleted means that nothing was written, because the tenant is being deleted.
var ErrTenantDeleted = errors.New("tenant is being deleted")

// Object is the stored form of a value. It is encoded as JSON in gzip, which also provides a checksum.
type Object interface {
	// FormatVersion returns the version that is recorded in the object.
	FormatVersion() int
}

// Set stores one kind of value for all tenants. It is safe for concurrent use.
type Set[T Object] struct {
	Bucket bucket.Bucket
	// Prefix is followed by <tenant>/<random name>. It must not start with a valid tenant ID.
	Prefix string
	// Version is the format version that this release reads and writes.
	Version int
	// MaxBytes limits an object after decompression.
	MaxBytes int64
	Log      *slog.Logger
	// Admit receives the decompressed size of each object before it is decompressed. An error fails the
	// read. Admit may be nil.
	Admit func(bytes int64) error
}

// Listing describes the objects that a read has merged.
type Listing struct {
	Keys []string
	// HasCorrupt is true if an object was skipped because it is corrupt.
	HasCorrupt bool

	unread   []string // Keys that must not be deleted, because the objects may be intact.
	vanished bool     // true if another writer replaced an object before it could be read
}

// Skipped reports whether the read lacks the content of a listed object.
func (l Listing) Skipped() bool { return l.HasCorrupt || len(l.unread) > 0 }

// Read passes each object of a tenant to merge. An object is logged and skipped if it is invalid, or
// if merge returns an errkind.Corrupt error. Read may miss objects while another process writes.
func (s Set[T]) Read(ctx context.Context, tenantID string, merge func(T) error) (l Listing, err error) {
	if l.Keys, err = s.list(ctx, tenantID); err != nil {
		return l, err
	}

	for _, key := range l.Keys {
		switch err := s.readObject(ctx, key, merge); {
		case err == nil:
		case errors.Is(err, bucket.ErrNotFound):
			l.vanished = true
			l.unread = append(l.unread, key)
		case errors.Is(err, bucket.ErrChecksum):
			s.Log.Warn("skipping unreadable object", "key", key, "err", err)
			l.unread = append(l.unread, key)
		case errkind.Of(err) == errkind.Corrupt:
			s.Log.Warn("skipping corrupt object", "key", key, "err", err)
			l.HasCorrupt = true
		default:
			return l, fmt.Errorf("read %s: %w", key, err)
		}
	}
	return l, nil
}

// ReadComplete is like Read, but merges every change that was stored before the call. A listing during
// a write can miss both the old and the new object, so a second listing must confirm the first. An
// object may be passed to merge more than once.
func (s Set[T]) ReadComplete(ctx context.Context, tenantID string, merge func(T) error) (Listing, error) {
	for range readAttempts {
		l, err := s.Read(ctx, tenantID, merge)
		if err != nil {
			return l, err
		}
		keys, err := s.list(ctx, tenantID)
		if err != nil || !l.vanished && slices.Equal(keys, l.Keys) {
			return l, err
		}
	}
	return Listing{}, errkind.New(errkind.Unavailable, "the objects changed during each of %d attempts", readAttempts)
}

// LastDeletion returns the time at which the last deletion of a tenant finished, in milliseconds since
// the Unix epoch, or 0. It returns ErrTenantDeleted during a deletion. It reads the deletion mark,
// because a cached manifest can miss a deletion with a short grace period.
func (s Set[T]) LastDeletion(ctx context.Context, tenantID string) (finishedAt int64, _ error) {
	mark, found, err := tenantdeletion.ReadMark(ctx, s.Bucket, tenantID)
	if found && !mark.Finished() {
		return 0, ErrTenantDeleted
	}
	return mark.FinishedAt(), err
}

// Replace stores o as a new object, and then deletes the objects of merged. deletedAt must be the
// result of an earlier call of LastDeletion.
func (s Set[T]) Replace(ctx context.Context, tenantID string, merged Listing, o T, deletedAt int64) error {
	var data bytes.Buffer
	w := gzip.NewWriter(&data)
	if err := errors.Join(json.NewEncoder(w).Encode(o), w.Close()); err != nil {
		return err
	}
	key := s.Prefix + tenantID + "/" + rand.Text()
	if err := s.Bucket.Put(ctx, key, bytes.NewReader(data.Bytes()), int64(data.Len())); err != nil {
		return errkind.Transient(err)
	}

	// If the deletion of the tenant began in the meantime, the purge may have missed the new object. A
	// purge that begins after this check finds it.
	at, err := s.LastDeletion(ctx, tenantID)
	if err == nil && at != deletedAt {
		err = ErrTenantDeleted
	}
	if err != nil {
		return cmp.Or(s.Bucket.Delete(ctx, key), err)
	}
	keys := slices.DeleteFunc(slices.Clone(merged.Keys),
		func(k string) bool { return slices.Contains(merged.unread, k) })
	if len(keys) == 0 {
		return nil
	}
	return errkind.Transient(s.Bucket.Delete(ctx, keys...))
}

func (s Set[T]) list(ctx context.Context, tenantID string) (keys []string, _ error) {
	err := s.Bucket.List(ctx, s.Prefix+tenantID+"/", true, func(o bucket.Object) error {
		keys = append(keys, o.Key)
		return nil
	})
	return keys, errkind.Transient(err)
}

func (s Set[T]) readObject(ctx context.Context, key string, merge func(T) error) error {
	body, err := s.Bucket.Get(ctx, key)
	if err != nil {
		return errkind.Transient(err)
	}
	data, err := io.ReadAll(io.LimitReader(body, s.MaxBytes))
	if err := errors.Join(err, body.Close()); err != nil {
		return errkind.Transient(err)
	}

	err = s.decode(data, merge)
	if errkind.Of(err) == errkind.Corrupt && int64(len(data)) < s.MaxBytes { // The next write deletes the object.
		return cmp.Or(errkind.Transient(bucket.ConfirmRead(ctx, s.Bucket, key, data)), err)
	}
	return err
}

func (s Set[T]) decode(data []byte, merge func(T) error) error {
	var o T
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil && s.Admit != nil {
		// The size in the gzip trailer may be corrupt, so measure it in a first pass.
		var size int64
		if size, err = io.Copy(io.Discard, io.LimitReader(r, s.MaxBytes)); err == nil {
			if err := s.Admit(size); err != nil {
				return err
			}
			err = r.Reset(bytes.NewReader(data))
		}
	}
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(r, s.MaxBytes))
	}
	if err == nil {
		err = json.Unmarshal(data, &o)
	}
	switch version := o.FormatVersion(); {
	case version > s.Version: // A newer format is not corrupt, because an older process must not replace it.
		return errkind.New(errkind.Unavailable, "format version %d needs a newer release of Duramen", version)
	case err != nil:
		return errkind.Wrap(errkind.Corrupt, err)
	case version != s.Version:
		return errkind.New(errkind.Corrupt, "invalid format version %d", version)
	}
	return merge(o)
}

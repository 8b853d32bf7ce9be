// Package tenantdeletion deletes all data of a tenant from the bucket on request. The data is kept
// for a grace period, during which the request can be cancelled.
//
// The authoritative record of a request is in the tenant's manifest (its list of blocks). The
// request is also written to the bucket as a deletion mark, a file in the format of Cortex and
// Mimir. Ingesters, Cortex and Mimir learn of the deletion from that file.
//
// The Requests type starts, cancels and inspects deletions. MarkCache tracks the marks of all
// tenants. Purge deletes the data after the grace period. Every step is idempotent and can be
// retried after a failure.
package tenantdeletion

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant"
)

const (
	// MarkPrefix is the key prefix of all tenant deletion marks. It is not a valid tenant ID.
	MarkPrefix = "__markers__/"
	// MarkName is the file name of a tenant deletion mark.
	MarkName = "tenant-deletion-mark.json"

	// maxMarkBytes limits how much of a mark is read. readConcurrency limits how many marks are
	// read at the same time.
	maxMarkBytes    = 64 << 10
	readConcurrency = 8
)

// MarkKey returns the object key of a tenant's deletion mark.
func MarkKey(tenantID string) string { return MarkPrefix + tenantID + "/" + MarkName }

// LegacyMarkKey returns the key at which older Cortex and Mimir releases store a tenant's deletion
// mark, inside the tenant's directory.
func LegacyMarkKey(tenantID string) string { return tenantID + "/markers/" + MarkName }

// Mark is a tenant deletion mark, an object in the bucket that records a requested or finished
// deletion of a tenant. Its JSON format is compatible with Cortex and Mimir.
type Mark struct {
	// DeletionTime is when the deletion was requested. FinishedTime is when it finished, or 0 until
	// then. Both are in seconds since the Unix epoch, as in Cortex and Mimir.
	DeletionTime int64 `json:"deletion_time"`
	FinishedTime int64 `json:"finished_time,omitempty"`
	// Duramen holds additional fields. It is nil if another system wrote the mark.
	Duramen *MarkDetails `json:"duramen,omitempty"`

	object bucket.Object // The listing entry from which a MarkCache read the mark.
}

// MarkDetails holds the Duramen-specific fields of the bucket object that marks a tenant for
// deletion. The values are copied from manifest.TenantDeletion. Times are in milliseconds since the
// Unix epoch.
type MarkDetails struct {
	GraceUntil int64 `json:"grace_until"`
	FinishedAt int64 `json:"finished_at,omitempty"`
	Blocks     int   `json:"blocks,omitempty"`
	Bytes      int64 `json:"bytes,omitempty"`
}

// NewMark returns the marker object that flags a tenant as deleted in the bucket. It takes the
// details from d, the record of the deletion in the tenant's manifest.
func NewMark(d manifest.TenantDeletion) Mark {
	return Mark{
		DeletionTime: d.RequestedAt / 1000, FinishedTime: (d.FinishedAt + 999) / 1000,
		Duramen: &MarkDetails{GraceUntil: d.GraceUntil, FinishedAt: d.FinishedAt, Blocks: d.Blocks, Bytes: d.Bytes},
	}
}

// Finished reports whether the deletion of the tenant has finished.
func (m *Mark) Finished() bool { return m.FinishedTime != 0 }

// FinishedAt returns when the deletion of the tenant finished, in milliseconds since the Unix
// epoch, or 0 if it has not finished.
func (m *Mark) FinishedAt() int64 {
	if m.Duramen != nil && m.Duramen.FinishedAt != 0 {
		return m.Duramen.FinishedAt
	}
	return m.FinishedTime * 1000
}

// DecodeMark parses a tenant deletion marker file written by Duramen, Cortex or Mimir. It never
// fails, because the file requests the deletion regardless of its content. For invalid data, it
// returns the zero Mark, which stands for a deletion that has not finished.
func DecodeMark(data []byte) Mark {
	var m Mark
	if json.Unmarshal(data, &m) != nil || m.DeletionTime < 0 || m.FinishedTime < 0 {
		return Mark{}
	}
	return m
}

// ReadMark returns the deletion mark of a tenant, and reports whether it exists. It sends one request
// if there is no mark. It returns an errkind.Unavailable error if a request fails.
func ReadMark(ctx context.Context, bkt bucket.Bucket, tenantID string) (Mark, bool, error) {
	return readMark(ctx, bkt, MarkKey(tenantID))
}

// readMark reads the object at key that marks a tenant as deleted, and reports whether that object
// exists. All errors are classified as errkind.Unavailable.
func readMark(ctx context.Context, bkt bucket.Bucket, key string) (Mark, bool, error) {
	body, err := bkt.Get(ctx, key)
	if errors.Is(err, bucket.ErrNotFound) {
		return Mark{}, false, nil
	}
	if err != nil {
		return Mark{}, false, errkind.Transient(err)
	}
	data, err := io.ReadAll(io.LimitReader(body, maxMarkBytes))
	if err = errors.Join(err, body.Close()); err == nil && len(data) < maxMarkBytes {
		err = bucket.ConfirmRead(ctx, bkt, key, data) // A faulty read could look like a new deletion.
	}
	if errors.Is(err, bucket.ErrNotFound) {
		return Mark{}, false, nil
	}
	if err != nil {
		return Mark{}, false, errkind.Transient(fmt.Errorf("read %s: %w", key, err))
	}
	return DecodeMark(data), true, nil
}

// WriteMark stores the tenant's deletion mark at MarkKey, replacing any existing mark.
func WriteMark(ctx context.Context, bkt bucket.Bucket, tenantID string, m Mark) error {
	data, err := json.Marshal(m)
	if err == nil {
		err = errkind.Transient(bkt.Put(ctx, MarkKey(tenantID), bytes.NewReader(data), int64(len(data))))
	}
	if err != nil {
		return fmt.Errorf("failed to mark tenant %s for deletion: %w", tenantID, err)
	}
	return nil
}

// RemoveMark deletes the object that marks a tenant for deletion from the bucket. It covers both
// possible locations of that object, MarkKey and LegacyMarkKey.
func RemoveMark(ctx context.Context, bkt bucket.Bucket, tenantID string) error {
	if err := bkt.Delete(ctx, MarkKey(tenantID), LegacyMarkKey(tenantID)); err != nil {
		return fmt.Errorf("failed to remove the deletion mark of tenant %s: %w", tenantID, errkind.Transient(err))
	}
	return nil
}

// Gone returns the error with which requests are rejected while their tenant is being deleted. The
// error is classified as errkind.Gone. The since argument is the time at which the deletion was
// requested.
func Gone(tenantID string, since time.Time) error {
	return errkind.New(errkind.Gone, "tenant %s is being deleted, as requested at %s", tenantID,
		since.UTC().Format(time.RFC3339))
}

// CheckNotDeleting returns an errkind.Gone error if the tenant is marked for deletion and the
// deletion has not finished. It sends one request to the bucket, and returns an errkind.Unavailable
// error if that request fails.
func CheckNotDeleting(ctx context.Context, bkt bucket.Bucket, tenantID string) error {
	mark, found, err := readMark(ctx, bkt, MarkKey(tenantID))
	if err == nil && found && !mark.Finished() {
		err = Gone(tenantID, time.Unix(mark.DeletionTime, 0))
	}
	return err
}

// MarkCache caches tenant deletion marks, the objects in the bucket that record that a tenant is
// being deleted. It avoids downloading unchanged marks again. It is not safe for concurrent use.
type MarkCache struct {
	bkt   bucket.Bucket
	known map[string]Mark
}

// NewMarkCache returns an empty cache.
func NewMarkCache(bkt bucket.Bucket) *MarkCache { return &MarkCache{bkt: bkt} }

// Refresh reloads the tenant deletion markers from the bucket into the cache, and returns them by
// tenant ID. The caller must not modify the map. Refresh costs one bucket listing, plus one read
// for each new or changed marker. On failure, it leaves the cache unchanged and returns a retryable
// error (errkind.Unavailable).
func (c *MarkCache) Refresh(ctx context.Context) (map[string]Mark, error) {
	known, unread := map[string]Mark{}, map[string]bucket.Object{}
	err := c.bkt.List(ctx, MarkPrefix, true, func(o bucket.Object) error {
		id, name, _ := strings.Cut(strings.TrimPrefix(o.Key, MarkPrefix), "/")
		if old, ok := c.known[id]; ok && old.object == o {
			known[id] = old
		} else if name == MarkName && tenant.ValidateID(id) == nil {
			unread[id] = o
		}
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("failed to list tenant deletion marks in the bucket: %w", errkind.Transient(err))
	}

	var mu sync.Mutex
	g, ctx := errgroup.WithContext(ctx)
	g.SetLimit(readConcurrency)
	for id, o := range unread {
		g.Go(func() error {
			m, found, err := readMark(ctx, c.bkt, o.Key)
			mu.Lock()
			defer mu.Unlock()
			if found {
				m.object = o
				known[id] = m
			}
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return nil, err
	}

	c.known = known
	return known, nil
}

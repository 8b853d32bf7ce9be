package bucket

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/layout"
)

// maxMirroredBytes limits a mirrored object. It is the limit of metric metadata before compression.
const maxMirroredBytes = 256 << 20

// mirror copies the tenant's objects of all layout.Mirrored kinds. It then deletes the objects that it has
// copied earlier and that the source has replaced or deleted since.
func (c *copier) mirror(ctx context.Context, tenantID string, p *plan) error {
	keys, err := mirroredKeys(ctx, c.src, tenantID)
	p.otherObjects += len(keys)
	if err != nil || c.o.dryRun {
		return err
	}
	for range maxAttempts {
		err = c.mirrorObjects(ctx, tenantID, keys)
		if err != nil && !errors.Is(err, bucket.ErrNotFound) {
			return err
		}
		// While a server replaces an object, a listing can miss both the old and the new object.
		again, listErr := mirroredKeys(ctx, c.src, tenantID)
		if listErr != nil {
			return listErr
		}
		if err == nil && slices.Equal(keys, again) {
			return c.deleteReplaced(ctx, tenantID, keys)
		}
		keys = again
	}
	return errors.Join(contentError("the metadata in the source changed during each attempt to copy it"), err)
}

func mirroredKeys(ctx context.Context, bkt bucket.Bucket, tenantID string) (all []string, _ error) {
	for _, kind := range layout.Kinds() {
		if kind.Copy != layout.Mirrored {
			continue
		}
		keys, err := kind.Keys(ctx, bkt, tenantID)
		if err != nil {
			return nil, err
		}
		all = append(all, keys...)
	}
	slices.Sort(all)
	return all, nil
}

// mirrorObjects copies the given objects. A corrupt object does not stop it.
func (c *copier) mirrorObjects(ctx context.Context, tenantID string, keys []string) (problems error) {
	if len(keys) == 0 {
		return nil
	}
	c.record.Keys = slices.Compact(slices.Sorted(slices.Values(slices.Concat(c.record.Keys, keys))))
	if err := c.saveRecord(ctx, tenantID); err != nil {
		return err
	}
	for _, key := range keys {
		err := c.mirrorObject(ctx, key)
		if isFatal(err) {
			return err
		}
		problems = errors.Join(problems, err)
	}
	return problems
}

func (c *copier) mirrorObject(ctx context.Context, key string) error {
	data, err := bucket.ReadConfirmed(ctx, c.src, key, maxMirroredBytes)
	if err != nil {
		return markUnreadable(err)
	}
	if !wellFormed(data) {
		return fmt.Errorf("%w: %s in the source", errUnreadable, key)
	}
	if equal, err := c.destinationHas(ctx, key, data); equal || err != nil {
		return err
	}
	return c.putVerified(ctx, key, data)
}

// wellFormed reports whether data is empty, JSON or gzip.
func wellFormed(data []byte) bool {
	r, err := gzip.NewReader(bytes.NewReader(data))
	if err == nil {
		_, err = io.Copy(io.Discard, io.LimitReader(r, maxMirroredBytes))
	}
	return err == nil || len(data) == 0 || json.Valid(data)
}

// deleteReplaced deletes the recorded objects that are not among the sorted keys of the source.
func (c *copier) deleteReplaced(ctx context.Context, tenantID string, keys []string) error {
	if slices.Equal(c.record.Keys, keys) {
		return nil
	}
	existing, err := mirroredKeys(ctx, c.dst, tenantID)
	if err != nil {
		return err
	}
	for _, key := range existing {
		_, inSource := slices.BinarySearch(keys, key)
		if _, copied := slices.BinarySearch(c.record.Keys, key); inSource || !copied {
			continue
		}
		if err := bucket.ConfirmAbsent(ctx, c.src, key); err != nil {
			return err
		}
		if err := c.dst.Delete(ctx, key); err != nil {
			return fromDestination(err)
		}
	}
	c.record.Keys = keys
	return c.saveRecord(ctx, tenantID)
}

// putVerified writes a small object to the destination and reads it back.
func (c *copier) putVerified(ctx context.Context, key string, data []byte) error {
	if err := c.dst.Put(ctx, key, bytes.NewReader(data), int64(len(data))); err != nil {
		return fromDestination(err)
	}
	equal, err := c.destinationHas(ctx, key, data)
	if err == nil && !equal {
		return fmt.Errorf("destination: object %s has different content after the upload", key)
	}
	return err
}

func (c *copier) destinationHas(ctx context.Context, key string, data []byte) (bool, error) {
	body, err := c.dst.Get(ctx, key)
	if errors.Is(err, bucket.ErrNotFound) {
		return false, nil
	}
	if err != nil {
		return false, fromDestination(err)
	}
	stored, err := io.ReadAll(io.LimitReader(body, int64(len(data))+1))
	return bytes.Equal(stored, data), fromDestination(errors.Join(err, body.Close()))
}

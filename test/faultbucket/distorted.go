package faultbucket

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"

	"github.com/duramendb/duramen/bucket"
)

// Distorted is a bucket that changes every response in the same way, like a faulty proxy. The stored objects
// stay intact.
type Distorted struct {
	bucket.Bucket

	// Keys is a substring of the affected keys.
	Keys string
	// Change modifies a response that starts at the given offset of the object. It may be nil.
	Change func(data []byte, offset int64)
	// NoChecksums simulates an object store that reports no checksums.
	NoChecksums bool
}

// FlipInResponse returns a Distorted.Change that flips a bit in byte n of each response.
func FlipInResponse(n int64) func([]byte, int64) {
	return func(data []byte, _ int64) { FlipInObject(n)(data, 0) }
}

// FlipInObject returns a Distorted.Change that flips a bit in byte n of each object.
func FlipInObject(n int64) func([]byte, int64) {
	return func(data []byte, offset int64) {
		if i := n - offset; i >= 0 && i < int64(len(data)) {
			data[i] ^= 1
		}
	}
}

// Get implements bucket.Bucket.
func (d *Distorted) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return d.GetRange(ctx, key, 0, 1<<40)
}

// GetRange implements bucket.Bucket.
func (d *Distorted) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	body, err := d.Bucket.GetRange(ctx, key, off, length)
	if err != nil || d.Change == nil || !strings.Contains(key, d.Keys) {
		return body, err
	}
	data, err := io.ReadAll(body)
	d.Change(data, off)
	return io.NopCloser(bytes.NewReader(data)), errors.Join(err, body.Close())
}

// Stat implements bucket.Bucket.
func (d *Distorted) Stat(ctx context.Context, key string) (bucket.Object, error) {
	o, err := d.Bucket.Stat(ctx, key)
	if d.NoChecksums {
		o.MD5 = ""
	}
	return o, err
}

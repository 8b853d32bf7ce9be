package bucket

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"slices"
	"strings"
	"sync"
	"time"
)

// InMemory is a Bucket that stores objects in memory. It is intended for tests and experiments.
type InMemory struct {
	now func() time.Time

	mu      sync.RWMutex
	objects map[string]memoryObject
}

type memoryObject struct {
	data     []byte // immutable
	modified time.Time
}

// NewInMemory returns an empty bucket.
func NewInMemory() *InMemory { return NewInMemoryWithClock(time.Now) }

// NewInMemoryWithClock returns an empty bucket that calls now to get modification times.
func NewInMemoryWithClock(now func() time.Time) *InMemory {
	return &InMemory{now: now, objects: map[string]memoryObject{}}
}

// Name implements Bucket.
func (b *InMemory) Name() string { return "in-memory" }

// Get implements Bucket.
func (b *InMemory) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.GetRange(ctx, key, 0, math.MaxInt64)
}

// GetRange implements Bucket.
func (b *InMemory) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	o, err := b.find(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("get %s: %w", key, err)
	}
	return newBody(ctx, key, bytes.NewReader(o.data), off, length, io.NopCloser(nil))
}

// Stat implements Bucket.
func (b *InMemory) Stat(ctx context.Context, key string) (Object, error) {
	o, err := b.find(ctx, key)
	if err != nil {
		return Object{}, fmt.Errorf("stat %s: %w", key, err)
	}
	entry := o.entry(key)
	entry.MD5 = md5Of(o.data)
	return entry, nil
}

// Put implements Bucket.
func (b *InMemory) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	var data bytes.Buffer
	err := ValidateKey(key)
	if err == nil {
		err = CopyExactly(ctx, &data, r, size)
	}
	if err != nil {
		return fmt.Errorf("put %s: %w", key, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.objects[key] = memoryObject{data.Bytes(), b.now()}
	return nil
}

// PutIfAbsent implements Bucket.
func (b *InMemory) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	err := cmp.Or(ValidateKey(key), ctx.Err())
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, ok := b.objects[key]; ok && err == nil {
		err = ErrExists
	}
	if err != nil {
		return fmt.Errorf("conditional upload of object %s failed: %w", key, err)
	}
	b.objects[key] = memoryObject{bytes.Clone(data), b.now()}
	return nil
}

// List implements Bucket. It lists a snapshot taken at the start of the call.
func (b *InMemory) List(ctx context.Context, prefix string, recursive bool, fn func(Object) error) error {
	if err := ValidatePrefix(prefix); err != nil {
		return fmt.Errorf("list: %w", err)
	}
	for _, o := range b.snapshot(prefix, recursive) {
		if ctx.Err() != nil {
			break
		}
		if err := fn(o); err != nil {
			return err
		}
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("list %s: %w", cmp.Or(prefix, "all objects"), err)
	}
	return nil
}

// Delete implements Bucket.
func (b *InMemory) Delete(ctx context.Context, keys ...string) error {
	for _, key := range keys {
		if err := ValidateKey(key); err != nil {
			return fmt.Errorf("delete: %w", err)
		}
	}
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("delete: %w", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, key := range keys {
		delete(b.objects, key)
	}
	return nil
}

func (b *InMemory) find(ctx context.Context, key string) (memoryObject, error) {
	if err := cmp.Or(ValidateKey(key), ctx.Err()); err != nil {
		return memoryObject{}, err
	}
	b.mu.RLock()
	defer b.mu.RUnlock()
	o, ok := b.objects[key]
	if !ok {
		return memoryObject{}, ErrNotFound
	}
	return o, nil
}

// snapshot returns the objects whose keys start with prefix, sorted by key. If recursive is false,
// each subdirectory is returned as a single entry in place of the objects in it.
func (b *InMemory) snapshot(prefix string, recursive bool) []Object {
	b.mu.RLock()
	defer b.mu.RUnlock()
	var entries []Object
	for key, o := range b.objects {
		rest, ok := strings.CutPrefix(key, prefix)
		if !ok {
			continue
		}
		if slash := strings.IndexByte(rest, '/'); slash >= 0 && !recursive {
			entries = append(entries, Object{Key: prefix + rest[:slash+1]})
			continue
		}
		entries = append(entries, o.entry(key))
	}
	slices.SortFunc(entries, func(a, b Object) int { return strings.Compare(a.Key, b.Key) })
	return slices.CompactFunc(entries, func(a, b Object) bool { return a.Key == b.Key })
}

func (o memoryObject) entry(key string) Object {
	return Object{Key: key, Size: int64(len(o.data)), LastModified: o.modified}
}

// ContextReader adds cancellation to a reader that does not take a context. Read returns the
// context's error once Ctx is done.
type ContextReader struct {
	Ctx context.Context //nolint:containedctx // the reader lives only as long as one request
	R   io.Reader
}

func (c ContextReader) Read(p []byte) (int, error) {
	if err := c.Ctx.Err(); err != nil {
		return 0, err
	}
	return c.R.Read(p)
}

// Body is the cancelable io.ReadCloser that backends return from Get and GetRange.
type Body struct {
	ContextReader
	io.Closer
}

// newBody returns a reader for bytes [off, off+length) of r. Closing the reader closes c. If the
// range is invalid, newBody closes c and returns an error.
func newBody(ctx context.Context, key string, r io.ReaderAt, off, length int64, c io.Closer) (io.ReadCloser, error) {
	if off < 0 || length < 0 {
		return nil, errors.Join(fmt.Errorf("get %s: offset %d and length %d must not be negative", key, off, length),
			c.Close())
	}
	section := io.NewSectionReader(r, off, length)
	body := Body{ContextReader{ctx, section}, c}
	if _, isFile := r.(*os.File); isFile {
		return fileBody{body, section}, nil
	}
	return body, nil
}

// CopyExactly copies r to w. It returns an error if r does not yield exactly size bytes or if ctx
// is canceled.
func CopyExactly(ctx context.Context, w io.Writer, r io.Reader, size int64) error {
	if size < 0 {
		return fmt.Errorf("upload size %d must not be negative", size)
	}

	r = ContextReader{ctx, r}
	n, err := io.Copy(w, io.LimitReader(r, size))
	if err != nil {
		return err
	}
	if n < size {
		return fmt.Errorf("upload body has %d bytes, expected %d: %w", n, size, io.ErrUnexpectedEOF)
	}

	switch more, err := io.CopyN(io.Discard, r, 1); {
	case more > 0:
		return fmt.Errorf("body is longer than the expected %d bytes", size)
	case err != io.EOF: //nolint:errorlint // CopyN returns the bare EOF of an exhausted reader
		return err
	default:
		return nil
	}
}

package bucket

import (
	"context"
	"io"
	"strings"
)

// WithPrefix returns a view of b that keeps all objects below a prefix, such as "teams/metrics".
// Objects outside of the prefix are invisible. The prefix must be a valid key: see ValidateKey.
func WithPrefix(b Bucket, prefix string) Bucket { return &prefixed{inner: b, prefix: prefix + "/"} }

// prefixed is the Bucket returned by WithPrefix. It relies on the inner bucket to validate keys. An
// invalid key is still invalid with the prefix prepended, so no key can escape the prefix.
type prefixed struct {
	inner  Bucket
	prefix string // ends in a slash
}

func (p *prefixed) Name() string { return p.inner.Name() + " with prefix " + p.prefix }

func (p *prefixed) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return p.inner.Get(ctx, p.prefix+key)
}

func (p *prefixed) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	return p.inner.GetRange(ctx, p.prefix+key, off, length)
}

func (p *prefixed) Stat(ctx context.Context, key string) (Object, error) {
	o, err := p.inner.Stat(ctx, p.prefix+key)
	o.Key = strings.TrimPrefix(o.Key, p.prefix)
	return o, err
}

func (p *prefixed) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	return p.inner.Put(ctx, p.prefix+key, r, size)
}

func (p *prefixed) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	return p.inner.PutIfAbsent(ctx, p.prefix+key, data)
}

func (p *prefixed) List(ctx context.Context, prefix string, recursive bool, fn func(Object) error) error {
	return p.inner.List(ctx, p.prefix+prefix, recursive, func(o Object) error {
		if o.Key = strings.TrimPrefix(o.Key, p.prefix); o.Key == "" {
			return nil // Storage consoles create an empty object that represents the folder.
		}
		return fn(o)
	})
}

func (p *prefixed) Delete(ctx context.Context, keys ...string) error {
	stored := make([]string, len(keys))
	for i, key := range keys {
		stored[i] = p.prefix + key
	}
	return p.inner.Delete(ctx, stored...)
}

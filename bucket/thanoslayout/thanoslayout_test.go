package thanoslayout

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultbucket"
	"github.com/duramendb/duramen/test/testseed"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const (
	blockA = "01JB2X0000000000000000000A"
	blockB = "01JB2X0000000000000000000B"
)

// TestAcceptance runs the acceptance suite with keys outside of blocks. TestAcceptanceInsideBlock
// covers keys inside a block.
func TestAcceptance(t *testing.T) {
	buckettest.RunAcceptance(t, func(*testing.T) bucket.Bucket { return New(bucket.NewInMemory(), "acme") })
}

func TestAcceptanceInsideBlock(t *testing.T) {
	buckettest.RunAcceptance(t, func(*testing.T) bucket.Bucket {
		return subdirBucket{New(bucket.NewInMemory(), "acme"), "acme/" + blockA + "/"}
	})
}

// subdirBucket exposes one directory of a bucket as a bucket.
type subdirBucket struct {
	bucket.Bucket
	folder string
}

func (b subdirBucket) key(key string) string {
	if bucket.ValidateKey(key) != nil {
		return key
	}
	return b.folder + key
}

func (b subdirBucket) Get(ctx context.Context, key string) (io.ReadCloser, error) {
	return b.Bucket.Get(ctx, b.key(key))
}

func (b subdirBucket) GetRange(ctx context.Context, key string, off, length int64) (io.ReadCloser, error) {
	return b.Bucket.GetRange(ctx, b.key(key), off, length)
}

func (b subdirBucket) Stat(ctx context.Context, key string) (bucket.Object, error) {
	o, err := b.Bucket.Stat(ctx, b.key(key))
	o.Key = strings.TrimPrefix(o.Key, b.folder)
	return o, err
}

func (b subdirBucket) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	return b.Bucket.Put(ctx, b.key(key), r, size)
}

func (b subdirBucket) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	return b.Bucket.PutIfAbsent(ctx, b.key(key), data)
}

func (b subdirBucket) List(ctx context.Context, prefix string, recursive bool, fn func(bucket.Object) error) error {
	return b.Bucket.List(ctx, b.folder+prefix, recursive, func(o bucket.Object) error {
		o.Key = strings.TrimPrefix(o.Key, b.folder)
		return fn(o)
	})
}

func (b subdirBucket) Delete(ctx context.Context, keys ...string) error {
	var all []string
	for _, key := range keys {
		all = append(all, b.key(key))
	}
	return b.Bucket.Delete(ctx, all...)
}

func TestBlocksAreStoredAtRoot(t *testing.T) {
	inner := bucket.NewInMemory()
	b := New(inner, "acme")
	buckettest.Put(t, inner, blockA+"/meta.json", "of Thanos")
	buckettest.Put(t, b, "acme/"+blockB+"/chunks/000001", "x")
	buckettest.Put(t, b, "acme/duramen/manifest/1", "x")
	buckettest.Put(t, b, "other/"+blockA+"/index", "x")
	require.Equal(t, []string{
		blockA + "/meta.json", blockB + "/chunks/000001", "acme/duramen/manifest/1", "other/" + blockA + "/index",
	}, buckettest.Keys(t, inner, "", true))
	require.Equal(t, []string{
		"acme/" + blockA + "/meta.json", "acme/" + blockB + "/chunks/000001", "acme/duramen/manifest/1",
		"other/" + blockA + "/index",
	}, buckettest.Keys(t, b, "", true))
	require.Equal(t, []string{"acme/", "other/"}, buckettest.Keys(t, b, "", false))
	require.Equal(t, []string{"acme/" + blockA + "/", "acme/" + blockB + "/", "acme/duramen/"},
		buckettest.Keys(t, b, "acme/", false))
	require.Equal(t, "of Thanos", buckettest.Get(t, b, "acme/"+blockA+"/meta.json"))
	o, err := b.Stat(t.Context(), "acme/"+blockA+"/meta.json")
	require.NoError(t, err)
	require.Equal(t, "acme/"+blockA+"/meta.json", o.Key)
}

// TestTenantWithOnlyRootBlocksIsListed checks that the tenant appears in listings even if the
// underlying bucket has no directory for it.
func TestTenantWithOnlyRootBlocksIsListed(t *testing.T) {
	inner := bucket.NewInMemory()
	buckettest.Put(t, inner, blockA+"/meta.json", "x")
	b := New(inner, "acme")
	require.Equal(t, []string{"acme/"}, buckettest.Keys(t, b, "", false))
	require.NoError(t, inner.Delete(t.Context(), blockA+"/meta.json"))
	require.Empty(t, buckettest.Keys(t, b, "", false))
}

// TestStoredBlockKeysAreInaccessible checks that blocks cannot be read or written under their
// untranslated keys.
func TestStoredBlockKeysAreInaccessible(t *testing.T) {
	inner := bucket.NewInMemory()
	buckettest.Put(t, inner, blockA+"/index", "x")
	buckettest.Put(t, inner, "acme/"+blockB+"/index", "hidden")
	b := New(inner, "acme")
	for _, key := range []string{blockA + "/index", "acme/" + blockB + "/index"} {
		_, err := b.Get(t.Context(), key)
		require.ErrorIs(t, err, bucket.ErrNotFound)
		_, err = b.GetRange(t.Context(), key, 0, 1)
		require.ErrorIs(t, err, bucket.ErrNotFound)
		_, err = b.Stat(t.Context(), key)
		require.ErrorIs(t, err, bucket.ErrNotFound)
		require.NoError(t, b.Delete(t.Context(), key))
	}
	require.Equal(t, []string{blockA + "/index", "acme/" + blockB + "/index"}, buckettest.Keys(t, inner, "", true))
	require.Equal(t, []string{"acme/" + blockA + "/index"}, buckettest.Keys(t, b, "", true))
	require.ErrorIs(t, b.Put(t.Context(), blockA+"/index", strings.NewReader("y"), 1), bucket.ErrInvalidKey)
	require.ErrorIs(t, b.PutIfAbsent(t.Context(), blockA+"/new", nil), bucket.ErrInvalidKey)
	require.NoError(t, b.Delete(t.Context(), "acme/"+blockA+"/index"))
	require.Equal(t, []string{"acme/" + blockB + "/index"}, buckettest.Keys(t, inner, "", true))
}

// TestListMatchesPlainBucket checks that listings match a plain in-memory bucket for random keys
// and prefixes.
func TestListMatchesPlainBucket(t *testing.T) {
	parts := []string{
		"acme", "acm", "acme0", "acme-", "a", "0", "9", "zz", "~duramen", "debug", blockA, blockB, blockA + "x",
		"01JB2X", "7ZZZZZZZZZZZZZZZZZZZZZZZZZ",
		"meta.json", "chunks", "duramen", "01jb2x0000000000000000000a",
	}
	for seed := range testseed.Each(t, 60) {
		r := rand.New(rand.NewPCG(seed, 1))
		plain, rooted := bucket.NewInMemory(), New(bucket.NewInMemory(), "acme")
		prefixes := map[string]bool{"": true, "a": true, "acme": true, "acme/": true, "acme/0": true, "0": true}
		for range 40 {
			var key []string
			for range 1 + r.IntN(4) {
				key = append(key, parts[r.IntN(len(parts))])
			}
			if r.IntN(2) == 0 {
				key = append([]string{"acme"}, key...)
			}
			name := strings.Join(key, "/")
			if inBlock(name) {
				continue
			}
			buckettest.Put(t, plain, name, name)
			buckettest.Put(t, rooted, name, name)
			for range 3 {
				prefixes[name[:r.IntN(len(name)+1)]] = true
			}
		}
		for prefix := range prefixes {
			for _, recursive := range []bool{false, true} {
				want, got := buckettest.Keys(t, plain, prefix, recursive), buckettest.Keys(t, rooted, prefix, recursive)
				require.Equal(t, want, got, "seed %d, prefix %q, recursive %v", seed, prefix, recursive)
				require.True(t, slices.IsSorted(got))
			}
		}
		for _, key := range buckettest.Keys(t, plain, "", true) {
			require.Equal(t, key, buckettest.Get(t, rooted, key))
		}
	}
}

// TestListPropagatesErrors checks that List returns an error from either underlying listing or from
// any call of the callback.
func TestListPropagatesErrors(t *testing.T) {
	inner := bucket.NewInMemory()
	for i := range 5 {
		buckettest.Put(t, inner, blockA+fmt.Sprintf("/%d", i), "x")
		buckettest.Put(t, inner, fmt.Sprintf("acme/%d", i), "x")
	}
	for _, prefix := range []string{"", "acme/"} {
		for _, recursive := range []bool{false, true} {
			for n := range 2 {
				b := New(faultbucket.New(t, inner, faultbucket.At(n, faultbucket.Before)), "acme")
				err := b.List(t.Context(), prefix, recursive, func(bucket.Object) error { return nil })
				require.ErrorIs(t, err, faultbucket.ErrInjected, "%q %v %d", prefix, recursive, n)
			}
			all := len(buckettest.Keys(t, New(inner, "acme"), prefix, recursive))
			stop := errors.New("stop")
			for n := range all {
				seen := 0
				err := New(inner, "acme").List(t.Context(), prefix, recursive, func(bucket.Object) error {
					if seen++; seen > n {
						return stop
					}
					return nil
				})
				require.ErrorIs(t, err, stop)
			}
		}
	}
}

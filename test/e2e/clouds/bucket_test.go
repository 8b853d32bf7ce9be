package clouds

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/backend"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultproxy"
)

// open creates a bucket and returns a client that connects to address.
func (e emulator) open(t *testing.T, address string) bucket.Bucket {
	t.Helper()
	cfg, err := backend.ParseURL(e.url(address, e.newBucket(t)))
	require.NoError(t, err)
	store, err := backend.New(cfg, "", nil, slog.New(slog.DiscardHandler), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	require.NoError(t, store.Probe(t.Context()))
	return store
}

func TestBucket(t *testing.T) {
	forEachEmulator(t, func(t *testing.T, e emulator) {
		t.Run("acceptance", func(t *testing.T) {
			buckettest.RunAcceptance(t, func(t *testing.T) bucket.Bucket { return e.open(t, e.address) })
		})
		t.Run("upload in parts", func(t *testing.T) { testUploadInParts(t, e) })
		t.Run("listing in pages", func(t *testing.T) { testListingInPages(t, e) })
		t.Run("applied, but an error was returned", func(t *testing.T) { testAppliedWithError(t, e) })
	})
}

func testUploadInParts(t *testing.T, e emulator) {
	const part = 8 << 20
	b := e.open(t, e.address)
	data := make([]byte, 2*part+1)
	_, err := rand.NewChaCha8([32]byte{}).Read(data)
	require.NoError(t, err)

	for _, size := range []int{part - 1, part, 2*part + 1} {
		key := fmt.Sprint(size)
		for _, wrong := range []int{size - 1, size + 1} {
			require.Error(t, b.Put(t.Context(), key, bytes.NewReader(data[:size]), int64(wrong)))
			_, err := b.Stat(t.Context(), key)
			require.ErrorIs(t, err, bucket.ErrNotFound, "a failed upload must leave no object")
		}
		require.NoError(t, b.PutIfAbsent(t.Context(), key, data[:size]))
		require.ErrorIs(t, b.PutIfAbsent(t.Context(), key, data[:size]), bucket.ErrExists)

		want := data[len(data)-size:]
		require.NoError(t, b.Put(t.Context(), key, bytes.NewReader(want), int64(size)))
		require.True(t, bytes.Equal(want, []byte(buckettest.Get(t, b, key))), "content of size %d", size)
	}
}

// testListingInPages lists more objects than fit on one page of Azure. fake-gcs-server returns
// a single page, so a unit test covers the pages of GCS.
func testListingInPages(t *testing.T, e emulator) {
	b := e.open(t, e.address)
	var keys []string
	var puts errgroup.Group
	puts.SetLimit(8)
	for i := range 1010 {
		key := fmt.Sprintf("t/%04d", i)
		keys = append(keys, key)
		puts.Go(func() error { return b.Put(t.Context(), key, http.NoBody, 0) })
	}
	require.NoError(t, puts.Wait())

	require.Equal(t, keys, buckettest.Keys(t, b, "t/", false))
	require.NoError(t, b.Delete(t.Context(), keys[1:100]...))
	require.Equal(t, keys[:1], buckettest.Keys(t, b, "t/00", true))
}

func testAppliedWithError(t *testing.T, e emulator) {
	proxy := faultproxy.Start(t, e.address, nil)
	b := e.open(t, proxy.Address())
	failFirst := func(f faultproxy.Fault) {
		proxy.ClearFaults()
		proxy.SetPlan(func(faultproxy.Request) faultproxy.Fault {
			next := f
			f = faultproxy.Pass()
			return next
		})
	}

	for i, fault := range []faultproxy.Fault{
		faultproxy.Reset(), faultproxy.Close(), faultproxy.Respond(http.StatusInternalServerError, ""),
		faultproxy.Respond(http.StatusServiceUnavailable, ""), faultproxy.Respond(http.StatusTooManyRequests, ""),
	} {
		key, applied := fmt.Sprintf("t/%d", i), faultproxy.Applied(fault)

		// A retry would report the caller's own object as a conflict.
		failFirst(applied)
		err := b.PutIfAbsent(t.Context(), key, []byte("first"))
		require.Error(t, err, fault.Name)
		require.NotErrorIs(t, err, bucket.ErrExists, fault.Name)
		require.Equal(t, 1, proxy.Total(), fault.Name)
		require.Equal(t, "first", buckettest.Get(t, b, key))
		require.ErrorIs(t, b.PutIfAbsent(t.Context(), key, []byte("other")), bucket.ErrExists)

		// All other operations are retried.
		failFirst(applied)
		buckettest.Put(t, b, key, "second")
		failFirst(applied)
		require.Equal(t, "second", buckettest.Get(t, b, key))
		failFirst(applied)
		require.Equal(t, []string{key}, buckettest.Keys(t, b, "", true))
		failFirst(applied)
		require.NoError(t, b.Delete(t.Context(), key))
		require.Equal(t, 2, proxy.Total(), fault.Name)
	}

	buckettest.Put(t, b, "cut", "0123456789")
	failFirst(faultproxy.Cut(0.5, faultproxy.Close()))
	r, err := b.Get(t.Context(), "cut")
	require.NoError(t, err)
	_, err = io.ReadAll(r)
	require.Error(t, err, "a truncated download must not look complete")
	require.NoError(t, r.Close())
}

package countbucket_test

import (
	"context"
	"errors"
	"io"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/countbucket"
	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestBucketAcceptance(t *testing.T) {
	buckettest.RunAcceptance(t, func(*testing.T) bucket.Bucket { return countbucket.New(bucket.NewInMemory()) })
}

func read(t *testing.T, b bucket.Bucket, key string, off, length int64) {
	t.Helper()
	r, err := b.GetRange(t.Context(), key, off, length)
	require.NoError(t, err)
	_, err = io.ReadAll(r)
	require.NoError(t, err)
	require.NoError(t, r.Close())
}

func TestCountsOperationsAndBytes(t *testing.T) {
	const object = "t/01ARZ3NDEKTSV4RRFFQ69G5FAV/chunks/000001"
	b := countbucket.New(bucket.NewInMemory())
	buckettest.Put(t, b, object, "0123456789")
	require.Equal(t, int64(10), b.Ops().Bytes())
	b.Reset()
	require.Empty(t, b.Ops())

	read(t, b, object, 2, 3)
	read(t, b, object, 8, 5) // extends past the end of the object
	_, err := b.Stat(t.Context(), object)
	require.NoError(t, err)
	_, err = b.Get(t.Context(), "t/none")
	require.ErrorIs(t, err, bucket.ErrNotFound)

	ops := b.Ops()
	require.Len(t, ops, 4)
	require.Equal(t, "t/01ARZ3NDEKTSV4RRFFQ69G5FAV", ops[0].Block())
	require.Equal(t, int64(2), ops[0].Offset)
	require.Equal(t, int64(5), ops.Bytes())
	require.True(t, ops[3].Failed)
	require.Equal(t, 4, ops.Waves(), "sequential operations must be separate waves: %s", ops)
	require.Equal(t, 1, b.PeakInFlight())
}

// TestWavesInFakeTime checks that concurrent operations form one wave, that dependent operations
// form the next wave, and that each wave takes one latency of fake time.
func TestWavesInFakeTime(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := countbucket.New(bucket.NewInMemory())
		buckettest.Put(t, b, "t/a", "a")
		b.Reset()
		b.SetLatency(40 * time.Millisecond)
		begin := time.Now()
		for range 3 {
			var together sync.WaitGroup
			for range 5 {
				together.Go(func() { read(t, b, "t/a", 0, 1) })
			}
			together.Wait()
		}
		require.Equal(t, 120*time.Millisecond, time.Since(begin))
		require.Equal(t, 3, b.Ops().Waves())
		require.Len(t, b.Ops(), 15)
		require.Equal(t, 5, b.PeakInFlight())
	})
}

// TestOperationEndsWithLastByte checks that a range read ends before its body is closed, because
// the caller may act on the data as soon as it has all bytes.
func TestOperationEndsWithLastByte(t *testing.T) {
	b := countbucket.New(bucket.NewInMemory())
	buckettest.Put(t, b, "t/a", "abc")
	b.Reset()
	first, err := b.GetRange(t.Context(), "t/a", 0, 2)
	require.NoError(t, err)
	_, err = io.ReadFull(first, make([]byte, 1))
	require.NoError(t, err)
	require.Zero(t, b.Ops()[0].Ended)
	_, err = io.ReadFull(first, make([]byte, 1))
	require.NoError(t, err)
	read(t, b, "t/a", 0, 1)
	require.NoError(t, first.Close())
	require.Equal(t, 2, b.Ops().Waves())
}

func TestOpenBodyCountsAsInFlight(t *testing.T) {
	b := countbucket.New(bucket.NewInMemory())
	buckettest.Put(t, b, "t/a", "abc")
	b.Reset()
	open, err := b.Get(t.Context(), "t/a")
	require.NoError(t, err)
	b.Reset()
	require.Len(t, b.Ops(), 1, "Reset must keep operations that are in flight")
	read(t, b, "t/a", 0, 1)
	require.Equal(t, 1, b.Ops().Waves())
	require.Equal(t, 2, b.PeakInFlight())
	require.NoError(t, open.Close())
}

func TestContextCancellationInterruptsLatency(t *testing.T) {
	b := countbucket.New(bucket.NewInMemory())
	b.SetLatency(time.Hour)
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errors.New("enough"))
	_, err := b.Get(ctx, "t/a")
	require.ErrorIs(t, err, context.Canceled)
	require.True(t, b.Ops()[0].Failed)
}

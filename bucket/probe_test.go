package bucket_test

import (
	"bytes"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faketime"
	"github.com/duramendb/duramen/test/faultbucket"
)

// unconditional is a bucket whose PutIfAbsent overwrites existing objects, as several S3-compatible
// stores do.
type unconditional struct{ bucket.Bucket }

func (b unconditional) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	return b.Put(ctx, key, bytes.NewReader(data), int64(len(data)))
}

func TestProbeDetectsMissingConditionalPut(t *testing.T) {
	inner := bucket.NewInMemory()
	require.ErrorIs(t, bucket.Probe(t.Context(), unconditional{inner}), bucket.ErrUnconditional)
	require.Empty(t, buckettest.Keys(t, inner, "", true))
}

func TestProbeIsInconclusiveOnRequestFailure(t *testing.T) {
	for _, fault := range []faultbucket.Fault{faultbucket.Before, faultbucket.After} {
		for n := range 2 {
			err := bucket.Probe(t.Context(), faultbucket.New(t, bucket.NewInMemory(), faultbucket.At(n, fault)))
			require.ErrorIs(t, err, faultbucket.ErrInjected)
			require.NotErrorIs(t, err, bucket.ErrUnconditional)
		}
		err := bucket.Probe(t.Context(), faultbucket.New(t, bucket.NewInMemory(), faultbucket.On("Delete", fault)))
		require.NoError(t, err, "a failed cleanup must not fail the probe")
	}
}

// checkThenWrite is a bucket that checks the condition of a put some time before it writes.
type checkThenWrite struct{ bucket.Bucket }

func (b checkThenWrite) PutIfAbsent(ctx context.Context, key string, data []byte) error {
	if _, err := b.Stat(ctx, key); err == nil {
		return bucket.ErrExists
	}
	time.Sleep(time.Millisecond)
	return unconditional(b).PutIfAbsent(ctx, key, data)
}

func TestProbeDetectsConditionalPutThatIsNotAtomic(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		inner := bucket.NewInMemory()
		require.ErrorIs(t, bucket.Probe(t.Context(), checkThenWrite{inner}), bucket.ErrUnconditional)
		require.Empty(t, buckettest.Keys(t, inner, "", true))
	})
}

func TestProbeToleratesThrottledWriters(t *testing.T) {
	faulty := faultbucket.New(t, bucket.NewInMemory(), faultbucket.At(5, faultbucket.Before))
	require.NoError(t, bucket.Probe(t.Context(), faulty))
}

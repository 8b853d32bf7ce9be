package bucket

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/faketime"
)

type putCounter struct {
	Bucket

	puts int
	err  error
}

func (b *putCounter) Put(ctx context.Context, key string, r io.Reader, size int64) error {
	b.puts++
	if b.err != nil {
		return b.err
	}
	return b.Bucket.Put(ctx, key, r, size)
}

func TestWriteCheckThrottlesOnlySuccessfulWrites(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		b := &putCounter{Bucket: NewInMemory(), err: errors.New("read-only")}
		check := NewWriteCheck(b)
		require.NoError(t, check.Run(t.Context()))
		time.Sleep(CheckInterval)
		require.ErrorIs(t, check.Run(t.Context()), b.err)

		b.err = nil
		for range 3 {
			require.NoError(t, check.Run(t.Context()))
		}
		require.Equal(t, 2, b.puts)
		leftBehind := func(o Object) error { return errors.New("left behind: " + o.Key) }
		require.NoError(t, b.List(t.Context(), "", true, leftBehind))
	})
}

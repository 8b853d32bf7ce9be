package bucket_test

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/bucket/buckettest"
	"github.com/duramendb/duramen/test/faultbucket"
)

func TestGateOpensAfterFirstSuccessfulProbe(t *testing.T) {
	inner := bucket.NewInMemory()
	faulty := faultbucket.New(t, inner, faultbucket.On("PutIfAbsent", faultbucket.Before))
	g := bucket.NewGate(faulty, false, slog.New(slog.DiscardHandler))
	require.ErrorIs(t, g.Probe(t.Context()), faultbucket.ErrInjected)
	require.ErrorIs(t, g.PutIfAbsent(t.Context(), "key", nil), faultbucket.ErrInjected)

	faulty.SetPlan(nil)
	require.NoError(t, g.PutIfAbsent(t.Context(), "key", nil))
	require.ErrorIs(t, g.PutIfAbsent(t.Context(), "key", nil), bucket.ErrExists)
	before := len(faulty.Ops())
	require.NoError(t, g.Probe(t.Context()))
	require.Len(t, faulty.Ops(), before, "an open gate must not probe again")
	require.Equal(t, []string{"key"}, buckettest.Keys(t, inner, "", true))
}

func TestGateStaysClosedWithoutConditionalPut(t *testing.T) {
	inner := bucket.NewInMemory()
	g := bucket.NewGate(unconditional{inner}, false, slog.New(slog.DiscardHandler))
	require.ErrorIs(t, g.PutIfAbsent(t.Context(), "key", nil), bucket.ErrUnconditional)
	require.Empty(t, buckettest.Keys(t, inner, "", true))
}

// TestGateEmulatesPutIfAbsentForSingleWriter checks that the gate prevents concurrent goroutines
// from overwriting a key on a store without conditional puts. The gate must log exactly one
// warning.
func TestGateEmulatesPutIfAbsentForSingleWriter(t *testing.T) {
	var log bytes.Buffer
	inner := bucket.NewInMemory()
	g := bucket.NewGate(unconditional{inner}, true, slog.New(slog.NewTextHandler(&log, nil)))
	require.NoError(t, g.Probe(t.Context()))
	for round := range 20 {
		var won atomic.Int32
		var wg sync.WaitGroup
		key := fmt.Sprintf("key-%d", round)
		for i := range 4 {
			wg.Go(func() {
				err := g.PutIfAbsent(t.Context(), key, fmt.Append(nil, i))
				if err == nil {
					won.Add(1)
					return
				}
				if !errors.Is(err, bucket.ErrExists) {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		require.EqualValues(t, 1, won.Load())
	}
	require.Equal(t, 1, strings.Count(log.String(), "level=WARN"), log.String())
}

// TestGateDoesNotWriteIfStatFails checks that the emulated PutIfAbsent writes nothing if it cannot
// determine whether the key exists.
func TestGateDoesNotWriteIfStatFails(t *testing.T) {
	inner := bucket.NewInMemory()
	faulty := faultbucket.New(t, unconditional{inner}, nil)
	g := bucket.NewGate(faulty, true, slog.New(slog.DiscardHandler))
	require.NoError(t, g.Probe(t.Context()))
	faulty.SetPlan(faultbucket.On("Stat", faultbucket.Before))
	require.ErrorIs(t, g.PutIfAbsent(t.Context(), "key", nil), faultbucket.ErrInjected)
	require.Empty(t, buckettest.Keys(t, inner, "", true))
}

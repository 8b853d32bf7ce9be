package ingester

import (
	"runtime"
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestGCPercentIsRestoredByTheLastUser checks that the GC percentage is lowered from the first
// begin until the last end, and only on a large heap.
func TestGCPercentIsRestoredByTheLastUser(t *testing.T) {
	t.Setenv("GOGC", "")
	percent := func() int {
		now := debug.SetGCPercent(100)
		debug.SetGCPercent(now)
		return now
	}
	usual := percent()
	var s gcLimiter
	s.begin()()
	require.Equal(t, usual, percent(), "the heap is small")

	large := make([]byte, gcMinHeap)
	runtime.GC()
	first := s.begin()
	second := s.begin()
	first()
	require.Equal(t, gcPercent, percent())
	second()
	require.Equal(t, usual, percent())
	runtime.KeepAlive(large)

	t.Setenv("GOGC", "100")
	defer s.begin()()
	require.Equal(t, usual, percent(), "an explicit GOGC must be respected")
}

func TestFixedMemoryOfTSDBsGetsNoGarbageReserve(t *testing.T) {
	const live = 2500 * tsdbBaseBytes
	require.Equal(t, defaultGCPercent, gcPercentFor(live, 10, false, false))
	require.Equal(t, 50, gcPercentFor(live, 1250, false, false))
	require.Equal(t, minGCPercent, gcPercentFor(live, 5000, true, false))
}

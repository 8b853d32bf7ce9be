package ingester

import (
	"os"
	"runtime/debug"
	runtimemetrics "runtime/metrics"
	"sync"
)

const (
	// gcPercent is the GOGC value during head compactions and uploads. A flush produces 2.7 KB of
	// garbage per series, which would double the heap with Go's default of 100.
	gcPercent = 35
	// gcMinHeap is the minimum live heap for which gcPercent applies. On a smaller heap, the extra
	// collections would slow down queries for little gain.
	gcMinHeap = 256 << 20
)

// gcLimiter reduces the peak memory of head compactions and uploads by running the garbage
// collector more often. It does nothing if the GOGC environment variable is set. It is safe for
// concurrent use.
type gcLimiter struct {
	mu       sync.Mutex
	users    int
	previous int // GC percentage to restore, or 0 if it is unchanged
}

// begin makes the garbage collector run more often, to reduce peak memory. The caller must call the
// returned function exactly once. The previous GC setting is restored once all concurrent callers
// have called theirs.
func (t *gcLimiter) begin() (end func()) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.users++; t.users == 1 && os.Getenv("GOGC") == "" {
		live := []runtimemetrics.Sample{{Name: "/gc/heap/live:bytes"}}
		if runtimemetrics.Read(live); live[0].Value.Uint64() >= gcMinHeap {
			t.previous = debug.SetGCPercent(gcPercent)
		}
	}
	return t.end
}

func (t *gcLimiter) end() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.users--; t.users == 0 && t.previous != 0 {
		debug.SetGCPercent(t.previous)
		t.previous = 0
	}
}

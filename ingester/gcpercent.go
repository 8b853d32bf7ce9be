package ingester

import (
	"cmp"
	"os"
	"runtime/debug"
	runtimemetrics "runtime/metrics"
	"sync"
)

const (
	defaultGCPercent = 100
	// gcPercent is the GOGC value during head compactions and uploads. A flush produces 2.7 KB of
	// garbage per series, which would double the heap with Go's default.
	gcPercent = 35
	// minGCPercent bounds the CPU time of the collector if the heap consists mostly of small tenants.
	minGCPercent = 20
	// startFactor multiplies GOGC during the replay at startup, whose allocations mostly stay live.
	startFactor = 3
	// gcMinHeap is the minimum live heap for which GOGC is lowered. On a smaller heap, the extra
	// collections would slow down queries for little gain.
	gcMinHeap = 256 << 20
	// tsdbBaseBytes is the memory of an open TSDB without its series.
	tsdbBaseBytes = 400 << 10
)

// gcLimiter reduces peak memory by running the garbage collector more often. It does nothing if the GOGC
// environment variable is set. It is safe for concurrent use.
//
// By default, Go reserves as much memory for garbage as the live heap has. The fixed memory of each TSDB produces
// no garbage, so gcLimiter takes it out of that reserve. It also lowers the reserve during compactions and uploads.
type gcLimiter struct {
	mu           sync.Mutex
	users, tsdbs int
	starting     bool
	applied      int // 0 until the percentage is changed
}

// begin lowers the percentage until the caller calls end, which it must do exactly once.
func (g *gcLimiter) begin() (end func()) {
	g.update(1, 0)
	return func() { g.update(-1, 0) }
}

// setStarting marks the beginning and the end of the startup.
func (g *gcLimiter) setStarting(starting bool) {
	g.mu.Lock()
	g.starting = starting
	g.mu.Unlock()
	g.update(0, 0)
}

// update adds to the numbers of users and open TSDBs, and sets the percentage for the current heap.
func (g *gcLimiter) update(users, tsdbs int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.users, g.tsdbs = g.users+users, g.tsdbs+tsdbs

	live := []runtimemetrics.Sample{{Name: "/gc/heap/live:bytes"}}
	runtimemetrics.Read(live)
	percent := gcPercentFor(live[0].Value.Uint64(), g.tsdbs, g.users > 0, g.starting)
	if percent != cmp.Or(g.applied, defaultGCPercent) && os.Getenv("GOGC") == "" {
		g.applied = percent
		debug.SetGCPercent(percent)
	}
}

func gcPercentFor(live uint64, tsdbs int, compacting, starting bool) int {
	// Each change stops the world, so the steps are coarse.
	percent := max(minGCPercent, defaultGCPercent-int(10*float64(tsdbs)*tsdbBaseBytes/float64(max(live, 1)))*10)
	switch {
	case starting:
		return max(defaultGCPercent, startFactor*percent)
	case live < gcMinHeap:
		return defaultGCPercent
	case compacting:
		return min(percent, gcPercent)
	default:
		return percent
	}
}

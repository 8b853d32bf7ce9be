package distributor

import (
	"sync"
	"time"
)

// countedBytesPerSecond bounds the compressed bytes of a tenant's rate-limited requests that are
// decoded each second.
const countedBytesPerSecond = 1 << 20

// floodGuard bounds the cost of a tenant that is above its rate limit. It is safe for concurrent use.
//
// A rejected request must be decoded to count its samples, which costs CPU and memory that all tenants
// share. Beyond countedBytesPerSecond, requests are rejected unread and their samples are estimated.
type floodGuard struct {
	mu     sync.Mutex
	second int64 // since the Unix epoch
	// bytes and samples are the totals of the rejected requests that were decoded in that second.
	bytes, samples int64
}

// add records a rejected request that was decoded.
func (g *floodGuard) add(bytes, samples int, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Unix() != g.second {
		g.second, g.bytes, g.samples = now.Unix(), 0, 0
	}
	g.bytes += int64(bytes)
	g.samples += int64(samples)
}

// estimate returns the probable number of samples in a request of the given compressed size, which
// may be unknown (-1). It returns false if the request may still be decoded.
func (g *floodGuard) estimate(bytes int64, now time.Time) (samples int, exceeded bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Unix() != g.second || g.bytes < countedBytesPerSecond {
		return 0, false
	}
	return int(min(max(bytes, 0), hardMaxRequestBytes) * g.samples / g.bytes), true
}

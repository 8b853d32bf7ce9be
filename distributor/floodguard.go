package distributor

import (
	"sync"
	"time"
)

// countedBytesPerSecond limits the work spent on a tenant that is above its rate limit. The
// distributor decodes the tenant's rejected requests only to count the discarded samples. It
// decodes at most this many compressed bytes per second for that purpose.
const countedBytesPerSecond = 1 << 20

// typicalSampleBytes is the approximate compressed size of a sample with Kubernetes labels in remote write.
const typicalSampleBytes = 50

// floodGuard limits the CPU and memory that a tenant above its rate limit can consume. It is safe
// for concurrent use.
//
// Rejected requests are normally still decoded, so that metrics can count their samples. Once a
// tenant's rejected requests exceed countedBytesPerSecond, further requests are rejected without
// being read, and their number of samples is estimated.
type floodGuard struct {
	mu     sync.Mutex
	second int64 // since the Unix epoch
	// bytes and samples are the totals of the rejected requests that were decoded in that second.
	bytes, samples int64
	pausedUntil    time.Time // see pause
}

// pause extends by d the time in which no rate-limited request is decoded. It is called for expensive
// bodies, whose compressed size does not reflect their cost.
func (g *floodGuard) pause(now time.Time, d time.Duration) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.pausedUntil.Before(now) {
		g.pausedUntil = now
	}
	g.pausedUntil = g.pausedUntil.Add(d)
}

// add records the compressed size and the number of samples of a rate-limited request. The totals
// are used to estimate the samples of further requests without decoding them.
func (g *floodGuard) add(bytes, samples int, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Unix() != g.second {
		g.second, g.bytes, g.samples = now.Unix(), 0, 0
	}
	g.bytes += int64(bytes)
	g.samples += int64(samples)
}

// estimate guesses the number of samples in a rate-limited request from its compressed size (-1 if
// unknown), so that a flood of rejected requests need not be decoded.
//
// It guesses only during a pause or above the per-second limit on decoded bytes, and then
// returns the guess and true. Otherwise it returns 0 and false, and the caller must decode
// the request to count the samples exactly.
func (g *floodGuard) estimate(bytes int64, now time.Time) (samples int, exceeded bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	flooding := now.Unix() == g.second && g.bytes >= countedBytesPerSecond
	paused := now.Before(g.pausedUntil)
	if !flooding && !paused {
		return 0, false
	}

	bytes = min(max(bytes, 0), hardMaxRequestBytes)
	// During a pause, the totals are missing or describe the unusual body that has caused the pause.
	guess := bytes / typicalSampleBytes
	if !paused && g.samples > 0 {
		guess = bytes * g.samples / g.bytes
	}
	return int(max(guess, 1)), true // Every rejection must appear in the metrics.
}

package bucket

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"
)

// slowRequest is the duration from which a request for a small object counts as slow. A query needs several
// requests in sequence.
const slowRequest = 2 * time.Second

// LatencyCheck detects a bucket that responds slowly. It sends its own requests only after it has observed a slow
// one, because requests are billed. The zero value is ready to use. It is safe for concurrent use.
type LatencyCheck struct{ suspected atomic.Bool }

// Observe records the duration of a successful request for a small object.
func (c *LatencyCheck) Observe(took time.Duration) {
	if took >= slowRequest {
		c.suspected.Store(true)
	}
}

// Run returns an error while b is slow. It ignores fast failures, which the other checks of the bucket report.
func (c *LatencyCheck) Run(ctx context.Context, b Bucket) error {
	if !c.suspected.Load() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, slowRequest)
	defer cancel()
	_, _ = b.Stat(ctx, probePrefix+"latency") // The object does not exist.
	if ctx.Err() != nil {
		return fmt.Errorf("%s is slow: a request for a small object takes more than %s", b.Name(), slowRequest)
	}
	c.suspected.Store(false)
	return nil
}

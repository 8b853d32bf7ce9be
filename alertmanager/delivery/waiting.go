package delivery

import (
	"sync"
	"time"
)

// waitClock measures the time during which at least one goroutine waits for the network. The remainder of an
// attempt is computation, also in libraries whose cost cannot be estimated. It is safe for concurrent use.
type waitClock struct {
	mu      sync.Mutex
	waiters int
	changed time.Time
	waited  time.Duration
}

// add changes the number of waiting goroutines, and returns the time waited so far.
func (c *waitClock) add(waiters int) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if c.waiters > 0 {
		c.waited += now.Sub(c.changed)
	}
	c.waiters, c.changed = c.waiters+waiters, now
	return c.waited
}

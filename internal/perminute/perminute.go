// Package perminute measures the current rate of events, such as the samples that a tenant writes.
// A Counter counts events per wall-clock minute and remembers only the current and the previous
// minute. It needs no background goroutine, because the caller passes in the time.
package perminute

import (
	"sync"
	"time"
)

// Counter counts events per wall-clock minute. The zero value is ready to use, and it is safe for
// concurrent use.
type Counter struct {
	mu       sync.Mutex
	minute   int64 // the minute that current belongs to, counted from the Unix epoch
	current  int
	previous int
	last     time.Time
}

// Add counts n events and returns the event rate and the time of the latest event. The rate is the
// average of the previous minute, or of the current minute so far if the previous minute had no
// events. Pass n = 0 to read the values without counting.
func (c *Counter) Add(n int, now time.Time) (perSecond float64, last time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if minute := now.Unix() / 60; minute != c.minute {
		c.previous = 0
		if minute == c.minute+1 {
			c.previous = c.current
		}
		c.minute, c.current = minute, 0
	}

	if n > 0 {
		c.current, c.last = c.current+n, now
	}

	if c.previous > 0 {
		return float64(c.previous) / 60, c.last
	}
	return float64(c.current) / max(1, float64(now.Unix()%60)), c.last
}

// Minute returns the number of events in the previous minute, or in the current minute if the
// previous minute had none. It also returns the time of the latest event.
func (c *Counter) Minute(now time.Time) (n int, last time.Time) {
	c.Add(0, now)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.previous > 0 {
		return c.previous, c.last
	}
	return c.current, c.last
}

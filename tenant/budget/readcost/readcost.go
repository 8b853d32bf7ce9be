// Package readcost tracks the resource usage of a running query: counts of series, samples and
// bytes, and the time spent working and waiting. New attaches a Cost to the query's context, and
// code that reads data for the query gets it with Of and adds to it. If the context has no Cost,
// recording does nothing. The package enforces no limits. Package querier/activity reports the
// numbers.
package readcost

import (
	"context"
	"sync"
	"sync/atomic"
	"time"
)

// Counter identifies one of the resource usage counters that are kept for each query.
type Counter int

// The counters of a Cost. Their numbers are sent between queriers, so a new counter must be added at the end.
const (
	Series         Counter = iota // Series selected.
	Samples                       // Samples decoded.
	Blocks                        // Blocks that the query's selectors must read.
	BlocksRead                    // Blocks whose matching series have been determined.
	BucketRequests                // Bucket requests by this process, including failed ones.
	BucketBytes                   // Bytes received from the bucket.
	CachedBytes                   // Bytes read from the disk cache instead of the bucket.
	CachedPages                   // Series index pages found in the memory cache.
	ReceivedBytes                 // Bytes received from ingesters and store-gateways.
	Pieces                        // Pieces of a split query that have been evaluated.
	numCounters
)

// WaitReason identifies the resource or component that a query is waiting for.
type WaitReason int

// The reasons for which a query can wait.
const (
	NotWaiting      WaitReason = iota
	ConcurrencySlot            // A query concurrency slot.
	Ingesters                  // Ingesters in other processes.
	BlocksReady                // Series and chunks from blocks.
	Evaluation                 // Evaluation by other goroutines of the same query.
	Client                     // The client that reads the response.
	numWaitReasons
)

// Cost accumulates the resource usage of one query. It is safe for concurrent use. All methods can
// be called on a nil *Cost, and then do nothing.
type Cost struct {
	counts [numCounters]atomic.Int64

	mu      sync.Mutex
	waiting WaitReason
	since   time.Time                     // Start of the current wait.
	waited  [numWaitReasons]time.Duration // Total duration of finished waits, by reason.
	workers int
	// worked is the total duration of finished work, minus the start time of each active worker
	// relative to began. Adding workers times the time since began gives the total work time so
	// far.
	worked time.Duration
	began  time.Time

	onWait atomic.Pointer[func()]
}

type key struct{}

// New starts tracking the resource usage of one query. It returns the Cost that accumulates the
// usage, and a context that carries this Cost.
func New(ctx context.Context) (context.Context, *Cost) {
	c := &Cost{began: time.Now()}
	return context.WithValue(ctx, key{}, c), c
}

// Of returns the Cost in ctx, which accumulates the read statistics of the current query. It
// returns nil if ctx has no Cost.
func Of(ctx context.Context) *Cost {
	c, _ := ctx.Value(key{}).(*Cost)
	return c
}

// Add increases a counter by n.
func (c *Cost) Add(f Counter, n int64) {
	if c != nil {
		c.counts[f].Add(n)
	}
}

// Count returns the current value of a counter.
func (c *Cost) Count(f Counter) int64 {
	if c == nil {
		return 0
	}
	return c.counts[f].Load()
}

// OnWait sets a function that each call of Wait runs first. It must be safe for concurrent use.
func (c *Cost) OnWait(f func()) {
	if c != nil {
		c.onWait.Store(&f)
	}
}

// Wait records that the query's main goroutine starts to wait for the given reason. The caller must
// call the returned function when the wait ends. The time in between counts as wait time, not as
// work time. A nested call to Wait is ignored.
func (c *Cost) Wait(on WaitReason) (end func()) {
	if c == nil {
		return func() {}
	}
	if f := c.onWait.Load(); f != nil {
		(*f)()
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.waiting != NotWaiting {
		return func() {}
	}

	c.waiting, c.since = on, time.Now()
	works := c.workers > 0
	if works {
		c.addWorkers(-1, c.since)
	}

	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		now := time.Now()
		c.waited[on] += now.Sub(c.since)
		c.waiting = NotWaiting
		if works {
			c.addWorkers(1, now)
		}
	}
}

// Work starts measuring the time that a goroutine spends working on the query. The caller must call
// the returned function when that work ends.
func (c *Cost) Work() (end func()) {
	if c == nil {
		return func() {}
	}
	change := func(by int) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.addWorkers(by, time.Now())
	}
	change(1)
	return func() { change(-1) }
}

// addWorkers adds delta to the number of goroutines that are working on the query, and updates the
// accounting of their working time. The caller must hold c.mu.
func (c *Cost) addWorkers(delta int, now time.Time) {
	c.workers += delta
	c.worked -= time.Duration(delta) * now.Sub(c.began)
}

// Times is a snapshot of how long a query has spent waiting and working, and of what it is
// currently waiting for.
type Times struct {
	Total   time.Duration // Time since New was called.
	Waiting WaitReason
	Waited  [numWaitReasons]time.Duration
	// Worked is the sum of the time that all goroutines worked for the query. It equals CPU time if
	// each goroutine had its own core.
	Worked time.Duration
}

// Times returns how long the query has worked and waited so far, including work and waits that are
// still in progress.
func (c *Cost) Times() (t Times) {
	if c == nil {
		return t
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	t = Times{now.Sub(c.began), c.waiting, c.waited, c.worked + time.Duration(c.workers)*now.Sub(c.began)}
	if c.waiting != NotWaiting {
		t.Waited[c.waiting] += now.Sub(c.since)
	}
	return t
}

// Totals is the resource usage of one piece of a split query.
type Totals struct {
	Counts []int64 // indexed by Counter
	Worked time.Duration
}

// Totals returns the usage so far.
func (c *Cost) Totals() Totals {
	t := Totals{Worked: c.Times().Worked}
	for f := range numCounters {
		t.Counts = append(t.Counts, c.Count(f))
	}
	return t
}

// Merge adds t to c. It ignores counters that only a newer release has.
func (c *Cost) Merge(t Totals) {
	if c == nil {
		return
	}
	for f := range min(numCounters, Counter(len(t.Counts))) {
		c.Add(f, t.Counts[f])
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.worked += t.Worked
}

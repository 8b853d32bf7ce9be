// Package admission divides a scarce resource of a process, such as concurrency slots or memory,
// fairly among tenants. New creates one Semaphore per resource, and Semaphore.Acquire reserves a
// part of it. The owner of the resource configures the limits and builds the error messages for
// clients.
//
// To avoid deadlocks, a request that needs several resources must acquire them in the following
// order. It may release them in any order.
//
//  1. A remote read slot.
//  2. A query slot or a large-query slot. A query releases the former before it waits for the
//     latter.
//  3. A CPU core, while the query evaluates series that it has already listed and read. A
//     cores.Turn is exempt from this order, because it expires.
//  4. A read slot of an ingester.
//  5. Memory for the chunks that the request reads.
//
// A request must never wait for a semaphore that it already holds a part of. Two such requests
// could wait for each other, and in a process that runs all roles, a request could wait for itself.
// Use Semaphore.TryAcquire or a Lease in that case.
package admission

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// slowReserve keeps 1/4 of a semaphore's capacity unavailable to slow requests, so that they cannot
// block all other requests. A request is slow if it depends on a service that may hang, such as
// object storage. See Request.Slow.
const slowReserve = 4

// Config sets the capacity of a Semaphore and the order in which it serves waiting requests.
type Config struct {
	// Capacity is the maximum total weight that all requests may hold at the same time. It must be
	// at least 1.
	Capacity int64
	// Reserve is the part of Capacity that only light users of the semaphore may take: tenants that
	// hold nothing yet, or that would hold at most Reserve including the new request. It keeps a
	// tenant's first request from waiting for the long requests of another tenant. It must be less
	// than Capacity.
	Reserve int64
	// TenantCapacity is the maximum total weight that one tenant may hold. A tenant's only request
	// may exceed it. Zero means no limit.
	TenantCapacity int64
	// LeastHeldFirst serves the waiting tenant that currently holds the least weight first. Use it
	// for concurrency slots, which have equal weights and are held for a long time. If it is false,
	// waiting tenants receive the same total weight over time, which suits requests with different
	// weights.
	LeastHeldFirst bool
	// MaxWaiting returns the maximum number of queued requests for a tenant. A nil function or a
	// result of 0 means no limit.
	MaxWaiting func(tenant string) int

	// Held tracks the total weight in use, and Waiting tracks the number of queued requests.
	// WaitSeconds observes the queue time of each request that was granted or canceled. Each of the
	// three may be nil.
	Held, Waiting prometheus.Gauge
	WaitSeconds   prometheus.Observer
}

// QueueFullError is returned by Acquire if the tenant already has as many queued requests as
// Config.MaxWaiting allows.
type QueueFullError struct{ Waiting, Limit int }

func (e *QueueFullError) Error() string {
	return fmt.Sprintf("queue is full: the tenant has %d queued requests (limit: %d)", e.Waiting, e.Limit)
}

// Request describes the capacity that a caller wants to acquire from a Semaphore.
type Request struct {
	Tenant string
	// Weight is the amount of capacity to acquire. It is clamped to the range from 1 to the
	// capacity available to the request.
	Weight int64
	// Slow marks a request that depends on a service that may hang, such as object storage. Slow
	// requests together hold at most 75% of the capacity, so that other requests can still proceed.
	Slow bool
}

// Semaphore is a weighted semaphore that is fair across tenants. If there is not enough free
// capacity, requests are queued per tenant and the tenants are served in rotation. A long queue of
// one tenant therefore delays another tenant's first request by one rotation, not by the whole
// queue.
//
// Within a tenant, requests are served in arrival order, so small requests cannot starve a large
// request. A Semaphore is safe for concurrent use and starts no goroutines.
type Semaphore struct {
	cfg               Config
	capacity, reserve [classes]int64

	mu          sync.Mutex
	held        [classes]int64
	waiting     int
	tenants     map[string]*tenant // tenants that hold capacity or have queued requests
	spare       *tenant            // state of the last tenant that became idle, for reuse; may be nil
	arrivals    uint64
	virtualTime int64 // highest tenant.virtualTime at which a request was granted
}

// These constants are the request classes, each with its own capacity limit. Every request counts
// against the limit of anyRequest. Requests that are marked as slow (Request.Slow) also count
// against the smaller limit of slowRequest.
const (
	anyRequest = iota
	slowRequest
	classes
)

// tenant is the semaphore's state for one tenant: how much of the semaphore the tenant holds, and
// which of its requests are waiting.
type tenant struct {
	held    [classes]int64
	waiting [classes][]*waiter // in arrival order
	// virtualTime orders tenants for fair queuing: the lowest value is served first. It starts at
	// the semaphore's virtualTime and grows by the weight of each granted request.
	virtualTime int64
}

// waiter is a queued request.
type waiter struct {
	arrival uint64
	weight  int64
	granted chan struct{} // closed with Semaphore.mu held
}

// New returns a Semaphore whose whole capacity is free.
func New(cfg Config) *Semaphore {
	cfg.Held = cmp.Or(cfg.Held, prometheus.NewGauge(prometheus.GaugeOpts{}))
	cfg.Waiting = cmp.Or(cfg.Waiting, prometheus.NewGauge(prometheus.GaugeOpts{}))
	if cfg.WaitSeconds == nil {
		cfg.WaitSeconds = prometheus.ObserverFunc(func(float64) {})
	}

	return &Semaphore{
		cfg: cfg, tenants: map[string]*tenant{},
		capacity: [classes]int64{cfg.Capacity, cfg.Capacity - cfg.Capacity/slowReserve},
		reserve:  [classes]int64{cfg.Reserve, max(cfg.Reserve*(slowReserve-1)/slowReserve, min(cfg.Reserve, 1))},
	}
}

// Acquire blocks until the requested capacity is granted or ctx is done. On success, the caller
// must call release, which is idempotent. Otherwise Acquire returns ctx.Err() or a *QueueFullError.
// If the capacity is available immediately, Acquire succeeds even if ctx is already done.
func (s *Semaphore) Acquire(ctx context.Context, r Request) (release func(), err error) {
	class, weight := s.classify(r)
	w, err := s.acquireOrEnqueue(r.Tenant, class, weight)
	if err != nil {
		return nil, err
	}
	if w == nil {
		s.cfg.WaitSeconds.Observe(0)
		return s.releaser(r.Tenant, class, weight), nil
	}

	start := time.Now()
	select {
	case <-w.granted:
	case <-ctx.Done():
		if s.withdraw(r.Tenant, class, w) {
			err = ctx.Err()
		}
	}

	s.cfg.WaitSeconds.Observe(time.Since(start).Seconds())
	if err != nil {
		return nil, err
	}
	return s.releaser(r.Tenant, class, weight), nil
}

// TryAcquire is like Acquire but never blocks. It fails if the capacity is not free or if any
// request is queued. Callers that already hold a part of the semaphore must use TryAcquire to avoid
// a deadlock.
func (s *Semaphore) TryAcquire(r Request) (release func(), ok bool) {
	class, weight := s.classify(r)
	if !s.tryTake(r.Tenant, class, weight) {
		return nil, false
	}
	return s.releaser(r.Tenant, class, weight), true
}

// Withhold makes weight unavailable to further requests, even if it is in use. A negative weight returns it.
func (s *Semaphore) Withhold(weight int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.held[anyRequest] += weight
	s.grant()
}

// tryTake grants the weight to the tenant if it is free and no request is queued.
func (s *Semaphore) tryTake(tenantID string, class int, weight int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tenant(tenantID)
	if s.waiting > 0 || s.exhaustedClass(t, class, weight) >= 0 {
		s.forgetIdle(tenantID, t)
		return false
	}

	s.take(t, class, weight)
	return true
}

// classify returns whether r is a slow or a regular request (its class), and how much of the
// semaphore's capacity it needs (its weight). The weight is at least 1, and at most the capacity
// available to the class.
func (s *Semaphore) classify(r Request) (class int, weight int64) {
	if r.Slow {
		class = slowRequest
	}
	return class, min(max(r.Weight, 1), s.capacity[class])
}

// releaser returns a function that gives the acquired weight back to the semaphore and admits
// waiting requests. Calling the function again has no effect.
func (s *Semaphore) releaser(tenantID string, class int, weight int64) func() {
	return sync.OnceFunc(func() { s.release(tenantID, class, weight) })
}

func (s *Semaphore) release(tenantID string, class int, weight int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tenants[tenantID]
	s.hold(t, class, -weight)
	s.forgetIdle(tenantID, t)
	s.grant()
}

// acquireOrEnqueue grants the request and returns a nil waiter if it can be served immediately.
// Otherwise it queues the request and returns its waiter, or a *QueueFullError.
func (s *Semaphore) acquireOrEnqueue(tenantID string, class int, weight int64) (*waiter, error) {
	limit := 0
	if s.cfg.MaxWaiting != nil {
		limit = s.cfg.MaxWaiting(tenantID)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.tenant(tenantID)
	if s.waiting == 0 && s.exhaustedClass(t, class, weight) < 0 {
		s.take(t, class, weight)
		return nil, nil
	}

	s.arrivals++
	w := &waiter{arrival: s.arrivals, weight: weight, granted: make(chan struct{})}
	t.waiting[class] = append(t.waiting[class], w)
	s.addWaiting(1)
	s.grant()
	select {
	case <-w.granted:
		return nil, nil
	default:
	}

	if n := t.queued(); limit > 0 && n > limit {
		s.remove(t, class, w)
		return nil, &QueueFullError{Waiting: n - 1, Limit: limit}
	}
	return w, nil
}

// withdraw removes a request from its queue. It returns false if the request has been granted in
// the meantime.
func (s *Semaphore) withdraw(tenantID string, class int, w *waiter) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-w.granted:
		return false
	default:
	}

	t := s.tenants[tenantID]
	s.remove(t, class, w)
	s.forgetIdle(tenantID, t)
	s.grant() // w may have blocked later requests
	return true
}

// The methods below must be called with s.mu held.

// tenant returns the semaphore's queueing state for the given tenant, and creates that state if
// necessary. It is called when the tenant makes a new request.
func (s *Semaphore) tenant(id string) *tenant {
	t, ok := s.tenants[id]
	if !ok {
		if t, s.spare = s.spare, nil; t == nil {
			t = &tenant{}
		}
		s.tenants[id] = t
	}
	if t.queued() == 0 {
		t.virtualTime = max(t.virtualTime, s.virtualTime) // a tenant earns no credit while it has nothing queued
	}
	return t
}

func (s *Semaphore) forgetIdle(id string, t *tenant) {
	if t.queued() == 0 && t.held[anyRequest] == 0 {
		delete(s.tenants, id)
		*t = tenant{}
		s.spare = t
	}
}

func (t *tenant) queued() int { return len(t.waiting[anyRequest]) + len(t.waiting[slowRequest]) }

func (s *Semaphore) remove(t *tenant, class int, w *waiter) {
	i := slices.Index(t.waiting[class], w)
	t.waiting[class] = slices.Delete(t.waiting[class], i, i+1)
	s.addWaiting(-1)
}

func (s *Semaphore) addWaiting(n int) {
	s.waiting += n
	s.cfg.Waiting.Add(float64(n))
}

// hold adds weight, which may be negative, to the capacity that tenant t has in use. The weight of
// a slow request counts against both the total limit and the limit for slow requests.
func (s *Semaphore) hold(t *tenant, class int, weight int64) {
	for c := range class + 1 {
		s.held[c] += weight
		t.held[c] += weight
	}
	s.cfg.Held.Add(float64(weight))
}

// take grants "weight" units of the semaphore's capacity to tenant t. It also adds the units to the
// tenant's usage counter, virtualTime. For fairness, waiting tenants with a lower counter are
// served first.
func (s *Semaphore) take(t *tenant, class int, weight int64) {
	s.virtualTime = max(s.virtualTime, t.virtualTime)
	t.virtualTime += weight
	s.hold(t, class, weight)
}

// grant hands the semaphore's free capacity to waiting requests in fair order, until no more
// requests can be admitted.
func (s *Semaphore) grant() {
	for s.waiting > 0 && s.held[anyRequest] < s.capacity[anyRequest] {
		t, class := s.next()
		if t == nil {
			return
		}
		w := t.waiting[class][0]
		s.remove(t, class, w)
		s.take(t, class, w.weight)
		close(w.granted)
	}
}

// next chooses the queue whose first waiting request is served next. There is one queue per tenant
// and request class (slow or not), so the two results identify the queue. The returned tenant is
// nil if no request can be served.
func (s *Semaphore) next() (next *tenant, class int) {
	var claimed [classes]int64 // per class, capacity up to this bound is kept for earlier waiters
	// If the first request in fair order does not fit yet, later requests must not take the
	// capacity that it needs. They may only use capacity that is unavailable to it anyway, such as
	// Config.Reserve.
	for {
		next = nil
		for _, t := range s.tenants {
			for c, queue := range t.waiting {
				if len(queue) > 0 && s.mayPass(t, c, claimed) && (next == nil || s.before(t, c, next, class)) {
					next, class = t, c
				}
			}
		}
		if next == nil {
			return nil, 0
		}

		weight := next.waiting[class][0].weight
		full := s.exhaustedClass(next, class, weight)
		if full < 0 {
			return next, class
		}
		claimed[full] = s.bound(next, full, weight)
	}
}

// mayPass reports whether tenant t's first waiting request may overtake requests that have waited
// longer. It may do so only if it leaves them the capacity that they need.
//
// Requests are of two classes, regular and slow. The "class" argument is the class of t's request,
// and "claimed" holds the capacity set aside for the longer-waiting requests in each class.
func (s *Semaphore) mayPass(t *tenant, class int, claimed [classes]int64) bool {
	// The request may overtake only if it is allowed to use capacity beyond the claimed amount.
	for c := range class + 1 {
		if s.bound(t, c, t.waiting[class][0].weight) <= claimed[c] {
			return false
		}
	}
	return true
}

// before defines the order in which waiting tenants are served. It reports whether the next request
// of tenant t goes ahead of the next request of the other tenant. A tenant has one queue per
// request class, so the arguments "class" and "otherClass" select the queues to compare.
func (s *Semaphore) before(t *tenant, class int, other *tenant, otherClass int) bool {
	held := 0
	if s.cfg.LeastHeldFirst {
		held = cmp.Compare(t.held[anyRequest], other.held[anyRequest])
	}
	return cmp.Or(held, cmp.Compare(t.virtualTime, other.virtualTime),
		cmp.Compare(t.waiting[class][0].arrival, other.waiting[otherClass][0].arrival)) < 0
}

// exhaustedClass returns the capacity limit that a request would exceed, or -1 if the request fits.
// The semaphore has two limits: one for all requests (anyRequest), and one for slow requests only
// (slowRequest). If the request would exceed both, the result is anyRequest.
func (s *Semaphore) exhaustedClass(t *tenant, class int, weight int64) int {
	for c := range class + 1 {
		if s.held[c]+weight > s.bound(t, c, weight) {
			return c
		}
	}
	return -1
}

// bound returns how high the semaphore's total usage may rise when it admits a request of tenant t.
// The result depends on how much t already holds, so that busy tenants cannot starve other tenants.
// The "class" argument selects the limit for all requests or the limit for slow requests.
func (s *Semaphore) bound(t *tenant, class int, weight int64) int64 {
	switch held := t.held[class]; {
	case held == 0:
		// A tenant that holds nothing may always use the full capacity.
		return s.capacity[class]
	case s.cfg.TenantCapacity > 0 && held+weight > s.cfg.TenantCapacity:
		// The request would take the tenant above its own limit.
		return 0
	case held+weight <= s.reserve[class]:
		// A tenant that holds little may also use the reserve.
		return s.capacity[class]
	}
	return s.capacity[class] - s.reserve[class]
}

package oidc

import (
	"hash/maphash"
	"net/http"
	"net/netip"
	"runtime"

	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"
)

const (
	// lanes is the number of groups into which client addresses are hashed.
	lanes = 256
	// These rates limit the logins per second, because each login causes a request to the issuer.
	laneLoginRate  = 10
	totalLoginRate = 50
	// These sizes limit the headers of waiting requests. Together, the requests that wait for a check
	// and for keys must stay below the 4 MiB at which the server closes unauthenticated connections.
	laneQueueBytes  = 256 << 10
	totalQueueBytes = 2 << 20
	fetchQueueBytes = 512 << 10
)

// throttle bounds the work for clients that are not authenticated yet.
//
// Signature checks use at most half of the CPUs. Each lane has one check in the shared queue, so a
// flood from one address delays another address by one check. If its lane is full, a client must
// retry. An unbounded queue would exclude that client forever, because the server would close its
// connection before its turn.
type throttle struct {
	seed       maphash.Seed
	lanes      [lanes]budget
	shared     budget
	fetchQueue *semaphore.Weighted
}

type budget struct {
	checks chan struct{}
	queue  *semaphore.Weighted
	logins *rate.Limiter
}

func newThrottle() *throttle {
	newBudget := func(checks int, queueBytes int64, logins int) budget {
		return budget{
			make(chan struct{}, checks), semaphore.NewWeighted(queueBytes),
			rate.NewLimiter(rate.Limit(logins), 2*logins),
		}
	}
	t := &throttle{
		seed: maphash.MakeSeed(), fetchQueue: semaphore.NewWeighted(fetchQueueBytes),
		shared: newBudget(max(1, runtime.GOMAXPROCS(0)/2), totalQueueBytes, totalLoginRate),
	}
	for i := range t.lanes {
		t.lanes[i] = newBudget(1, laneQueueBytes, laneLoginRate)
	}
	return t
}

// lane returns the budget of a host:port address. An IPv6 host usually owns a /64 network.
func (t *throttle) lane(address string) budget {
	parsed, _ := netip.ParseAddrPort(address) // Invalid addresses share one lane.
	ip := parsed.Addr().Unmap().AsSlice()
	return t.lanes[maphash.Bytes(t.seed, ip[:min(len(ip), 8)])%lanes]
}

// check calls verify when it is the turn of a request. It returns false at once if the queue is full.
// The wait is short, because verify must not block.
func (t *throttle) check(r *http.Request, verify func()) bool {
	lane, size := t.lane(r.RemoteAddr), headerBytes(r)
	if !lane.queue.TryAcquire(size) {
		return false
	}
	defer lane.queue.Release(size)
	if !t.shared.queue.TryAcquire(size) {
		return false
	}
	defer t.shared.queue.Release(size)

	lane.checks <- struct{}{}
	t.shared.checks <- struct{}{}
	defer func() {
		<-t.shared.checks
		<-lane.checks
	}()
	verify()
	return true
}

// awaitKeys calls keySource.refresh unless too many requests are waiting for keys.
func (t *throttle) awaitKeys(r *http.Request, s *keySource) (fetched bool) {
	size := headerBytes(r)
	if !t.fetchQueue.TryAcquire(size) {
		return false
	}
	defer t.fetchQueue.Release(size)
	return s.refresh(r.Context())
}

// headerBytes estimates the memory of the headers of a request. Every request fits into an empty lane.
func headerBytes(r *http.Request) int64 {
	const perRequest, perLine = 1 << 10, 64
	size := perRequest + len(r.RequestURI) + len(r.Host)
	for name, values := range r.Header {
		for _, value := range values {
			size += perLine + len(name) + len(value)
		}
	}
	return int64(min(size, laneQueueBytes))
}

func (t *throttle) allowLogin(address string) bool {
	return t.lane(address).logins.Allow() && t.shared.logins.Allow()
}

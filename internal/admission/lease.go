package admission

// Lease is a part of a Semaphore that grows while its holder runs, such as the memory of a request
// whose size is not known in advance. A Lease never waits. Two holders that each waited for more
// capacity could otherwise wait for each other.
//
// A Lease does not allocate memory while the semaphore is idle or its tenant already holds a part
// of it. It is not safe for concurrent use, and must not be copied after TryGrow.
type Lease struct {
	semaphore *Semaphore
	tenant    string
	held      int64
}

// NewLease returns a Lease of the tenant that holds nothing yet.
func (s *Semaphore) NewLease(tenant string) Lease { return Lease{semaphore: s, tenant: tenant} }

// Held returns the weight that the lease holds.
func (l *Lease) Held() int64 { return l.held }

// TryGrow adds a positive weight to the lease, under the same conditions as Semaphore.TryAcquire.
// If it returns false, the lease keeps what it already holds.
func (l *Lease) TryGrow(weight int64) bool {
	if !l.semaphore.tryTake(l.tenant, anyRequest, weight) {
		return false
	}
	l.held += weight
	return true
}

// Release returns everything that the lease holds. It does nothing if the lease holds nothing.
func (l *Lease) Release() { l.Shrink(l.held) }

// Shrink returns a part of the lease. The weight must not exceed Held.
func (l *Lease) Shrink(weight int64) {
	if weight > 0 {
		l.semaphore.release(l.tenant, anyRequest, weight)
		l.held -= weight
	}
}

// Usage returns the weight that the tenant holds, and the weight that all tenants hold together.
func (s *Semaphore) Usage(tenant string) (held, total int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.tenants[tenant]; t != nil {
		held = t.held[anyRequest]
	}
	return held, s.held[anyRequest]
}

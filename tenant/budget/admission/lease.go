package admission

import (
	"errors"

	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

// ErrFull is returned by Lease.Try if one of the lease's semaphores has no room.
var ErrFull = errors.New("the capacity is in use")

// Share names the part of a Semaphore that one tenant holds. The zero Share has no limit.
type Share struct {
	semaphore *Semaphore
	tenant    string
}

// Share returns the tenant's share of s.
func (s *Semaphore) Share(tenant string) Share { return Share{s, tenant} }

// Usage returns the weight that the share holds, and the weight that all tenants hold together.
func (h Share) Usage() (held, total int64) {
	s := h.semaphore
	s.mu.Lock()
	defer s.mu.Unlock()
	if t := s.tenants[h.tenant]; t != nil {
		held = t.held[anyRequest]
	}
	return held, s.held[anyRequest]
}

// Shares lists the shares that one Lease counts against.
type Shares [2]Share

func (hs *Shares) release(count int, weight int64) {
	for _, h := range hs[:count] {
		if h.semaphore != nil && weight > 0 {
			h.semaphore.release(h.tenant, anyRequest, weight)
		}
	}
}

// Lease is an amount that grows while its holder runs, such as the memory of a request whose size is
// not known in advance. It counts against a tenant's memory account and against shares of semaphores,
// and grows in all of these limits or in none. A Lease never waits. Two holders that each waited for
// more capacity could otherwise wait for each other.
//
// A Lease does not allocate memory while its semaphores are idle or its shares already hold a part of
// them. It is not safe for concurrent use, and must not be copied after Try. The zero Lease has no limit.
type Lease struct {
	charge memaccount.Charge // holds the size of the lease, even without an account
	shares Shares
}

// NewLease returns an empty Lease. The charge must be empty. It is the zero Charge if no account applies.
func NewLease(charge memaccount.Charge, shares Shares) Lease { return Lease{charge, shares} }

// Held returns the size of the lease.
func (l *Lease) Held() int64 { return l.charge.Bytes() }

// Try adds n to the lease, under the conditions of memaccount.Charge.Grow and Semaphore.TryAcquire. n must
// not be negative. If a limit has no room, the lease keeps its size, and Try returns the error of the account
// or ErrFull.
func (l *Lease) Try(n int64) error {
	if err := l.charge.Grow(n); err != nil || n == 0 {
		return err
	}
	for i, h := range l.shares {
		if h.semaphore != nil && !h.semaphore.tryTake(h.tenant, anyRequest, n) {
			l.shares.release(i, n)
			l.charge.Force(l.Held() - n)
			return ErrFull
		}
	}
	return nil
}

// Release empties the lease. The holder may use it again.
func (l *Lease) Release() {
	l.shares.release(len(l.shares), l.Held())
	l.charge.Release()
}

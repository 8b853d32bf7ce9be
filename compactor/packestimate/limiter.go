package packestimate

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/tenant/budget/memaccount"
)

const (
	// pause is the time after the end of an estimate in which the tenant cannot start another.
	pause = time.Minute
	// maxWait and maxRunTime keep a request below the usual proxy timeout of one minute.
	maxWait    = 20 * time.Second
	maxRunTime = 30 * time.Second
	// busyRetry is the Retry-After of a request that found another estimate running.
	busyRetry = 5 * time.Second
)

// Limiter runs estimates for the tenants of a server. It runs one estimate at a time, in the order of
// arrival. Each tenant has at most one place in the queue, and must pause between its estimates. A tenant
// that sends requests in a loop therefore delays another tenant by at most one estimate.
//
// A Limiter is safe for concurrent use.
type Limiter struct {
	bkt      bucket.Bucket
	accounts *memaccount.Accounts
	slot     chan struct{}

	mu       sync.Mutex
	attempts map[string]attempt // by tenant
}

// attempt is the latest estimate of a tenant.
type attempt struct {
	// expires is the end of the pause. It is zero while the estimate waits or runs.
	expires time.Time
	result  *Result
	err     error
}

// NewLimiter returns a Limiter for the blocks in bkt. accounts may be nil.
func NewLimiter(bkt bucket.Bucket, accounts *memaccount.Accounts) *Limiter {
	return &Limiter{bkt: bkt, accounts: accounts, slot: make(chan struct{}, 1), attempts: map[string]attempt{}}
}

// Run is like the function Run. For one minute after an estimate, it repeats the result or the error of that
// estimate. The caller must not modify the result. If the request must be retried later, the error is of
// kind errkind.Limited.
func (l *Limiter) Run(ctx context.Context, m *manifest.Manifest) (*Result, error) {
	if result, candidates := survey(m); len(candidates) == 0 {
		return result, nil // Unknown tenants must not take memory or a place in the queue.
	}

	now := time.Now()
	previous, exists := l.begin(m.Tenant, now)
	switch {
	case !exists:
	case previous.expires.IsZero():
		return nil, retryLater(busyRetry, "another packing estimate of this tenant is in progress")
	case previous.result == nil && previous.err == nil:
		return nil, retryLater(previous.expires.Sub(now),
			"the previous packing estimate was canceled, and a tenant may start only one per minute")
	default:
		return previous.result, previous.err
	}

	// Without the slot, the attempt has cost nothing and expires immediately.
	outcome := attempt{expires: now}
	defer func() { l.end(m.Tenant, outcome) }()
	select {
	case l.slot <- struct{}{}:
		defer func() { <-l.slot }()
	case <-time.After(maxWait):
		return nil, retryLater(busyRetry, "the server is busy with other packing estimates")
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	limited, cancel := context.WithTimeout(ctx, maxRunTime)
	defer cancel()
	result, err := Run(limited, l.bkt, m, l.accounts)
	if err != nil && ctx.Err() == nil && limited.Err() != nil {
		err = errkind.New(errkind.Unavailable,
			"the packing estimate timed out after %v; duramenctl blocks estimate has no time limit: %w",
			maxRunTime, err)
	}
	outcome.expires = time.Now().Add(pause)
	if err == nil || ctx.Err() == nil { // The cancellation of this request must not fail later requests.
		outcome.result, outcome.err = result, err
	}
	return result, err
}

// begin returns the tenant's current attempt. If there is none, it records a new attempt and returns false.
func (l *Limiter) begin(tenantID string, now time.Time) (_ attempt, exists bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	maps.DeleteFunc(l.attempts, func(_ string, a attempt) bool { return !a.expires.IsZero() && !now.Before(a.expires) })
	a, exists := l.attempts[tenantID]
	l.attempts[tenantID] = a
	return a, exists
}

func (l *Limiter) end(tenantID string, a attempt) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.attempts[tenantID] = a
}

func retryLater(after time.Duration, message string) error {
	return &errkind.Error{Kind: errkind.Limited, RetryAfter: after, Err: errors.New(message)}
}

package oidc

import (
	"context"
	"hash/maphash"
	"net/netip"
	"runtime"

	"golang.org/x/time/rate"
)

const (
	// lanes is the number of groups into which client addresses are hashed.
	lanes = 256
	// These rates limit the logins per second, because each login causes a request to the issuer.
	laneLoginRate  = 10
	totalLoginRate = 50
)

// throttle bounds the work for clients that are not authenticated yet.
//
// Signature checks use at most half of the CPUs. They queue and are never rejected, because a flood
// would fill any bounded queue and exclude valid tokens. The server's connection limit bounds the
// waiters. Each lane has one check in the shared queue, so a flood from one address delays another
// address by one check.
type throttle struct {
	seed   maphash.Seed
	lanes  [lanes]budget
	shared budget
}

type budget struct {
	checks chan struct{}
	logins *rate.Limiter
}

func newThrottle() *throttle {
	newBudget := func(checks, logins int) budget {
		return budget{make(chan struct{}, checks), rate.NewLimiter(rate.Limit(logins), 2*logins)}
	}
	t := &throttle{seed: maphash.MakeSeed(), shared: newBudget(max(1, runtime.GOMAXPROCS(0)/2), totalLoginRate)}
	for i := range t.lanes {
		t.lanes[i] = newBudget(1, laneLoginRate)
	}
	return t
}

// lane returns the budget of a host:port address. An IPv6 host usually owns a /64 network.
func (t *throttle) lane(address string) budget {
	parsed, _ := netip.ParseAddrPort(address) // Invalid addresses share one lane.
	ip := parsed.Addr().Unmap().AsSlice()
	return t.lanes[maphash.Bytes(t.seed, ip[:min(len(ip), 8)])%lanes]
}

// acquire waits until a client may check a signature. If it returns nil, the caller must call release.
func (t *throttle) acquire(ctx context.Context, address string) error {
	lane := t.lane(address)
	select {
	case lane.checks <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	select {
	case t.shared.checks <- struct{}{}:
		return nil
	case <-ctx.Done():
		<-lane.checks
		return ctx.Err()
	}
}

func (t *throttle) release(address string) {
	<-t.shared.checks
	<-t.lane(address).checks
}

func (t *throttle) allowLogin(address string) bool {
	return t.lane(address).logins.Allow() && t.shared.logins.Allow()
}

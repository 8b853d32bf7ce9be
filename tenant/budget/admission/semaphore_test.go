package admission

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/duramendb/duramen/test/faketime"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// newSlots returns a semaphore with n concurrency slots, an eighth of which form the reserve.
func newSlots(n int64) *Semaphore {
	return New(Config{Capacity: n, Reserve: n / 8, LeastHeldFirst: true})
}

func requireUnused(t *testing.T, s *Semaphore) {
	t.Helper()
	require.Zero(t, s.held)
	require.Zero(t, s.waiting)
	require.Empty(t, s.tenants, "idle tenants must be removed")
}

func TestAcquireAndRelease(t *testing.T) {
	s := newSlots(1)
	release, err := s.Acquire(t.Context(), Request{Tenant: "a"})
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	_, err = s.Acquire(ctx, Request{Tenant: "a"})
	require.ErrorIs(t, err, context.Canceled)
	_, ok := s.TryAcquire(Request{Tenant: "b"})
	require.False(t, ok)
	release()
	release() // a second call is a no-op
	requireUnused(t, s)
	release, err = s.Acquire(ctx, Request{Tenant: "a", Slow: true})
	require.NoError(t, err, "free capacity must be granted even if the context is canceled")
	release()
	requireUnused(t, s)
}

// TestReserves checks how many slots slow requests and a single tenant can acquire, for several
// capacities.
func TestReserves(t *testing.T) {
	for n, want := range map[int64]struct{ slow, oneTenant, slowOneTenant int }{
		1: {1, 1, 1}, 2: {2, 2, 2}, 4: {3, 4, 3}, 8: {6, 7, 5}, 20: {15, 18, 14},
	} {
		fill := func(s *Semaphore, slow bool, tenants ...string) (releases []func()) {
			for _, id := range tenants {
				for {
					release, ok := s.TryAcquire(Request{Tenant: id, Slow: slow})
					if !ok {
						break
					}
					releases = append(releases, release)
				}
			}
			return releases
		}
		s := newSlots(n)
		taken := fill(s, true, "a", "b")
		require.Len(t, taken, want.slow, n)
		taken = append(taken, fill(s, false, "a", "b", "c")...)
		require.Len(t, taken, int(n))
		for _, release := range taken {
			release()
		}
		requireUnused(t, s)
		require.Len(t, fill(newSlots(n), false, "a"), want.oneTenant, n)
		require.Len(t, fill(newSlots(n), true, "a"), want.slowOneTenant, n)
	}
}

// While one tenant is blocked by TenantCapacity, other tenants can still acquire the free capacity.
func TestTenantAtCapacityDoesNotBlockOtherTenants(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := New(Config{Capacity: 4, TenantCapacity: 2})
		acquire := func(tenantID string, weight int64) (release func()) {
			release, err := s.Acquire(t.Context(), Request{Tenant: tenantID, Weight: weight})
			require.NoError(t, err)
			return release
		}
		releases := []func(){acquire("a", 1), acquire("a", 1)}
		third := make(chan func())
		go func() { third <- acquire("a", 1) }()
		synctest.Wait()
		require.Equal(t, 1, s.waiting)
		releases = append(releases, acquire("b", 1), acquire("b", 1))
		require.Equal(t, 1, s.waiting)
		releases[0]()
		releases = append(releases, <-third)
		for _, release := range releases {
			release()
		}
		acquire("c", 3)() // a single request may be larger
		requireUnused(t, s)
	})
}

// script issues timed requests under a fake clock and records when each is granted.
type script struct {
	t         *testing.T
	semaphore *Semaphore
	began     time.Time
	wg        sync.WaitGroup
	mu        sync.Mutex
	log       []string // one "second:tenant" entry per granted request
}

func (s *script) request(after time.Duration, r Request, takes time.Duration) {
	s.wg.Go(func() {
		time.Sleep(after)
		release, err := s.semaphore.Acquire(s.t.Context(), r)
		if err != nil {
			s.t.Error(err)
			return
		}
		s.mu.Lock()
		s.log = append(s.log, fmt.Sprintf("%.0f:%s", time.Since(s.began).Seconds(), r.Tenant))
		s.mu.Unlock()
		time.Sleep(takes)
		release()
	})
}

// granted returns the times, in seconds since the start, at which the tenant's requests were
// granted.
func (s *script) granted(tenantID string) (seconds []string) {
	for _, line := range s.log {
		if at, ok := strings.CutSuffix(line, ":"+tenantID); ok {
			seconds = append(seconds, at)
		}
	}
	return seconds
}

func TestOneTenantDoesNotDelayAnotherBehindAllItsRequests(t *testing.T) {
	const long = 10 * time.Second
	for _, c := range []struct {
		name string
		n    int64
		run  func(s *script)
		want map[string][]string // tenant → seconds at which its requests are granted
	}{
		{
			name: "the tenant that holds the fewest slots is served next", n: 4,
			run: func(s *script) {
				for range 64 {
					s.request(0, Request{Tenant: "loud"}, long)
				}
				s.request(3*time.Second, Request{Tenant: "small"}, time.Second)
			},
			want: map[string][]string{"small": {"10"}},
		},
		{
			name: "with eight slots the reserve admits another tenant immediately", n: 8,
			run: func(s *script) {
				for range 64 {
					s.request(0, Request{Tenant: "loud"}, long)
				}
				s.request(3*time.Second, Request{Tenant: "small"}, time.Second)
				s.request(3500*time.Millisecond, Request{Tenant: "tiny"}, time.Second)
			},
			want: map[string][]string{"small": {"3"}, "tiny": {"4"}},
		},
		{
			name: "two waiting tenants alternate", n: 1,
			run: func(s *script) {
				for i := range 4 {
					s.request(time.Duration(i)*time.Millisecond, Request{Tenant: "a"}, long)
				}
				for i := range 3 {
					s.request(time.Second+time.Duration(i)*time.Millisecond, Request{Tenant: "b"}, long)
				}
			},
			want: map[string][]string{"a": {"0", "20", "40", "60"}, "b": {"10", "30", "50"}},
		},
		{
			name: "tenants with one request at a time do not starve a queued tenant", n: 1,
			run: func(s *script) {
				for i := range 3 {
					s.request(time.Duration(i)*time.Millisecond, Request{Tenant: "a"}, long)
				}
				for i := range 4 { // b and c each always have exactly one queued request
					s.request(time.Second+time.Duration(i)*30*time.Second, Request{Tenant: "b"}, long)
					s.request(2*time.Second+time.Duration(i)*30*time.Second, Request{Tenant: "c"}, long)
				}
			},
			want: map[string][]string{"a": {"0", "30", "60"}},
		},
		{
			name: "hanging slow requests leave slots for other requests", n: 4,
			run: func(s *script) {
				for range 10 {
					s.request(0, Request{Tenant: "a", Slow: true}, time.Minute)
				}
				for i := range 3 {
					s.request(time.Duration(i+1)*5*time.Second, Request{Tenant: "b"}, time.Second)
				}
			},
			want: map[string][]string{"b": {"5", "10", "15"}},
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			faketime.Test(t, func(t *testing.T) {
				s := &script{t: t, semaphore: newSlots(c.n), began: time.Now()}
				c.run(s)
				s.wg.Wait()
				for id, want := range c.want {
					require.Equal(t, want, s.granted(id), "%s: %v", id, s.log)
				}
				requireUnused(t, s.semaphore)
			})
		})
	}
}

// serveInOrder issues the requests in order and returns the tenants in the order in which they were
// served. Each request holds its weight for one second.
func serveInOrder(t *testing.T, s *Semaphore, requests ...Request) (served []string) {
	l := &script{t: t, semaphore: s, began: time.Now()}
	for _, r := range requests {
		l.request(0, r, time.Second)
		synctest.Wait()
	}
	l.wg.Wait()
	requireUnused(t, s)
	for _, entry := range l.log {
		_, id, _ := strings.Cut(entry, ":")
		served = append(served, id)
	}
	return served
}

func TestTenantsGetEqualAmounts(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		weights := map[string]int64{"first": 800, "large": 800, "small": 200}
		requests := []Request{{Tenant: "first", Weight: 800}}
		requests = append(requests, slices.Repeat([]Request{{Tenant: "large", Weight: 800}}, 16)...)
		requests = append(requests, slices.Repeat([]Request{{Tenant: "small", Weight: 200}}, 64)...)
		served := serveInOrder(t, New(Config{Capacity: 800}), requests...)
		seen := map[string]int64{}
		for i, id := range served[:60] {
			seen[id] += weights[id]
			require.InDelta(t, seen["large"], seen["small"], 1600, "after %d: %v", i, served[:i+1])
		}
	})
}

func TestLargeRequestIsNotStarvedBySmallRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := New(Config{Capacity: 1000, Reserve: 125})
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		for i := range 20 { // each tenant acquires in a loop, so the semaphore is never idle
			wg.Go(func() {
				for ctx.Err() == nil {
					release, err := s.Acquire(ctx, Request{Tenant: fmt.Sprint(i), Weight: 100})
					if err != nil {
						return
					}
					time.Sleep(time.Duration(900+10*i) * time.Millisecond)
					release()
				}
			})
		}
		synctest.Wait()
		start := time.Now()
		release, err := s.Acquire(t.Context(), Request{Tenant: "large", Weight: 5000})
		require.NoError(t, err)
		require.Less(t, time.Since(start), 30*time.Second)
		require.Equal(t, int64(1000), s.held[anyRequest], "a weight above the capacity must be clamped to the capacity")
		release()
		cancel()
		wg.Wait()
		requireUnused(t, s)
	})
}

// The long requests of one tenant cannot take the reserve. Another tenant can take it, and
// overtakes the first tenant's queued request.
func TestReserveIsKeptForTenantsWithLowUsage(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := New(Config{Capacity: 800, Reserve: 100})
		var held []func()
		for range 3 {
			release, ok := s.TryAcquire(Request{Tenant: "large", Weight: 200})
			require.True(t, ok)
			held = append(held, release)
		}
		_, ok := s.TryAcquire(Request{Tenant: "large", Weight: 150})
		require.False(t, ok)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		large := make(chan error)
		go func() {
			_, err := s.Acquire(ctx, Request{Tenant: "large", Weight: 200})
			large <- err
		}()
		synctest.Wait()
		small, err := s.Acquire(ctx, Request{Tenant: "small", Weight: 150})
		require.NoError(t, err, "a tenant's first request may use the reserve regardless of its weight")
		_, err = s.Acquire(ctx, Request{Tenant: "small", Weight: 1})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorIs(t, <-large, context.DeadlineExceeded)
		small()
		for _, release := range held {
			release()
		}
		requireUnused(t, s)
	})
}

func TestCanceledWaiterUnblocksLaterRequests(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		s := New(Config{Capacity: 10})
		release, err := s.Acquire(t.Context(), Request{Tenant: "a", Weight: 5})
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(t.Context())
		first, second := make(chan error, 1), make(chan error, 1)
		go func() {
			_, err := s.Acquire(ctx, Request{Tenant: "a", Weight: 10})
			first <- err
		}()
		synctest.Wait()
		go func() {
			release, err := s.Acquire(t.Context(), Request{Tenant: "a", Weight: 5})
			if err == nil {
				release()
			}
			second <- err
		}()
		synctest.Wait()
		require.Empty(t, second, "the second request fits but must not overtake the first")
		cancel()
		require.ErrorIs(t, <-first, context.Canceled)
		require.NoError(t, <-second)
		release()
		requireUnused(t, s)
	})
}

func TestTenantQueueIsBounded(t *testing.T) {
	faketime.Test(t, func(t *testing.T) {
		waiting := prometheus.NewGauge(prometheus.GaugeOpts{})
		s := New(Config{Capacity: 1, MaxWaiting: func(string) int { return 2 }, Waiting: waiting})
		release, err := s.Acquire(t.Context(), Request{Tenant: "a"})
		require.NoError(t, err)
		var wg sync.WaitGroup
		wait := func(r Request) {
			wg.Go(func() {
				release, err := s.Acquire(t.Context(), r)
				if err != nil {
					t.Error(err)
					return
				}
				release()
			})
			synctest.Wait()
		}
		wait(Request{Tenant: "a"})
		wait(Request{Tenant: "a", Slow: true})
		_, err = s.Acquire(t.Context(), Request{Tenant: "a"})
		var full *QueueFullError
		require.ErrorAs(t, err, &full)
		require.Equal(t, QueueFullError{Waiting: 2, Limit: 2}, *full)
		wait(Request{Tenant: "b"})
		require.InDelta(t, 3, testutil.ToFloat64(waiting), 0)
		release()
		wg.Wait()
		require.Zero(t, testutil.ToFloat64(waiting))
		requireUnused(t, s)
	})
}

// Under random arrivals, timeouts and releases, the capacities are never exceeded and all capacity
// is free at the end.
func TestRandomRequestsRespectCapacityAndDoNotLeak(t *testing.T) {
	for _, leastHeldFirst := range []bool{false, true} {
		faketime.Test(t, func(t *testing.T) {
			s := New(Config{Capacity: 1000, Reserve: 125, LeastHeldFirst: leastHeldFirst})
			var wg sync.WaitGroup
			for i := range 200 {
				r := rand.New(rand.NewPCG(7, uint64(i)))
				wg.Go(func() {
					for range 5 {
						time.Sleep(time.Duration(r.IntN(20)) * time.Second)
						ctx, cancel := context.WithTimeout(t.Context(), time.Duration(1+r.IntN(60))*time.Second)
						release, err := s.Acquire(ctx,
							Request{Tenant: fmt.Sprint(i % 7), Weight: r.Int64N(900), Slow: i%2 == 0})
						if err == nil {
							s.mu.Lock()
							held := s.held
							s.mu.Unlock()
							if held[0] > 1000 || held[1] > 750 || held[1] > held[0] {
								t.Errorf("held: %v", held)
							}
							time.Sleep(time.Duration(r.IntN(3)) * time.Second)
							release()
						}
						cancel()
					}
				})
			}
			wg.Wait()
			requireUnused(t, s)
		})
	}
}

func BenchmarkAcquire(b *testing.B) {
	s := New(Config{Capacity: 1 << 30})
	for b.Loop() {
		release, err := s.Acquire(b.Context(), Request{Tenant: "tenant", Weight: 1 << 20})
		if err != nil {
			b.Fatal(err)
		}
		release()
	}
}

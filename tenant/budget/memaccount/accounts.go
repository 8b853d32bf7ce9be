// Package memaccount keeps one memory account per tenant. A component charges an account before it
// allocates memory whose size a tenant controls. Accounts.NewCharge is the entry point.
//
// An account holds two kinds of memory. Working memory belongs to a request or a query, and the
// pools that admit them divide it among the tenants. State outlives a request. This package divides
// the budget for state, and limits the sum of both kinds.
//
// A charge never waits, because its holder may need more memory before it can release any.
package memaccount

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/gaugefunc"
)

const (
	// logInterval is the minimum time between log lines about rejected charges.
	logInterval = 10 * time.Second
	// warningPeriod is how long Check reports a rejected charge.
	warningPeriod = 5 * time.Minute
	// largeDivisor defines a large account as one with over 1/16 of the budget for state. Only few can exist.
	largeDivisor = 16
)

// ErrExhausted is wrapped by the error for a charge that does not fit into its account.
var ErrExhausted = errors.New("the tenant's memory account is exhausted")

// Config holds the limits of Accounts, in bytes.
type Config struct {
	// StateBytes is the budget for the state of all tenants.
	StateBytes int64
	// DefaultLimit is the limit of an account for which Limit returns 0.
	DefaultLimit int64
	// Limit returns the configured limit of a tenant's account. It may be nil.
	Limit func(tenantID string) int64
}

// Accounts holds the accounts of all tenants in one process. It is safe for concurrent use. A nil
// *Accounts accepts every charge.
type Accounts struct {
	cfg      Config
	log      *slog.Logger
	logLimit rate.Sometimes
	rejected [useCount]prometheus.Counter

	mu           sync.Mutex
	tenants      map[string]balance // has no empty balances
	large        map[string]bool    // see largeDivisor
	all          balance
	lastRejected [useCount]time.Time
}

// New returns empty accounts. reg may be nil.
func New(cfg Config, log *slog.Logger, reg prometheus.Registerer) *Accounts {
	a := &Accounts{
		cfg: cfg, log: log, logLimit: rate.Sometimes{Interval: logInterval},
		tenants: map[string]balance{}, large: map[string]bool{},
	}
	rejected := promauto.With(reg).NewCounterVec(prometheus.CounterOpts{
		Name: "duramen_memory_account_rejections_total",
		Help: "Total number of times that a tenant was denied memory because its account was exhausted, by use.",
	}, []string{"use"})
	for use := range useCount {
		a.rejected[use] = rejected.WithLabelValues(use.String())
		gaugefunc.Register(reg, prometheus.GaugeOpts{
			Name:        "duramen_memory_account_bytes",
			Help:        "Memory in bytes that is charged to the accounts of all tenants, by use.",
			ConstLabels: prometheus.Labels{"use": use.String()},
		}, func() float64 {
			a.mu.Lock()
			defer a.mu.Unlock()
			return float64(a.all[use])
		})
	}
	return a
}

// Limit returns the number of bytes that the tenant's account may hold.
func (a *Accounts) Limit(tenantID string) int64 {
	switch {
	case a == nil:
		return math.MaxInt64
	case a.cfg.Limit == nil:
		return a.cfg.DefaultLimit
	}
	return cmp.Or(a.cfg.Limit(tenantID), a.cfg.DefaultLimit)
}

// Fraction returns the limit of the tenant's account divided by the default limit, but at most 1.
func (a *Accounts) Fraction(tenantID string) float64 {
	if a == nil {
		return 1
	}
	return min(1, float64(a.Limit(tenantID))/float64(a.cfg.DefaultLimit))
}

// Available returns the size in bytes of the largest charge that would succeed now.
func (a *Accounts) Available(tenantID string, use Use) int64 {
	if a == nil {
		return math.MaxInt64
	}
	limit := a.Limit(tenantID)
	a.mu.Lock()
	defer a.mu.Unlock()
	return max(0, min(a.room(tenantID, use, limit)))
}

// Capacity returns the size in bytes of the largest charge that would succeed if all accounts were empty.
func (a *Accounts) Capacity(tenantID string, use Use) int64 {
	if a == nil {
		return math.MaxInt64
	}
	empty := Accounts{cfg: a.cfg}
	return empty.Available(tenantID, use)
}

// room returns how many bytes the limit of an account and the budget for state still allow. The
// caller must hold a.mu.
func (a *Accounts) room(tenantID string, use Use, limit int64) (inAccount, inBudget int64) {
	b := a.tenants[tenantID]
	inAccount = limit - b.total()
	if use.isAlerting() {
		// A quarter of the account is reserved against queries. Queries may borrow it, so the account can
		// exceed its limit until they end. The budget for state still applies.
		inAccount += min(limit/4, b[Queries]+b[QueryBuffers])
	}
	if use == QueryBuffers {
		inAccount = min(inAccount, limit/4-b[use])
	}
	eighths := uses[use].stateEighths
	if eighths == 0 {
		return inAccount, math.MaxInt64
	}
	// State cannot be taken back. A tenant therefore gets only a part of what the others leave, and
	// some memory always remains for the next tenant. The same part of its own limit applies, so
	// that the tenant can still send the request that deletes the state.
	state, largest := b.state(), a.largestExcept(tenantID)
	left := a.cfg.StateBytes - (a.all.state() - state - largest.state())
	inBudget = left/8*eighths - state
	if divisor := use.sharedDivisor(); divisor > 0 {
		inBudget = min(inBudget, (a.cfg.StateBytes/divisor-(a.all[use]-b[use]-largest[use]))/4*3-b[use])
	}
	return min(inAccount, limit/8*eighths-state), inBudget
}

// largestExcept returns the account with the most state among the other large accounts, if there is one. That
// account does not count against the tenant's share, so one hostile tenant cannot take memory from another.
// The state of all tenants can therefore exceed its budget by one share. The caller must hold a.mu.
func (a *Accounts) largestExcept(tenantID string) (largest balance) {
	for id := range a.large {
		if b := a.tenants[id]; id != tenantID && b.state() > largest.state() {
			largest = b
		}
	}
	return largest
}

// tryAdd adds n bytes to an account if they fit.
func (a *Accounts) tryAdd(tenantID string, use Use, n int64) error {
	limit := a.Limit(tenantID)
	a.mu.Lock()
	b := a.tenants[tenantID]
	inAccount, inBudget := a.room(tenantID, use, limit)
	if n <= min(inAccount, inBudget) {
		a.addLocked(tenantID, use, n)
		a.mu.Unlock()
		return nil
	}
	a.lastRejected[use] = time.Now()
	a.mu.Unlock()

	// The text has no sizes of other charges, because a label-restricted client may see it.
	cause := fmt.Sprintf("its limit is %d bytes; the operator can raise max_memory_bytes", limit)
	if n <= inAccount {
		cause = fmt.Sprintf("the tenant has used its share of %d bytes; the operator can add memory or raise "+
			"memory.tenant_state_bytes", a.cfg.StateBytes)
	}
	err := fmt.Errorf("%w: no memory for %s: %s", ErrExhausted, use, cause)
	a.rejected[use].Inc()
	a.logLimit.Do(func() {
		a.log.Warn("tenant denied memory", "tenant", tenantID, "use", use.String(), "requested_bytes", n,
			"held_bytes", b.total(), "err", err)
	})
	return &errkind.Error{Kind: errkind.Limited, RetryAfter: time.Second, Err: err}
}

// add adds n bytes to an account regardless of its limits. n may be negative.
func (a *Accounts) add(tenantID string, use Use, n int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.addLocked(tenantID, use, n)
}

func (a *Accounts) addLocked(tenantID string, use Use, n int64) {
	b := a.tenants[tenantID]
	b[use] += n
	a.all[use] += n
	if b.state() > a.cfg.StateBytes/largeDivisor {
		a.large[tenantID] = true
	} else {
		delete(a.large, tenantID)
	}
	if b == (balance{}) {
		delete(a.tenants, tenantID)
	} else {
		a.tenants[tenantID] = b
	}
}

// Usage returns the bytes that the tenant's account holds, by the name of the use. It omits uses that
// hold nothing.
func (a *Accounts) Usage(tenantID string) map[string]int64 {
	usage := map[string]int64{}
	if a == nil {
		return usage
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for use, n := range a.tenants[tenantID] {
		if n != 0 {
			usage[Use(use).String()] = n
		}
	}
	return usage
}

// Tenants returns the tenants whose accounts hold memory, in no particular order.
func (a *Accounts) Tenants() []string {
	if a == nil {
		return nil
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.Collect(maps.Keys(a.tenants))
}

// Check returns an error if a charge was rejected in the last 5 minutes. The error names no tenant,
// because all tenants can see health checks.
func (a *Accounts) Check() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	var denied []Use
	for use, at := range a.lastRejected {
		if time.Since(at) < warningPeriod {
			denied = append(denied, Use(use))
		}
	}
	if len(denied) == 0 {
		return nil
	}
	return fmt.Errorf("a tenant was denied memory for %v; the log names the tenant", denied)
}

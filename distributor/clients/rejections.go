package clients

import (
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/auth"
)

const (
	// ReasonRateLimited is the reason for a write above the rate limit.
	ReasonRateLimited = "rate_limited"

	maxExampleBytes = 300

	// RunGap is the longest pause between two rejections in the same run of a batch job.
	RunGap = 90 * time.Second
	// runRetention is how long the failed runs of a job are remembered. It covers a daily job.
	runRetention = 25 * time.Hour
)

// Failure is one reason for which a request, or some of its samples, were not stored.
type Failure struct {
	Reason string
	// Samples is the number of discarded samples, or 0 if the request was rejected as a whole.
	Samples int
	Example string

	denied, oldToken bool // see Rejection
	many             bool // result of ManyDiscarded for the request
}

// ManyDiscarded reports whether at least 1% of the sent samples were discarded. Healthy clients lose a few
// samples, for example after a restart.
func ManyDiscarded(discarded, sent int) bool { return discarded > 0 && 100*discarded >= sent }

// limitReasons discard whole series or HA pairs, so a small fraction of the samples is a fault too.
var limitReasons = []ingesterapi.Reason{
	ingesterapi.ReasonSeriesLimit, ingesterapi.ReasonPerMetricSeriesLimit, ingesterapi.ReasonTooManyHAClusters,
}

// Tolerable reports whether a rejection is a fault only if ManyDiscarded is true. See Rejection for the arguments.
func Tolerable(reason string, partial bool) bool {
	return partial && !slices.Contains(limitReasons, ingesterapi.Reason(reason))
}

type rejection struct {
	credential, reason, example string
	requests, samples           minuteCount
	last                        time.Time
	unresolved, partial, denied bool
	oldToken                    bool
	severity                    int8
}

func (r *rejection) expired(now time.Time) bool {
	age := now.Sub(r.last).Abs()
	return age > runRetention || age > retention && !r.unresolved
}

// RecordDenied adds a write that access control has rejected. A write without a proven tenant is
// recorded for the system tenant.
func (t *Tracker) RecordDenied(w auth.RejectedWrite) {
	if w.Tenant == "" || w.Claimed && !t.knows(w.Tenant, w.Credential) {
		w.Tenant = tenant.System
	}
	t.update(w.Tenant, w.Credential, func(s *slice, state *tenantState, now time.Time) {
		s.reject(state, w.Credential, Failure{Reason: w.Reason, denied: true, oldToken: w.OldToken}, now)
	})
}

// knows reports whether a credential has written to a tenant.
func (t *Tracker) knows(tenantID, credential string) bool {
	s := &t.slices[tenant.SliceOf(tenantID)-1]
	s.mu.Lock()
	defer s.mu.Unlock()
	state := s.tenants[tenantID]
	if state == nil {
		return false
	}
	return slices.ContainsFunc(state.clients, func(c client) bool { return c.credential == credential }) ||
		slices.ContainsFunc(state.rejections, func(r rejection) bool { return r.credential == credential })
}

// reject records a failure. Above the Quota, a tenant can add only its first rejection, without an example.
func (s *slice) reject(state *tenantState, credential string, f Failure, now time.Time) {
	crowded := !s.quota.fits(rejectionEntries, credential, maxRejectionsPerSlice)
	i := slices.IndexFunc(state.rejections, func(r rejection) bool {
		return r.credential == credential && r.reason == f.Reason
	})
	if i < 0 {
		if i = len(state.rejections); i == 0 || i < MaxPerTenant && !crowded {
			state.rejections = append(state.rejections, rejection{})
			s.quota.add(rejectionEntries, credential)
		} else if i = state.replaceableBy(f, now); i < 0 {
			return // The tenant's other rejections raise the alert.
		}
		state.rejections[i] = rejection{credential: credential, reason: f.Reason}
	}

	r := &state.rejections[i]
	r.unresolved, r.severity = true, f.severity()
	r.requests.add(1, now)
	r.samples.add(f.Samples, now)
	r.last, r.partial, r.denied, r.oldToken = now, f.Samples > 0, f.denied, f.oldToken
	if !crowded || r.example != "" {
		r.example = printable(f.Example, maxExampleBytes)
	}
}

// replaceableBy returns the index of a rejection that no longer occurs or is less serious than f, or -1.
func (state *tenantState) replaceableBy(f Failure, now time.Time) int {
	idle := slices.IndexFunc(state.rejections, func(r rejection) bool { return now.Sub(r.last) > RunGap })
	if idle >= 0 {
		return idle
	}
	return slices.IndexFunc(state.rejections, func(r rejection) bool { return r.severity < f.severity() })
}

// severity orders rejections by the loss that they prove. Clients usually retry a rate-limited write.
func (f Failure) severity() int8 {
	switch tolerable := Tolerable(f.Reason, f.Samples > 0); {
	case tolerable && !f.many:
		return 0
	case f.Reason == ReasonRateLimited:
		return 1
	case tolerable:
		return 2
	default:
		return 3
	}
}

// accepted ends the failed runs of a credential. A job with an old token keeps failing while others succeed.
func (state *tenantState) accepted(credential string) {
	for i := range state.rejections {
		if r := &state.rejections[i]; r.credential == credential && !r.oldToken {
			r.unresolved = false
		}
	}
}

// printable returns a copy of the start of a client's text. The copy is valid UTF-8 without control characters.
func printable(text string, maxBytes int) string {
	text = strings.ToValidUTF8(text[:min(len(text), maxBytes)], "")
	return strings.Clone(strings.TrimSpace(strings.Map(func(r rune) rune { return max(r, ' ') }, text)))
}

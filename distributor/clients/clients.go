// Package clients records the recent writes and rejections of each client on one distributor.
//
// A client is a tenant, a credential and a value of the tenant's ha_cluster_label. A Tracker has a
// short memory. Package admin/datahealth merges the reports of all trackers, and keeps the history.
package clients

import (
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"golang.org/x/time/rate"

	"github.com/duramendb/duramen/tenant"
)

const (
	// MaxPerTenant limits the clients. Each tenant's further clients are merged into one,
	// whose credential and cluster are Other.
	MaxPerTenant = 100
	// MaxPerSlice is like MaxPerTenant, for all tenants of a slice together. See Quota for the exceptions.
	MaxPerSlice = 200_000 / tenant.Slices
	// Other contains a space, so that no credential has this name.
	Other = "(all others)"

	// retention is how long an idle client is kept. It covers a change of the ruler that reads the reports.
	retention = 15 * time.Minute
)

// Tracker records the clients of one process. It is safe for concurrent use.
type Tracker struct {
	now          func() time.Time
	log          *slog.Logger
	untracked    prometheus.Counter
	untrackedLog rate.Sometimes
	slices       [tenant.Slices]slice
}

// slice holds the tenants with the same tenant.SliceOf.
type slice struct {
	mu      sync.Mutex
	tenants map[string]*tenantState
	quota   Quota
	sweptAt time.Time
}

type tenantState struct {
	addedBy    string // the credential whose quota the tenant uses
	clients    []client
	rejections []rejection
}

type client struct {
	credential, cluster string
	last                int64 // Unix milliseconds
	// lags holds the lag that is closest to 0, in seconds, for the minute of "last" and the minute before.
	lags               [2]int32
	samples, discarded minuteCount
	// accepted is the last success, and kept the last request that was not Write.Dropped, in Unix milliseconds.
	// answered is the last request that ended neither with a server error nor with a timeout.
	accepted, kept, answered int64
	pure, mixed              uint16 // see Client.Pure
	companion                uint32 // see Client.Companion
}

// minuteCount counts events in the current and the previous minute.
type minuteCount struct{ minute, current, previous int32 }

func (c *minuteCount) add(n int, now time.Time) {
	switch minute := int32(now.Unix() / 60); minute - c.minute {
	case 0:
	case 1:
		*c = minuteCount{minute: minute, previous: c.current}
	default:
		*c = minuteCount{minute: minute}
	}
	c.current += int32(n)
}

// lastMinute returns the count of the last full minute.
func (c *minuteCount) lastMinute(now time.Time) int {
	c.add(0, now)
	return int(c.previous)
}

// New returns an empty Tracker.
func New(now func() time.Time, log *slog.Logger, reg prometheus.Registerer) *Tracker {
	return &Tracker{
		now: now, log: log, untrackedLog: rate.Sometimes{Interval: 10 * time.Minute},
		untracked: promauto.With(reg).NewCounter(prometheus.CounterOpts{
			Name: "duramen_distributor_untracked_requests_total",
			Help: "Total number of write requests that data health ignored, because too many tenants were writing.",
		}),
	}
}

// Record adds an authorized write request.
func (t *Tracker) Record(tenantID, credential string, w *Write) {
	t.update(tenantID, credential, func(s *slice, state *tenantState, now time.Time) {
		discarded := 0
		for _, f := range w.Failures {
			discarded += f.Samples
			f.many = ManyDiscarded(f.Samples, w.Samples)
			s.reject(state, credential, f, now)
		}
		accepted := w.Processed && !ManyDiscarded(discarded, w.Samples)
		for i, cluster := range w.clusters[:w.clusterCount] {
			c := s.client(state, credential, cluster, w.clusterCount == 1)
			if c == nil {
				continue
			}
			c.observe(w.Lag, now)
			c.countRequest(w, accepted)
			if w.clusterCount > 1 {
				c.companion = HashCluster(w.clusters[(i+1)%w.clusterCount])
			}
			if i == 0 {
				c.samples.add(w.Samples, now)
				c.discarded.add(discarded, now)
			}
		}
		if accepted {
			state.accepted(credential)
		}
	})
}

// update calls change with the locked state of a tenant, unless there is no room for the tenant.
func (t *Tracker) update(tenantID, credential string, change func(*slice, *tenantState, time.Time)) {
	s, now := &t.slices[tenant.SliceOf(tenantID)-1], t.now()
	s.mu.Lock()
	s.sweep(now)
	state := s.tenants[tenantID]
	if state == nil && (tenantID == tenant.System || s.quota.AdmitTenant(credential)) {
		state = &tenantState{addedBy: credential}
		s.tenants[strings.Clone(tenantID)] = state
	}
	if state != nil {
		change(s, state, now)
	}
	s.mu.Unlock()

	if state == nil {
		t.untracked.Inc()
		t.untrackedLog.Do(func() {
			t.log.Warn("too many tenants to track their clients", "tenant", tenantID, "credential", credential)
		})
	}
}

// client finds or adds a client. certain is false if the request has several clusters, which may be labels of
// exporters. Such clients get only half of a tenant's room, and the result is nil if they do not fit.
func (s *slice) client(state *tenantState, credential, cluster string, certain bool) *client {
	for i := range state.clients {
		if c := &state.clients[i]; c.cluster == cluster && c.credential == credential {
			return c
		}
	}
	switch n := len(state.clients); {
	case n == 0 || credential == Other:
	case !certain && (n >= MaxPerTenant/2 || !s.quota.FitsClient(credential)):
		return nil
	case n >= MaxPerTenant || !s.quota.FitsClient(credential):
		return s.client(state, Other, Other, true)
	}
	s.quota.AddClient(credential)
	state.clients = append(state.clients, client{credential: credential, cluster: cluster})
	return &state.clients[len(state.clients)-1]
}

func (c *client) observe(lag time.Duration, now time.Time) {
	const limit = 50 * 365 * 24 * time.Hour
	seconds := int32(min(max(lag, -limit), limit) / time.Second)
	switch now.Unix()/60 - c.last/60_000 {
	case 0:
		c.lags[0] = SmallerLag(c.lags[0], seconds)
	case 1:
		c.lags = [2]int32{seconds, c.lags[0]}
	default:
		c.lags = [2]int32{seconds, seconds}
	}
	c.last = now.UnixMilli()
}

// countRequest records the kind and the outcome of the request at c.last.
func (c *client) countRequest(w *Write, accepted bool) {
	const maxRequests = 1000
	if accepted {
		c.accepted = c.last
	}
	if w.Processed || len(w.Failures) > 0 {
		c.answered = c.last
	}
	if !w.Dropped {
		c.kept = c.last
	}
	if c.pure+c.mixed >= maxRequests {
		c.pure, c.mixed = c.pure/2, c.mixed/2
	}
	if w.clusterCount == 1 || c.credential == Other {
		c.pure++
	} else {
		c.mixed++
	}
}

// SmallerLag returns the lag that is closer to 0. A client is on time if any of its requests is, because some
// exporters set their own timestamps.
func SmallerLag[T int32 | int](a, b T) T {
	if max(a, -a) <= max(b, -b) {
		return a
	}
	return b
}

// sweep deletes the expired entries, at most once per minute.
func (s *slice) sweep(now time.Time) {
	if now.Sub(s.sweptAt).Abs() < time.Minute {
		return
	}
	if s.tenants == nil {
		s.tenants = map[string]*tenantState{}
	}
	s.sweptAt, s.quota = now, Quota{}
	for id, state := range s.tenants {
		state.clients = slices.DeleteFunc(state.clients, func(c client) bool {
			return now.Sub(time.UnixMilli(c.last)).Abs() > retention
		})
		state.rejections = slices.DeleteFunc(state.rejections, func(r rejection) bool { return r.expired(now) })
		if len(state.clients)+len(state.rejections) == 0 {
			delete(s.tenants, id)
			continue
		}

		s.quota.add(tenantEntries, state.addedBy)
		for i := range state.clients {
			s.quota.AddClient(state.clients[i].credential)
		}
		for i := range state.rejections {
			s.quota.add(rejectionEntries, state.rejections[i].credential)
		}
	}
}

// Package metricusage records which metrics each tenant queries, and reports the unused metrics.
//
// A Recorder notes the selectors of queries in memory, with a resolution of one day. Its service adds
// new uses to the tenant's history in the bucket, which all queriers and rulers share. If a use is lost
// because of a limit or a corrupt object, the history records that too, and reports carry a warning.
package metricusage

import (
	"context"
	"hash/maphash"
	"log/slog"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/bucket"
	"github.com/duramendb/duramen/chunkstore/manifest"
	"github.com/duramendb/duramen/chunkstore/objectset"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// These limits bound the memory of a Recorder over all tenants.
const (
	// maxTenants is above the default of ingester.max_tenants. Each flush removes the tenants that do
	// not exist.
	maxTenants = 50_000
	// seenBytes is the approximate memory of one entry of tenantState.seen.
	seenBytes = 20
	// maxSeenPerTenant keeps one tenant from using up Recorder.maxSeen.
	maxSeenPerTenant = maxNames + 2*maxSelectors
)

// allTenants takes the place of a tenant ID for the history that records that maxTenants was exceeded.
// That history has no uses, and is part of every report. The name is not a valid tenant ID.
const allTenants = "~all"

// Values of Source.Kind.
const (
	Dashboard  = "dashboard"
	Rule       = "rule"
	Credential = "credential"
	Client     = "client"
)

// maxSourceBytes is the length to which Source.Name is truncated.
const maxSourceBytes = 200

// Source identifies the origin of a query.
type Source struct {
	Kind string `json:"kind"`
	// Name is a dashboard UID, a rule group, the name of a credential or a user agent.
	Name string `json:"name"`
	// CrossTenant is true if the query involves another tenant. The name of the source and the text of
	// the selectors may then belong to that tenant, so they are not recorded.
	CrossTenant bool `json:"-"`
}

// hiddenText replaces the texts that Source.CrossTenant hides.
const hiddenText = "(cross-tenant query)"

// Manifests provides the newest manifest of a tenant.
type Manifests interface {
	Refresh(ctx context.Context, tenantID string) (*manifest.Manifest, error)
}

// Ingesters provides the number of active series of a tenant.
type Ingesters interface {
	UserStats(ctx context.Context, tenantID string) (ingesterapi.UserStats, error)
}

// Recorder records the metrics that queries read. It is safe for concurrent use.
type Recorder struct {
	objects   objectset.Set[object]
	manifests Manifests
	ingesters Ingesters
	now       func() time.Time
	log       *slog.Logger
	seed      maphash.Seed
	// flushEarly receives a value if the pending uses approach their limit.
	flushEarly chan struct{}

	// maxPendingBytes limits the uses that are not in the bucket yet. At half of it, a flush starts early.
	maxPendingBytes int
	// maxSeen limits the hashes of today's uses. Exceeding it loses no use, but makes each flush read
	// the histories of the affected tenants.
	maxSeen int

	failures, overflows prometheus.Counter

	mu           sync.RWMutex
	tenants      map[string]*tenantState
	seen         int // total length of tenantState.seen
	pendingBytes int // total size of tenantState.pending
	flushErr     error
}

// tenantState is guarded by Recorder.mu.
type tenantState struct {
	// seen holds the hashes of the targets that were recorded on the given day.
	day  day
	seen map[uint64]struct{}
	// pending holds the uses that may not be in the bucket yet. It is nil if there is nothing to save.
	pending *history
}

// New returns a Recorder that stores its histories in bkt. It stores them only for tenants that have
// blocks in manifests or series in ingesters. It holds at most about memoryBytes. reg may be nil.
func New(
	bkt bucket.Bucket, manifests Manifests, ingesters Ingesters, memoryBytes int64, now func() time.Time,
	log *slog.Logger, reg prometheus.Registerer,
) *Recorder {
	counter := func(name, help string) prometheus.Counter {
		opts := prometheus.CounterOpts{Name: "duramen_querier_metric_usage_" + name, Help: help}
		return promauto.With(reg).NewCounter(opts)
	}
	return &Recorder{
		objects: objectset.Set[object]{
			Bucket: bkt, Prefix: prefix, Version: formatVersion, MaxBytes: maxObjectBytes, Log: log,
		},
		manifests: manifests, ingesters: ingesters, now: now, log: log,
		maxPendingBytes: int(memoryBytes / 2), maxSeen: int(memoryBytes / 2 / seenBytes),
		seed: maphash.MakeSeed(), flushEarly: make(chan struct{}, 1), tenants: map[string]*tenantState{},
		failures: counter("save_failures_total",
			"Total number of failed attempts to save the queried metrics of a tenant in the bucket."),
		overflows: counter("unrecorded_selectors_total",
			"Total number of selectors that were not recorded as metric usage because a memory limit was reached."),
	}
}

// Record notes that a query has read the series of a tenant that satisfy the matchers. It does not
// allocate memory for a metric name or pattern that it has already recorded today.
func (r *Recorder) Record(tenantID string, source Source, matchers []*labels.Matcher) {
	t := targetOf(matchers)
	if t.kind == unnamed {
		t.text = hiddenText
		if !source.CrossTenant {
			t.text = formatSelector(matchers)
		}
	}
	if !utf8.ValidString(t.text) { // No series has such a name, and JSON cannot represent it.
		return
	}

	now, hash := r.now(), maphash.String(r.seed, t.text)+uint64(t.kind)
	known := false
	r.mu.RLock()
	if state := r.tenants[tenantID]; state != nil && state.day == dayOf(now) {
		_, known = state.seen[hash]
	}
	r.mu.RUnlock()

	if !known && !r.add(tenantID, source, t, hash, now) {
		r.overflows.Inc()
	}
}

// add is the slow path of Record. It returns false if a limit prevents recording the use.
func (r *Recorder) add(tenantID string, source Source, t target, hash uint64, now time.Time) bool {
	name := hiddenText
	if !source.CrossTenant {
		name = truncate(source.Name, maxSourceBytes)
	}
	u := use{dayOf(now), Source{Kind: source.Kind, Name: name}}
	t.text = strings.Clone(t.text) // The text points into the query, which can be large.

	r.mu.Lock()
	defer r.mu.Unlock()
	if r.tenants[tenantID] == nil && len(r.tenants) >= maxTenants {
		r.stateToSave(allTenants, now).pending.overflow = u.day
		return false
	}

	state := r.stateToSave(tenantID, now)
	if h := state.pending; h.uses[t].day < u.day {
		if !h.hasRoom(t, u) || r.pendingBytes+entryBytes(t, u) > r.maxPendingBytes {
			h.overflow = max(h.overflow, u.day)
			return false
		}
		before := h.bytes
		h.put(t, u)
		r.addPendingBytes(h.bytes - before)
	}

	if _, known := state.seen[hash]; !known && r.seen < r.maxSeen && len(state.seen) < maxSeenPerTenant {
		state.seen[hash] = struct{}{}
		r.seen++
	}
	return true
}

// stateToSave returns the state of a tenant for the current day, with a pending history. The caller
// must hold r.mu.
func (r *Recorder) stateToSave(tenantID string, now time.Time) *tenantState {
	state := r.tenants[tenantID]
	if state == nil {
		state = &tenantState{}
		r.tenants[strings.Clone(tenantID)] = state
	}
	if state.seen == nil || state.day != dayOf(now) {
		r.seen -= len(state.seen)
		state.day, state.seen = dayOf(now), map[uint64]struct{}{}
	}
	if state.pending == nil {
		state.pending = newHistory()
		state.pending.since = now.UnixMilli()
	}
	return state
}

// addPendingBytes requests an early flush when the pending uses pass half of their limit. That happens
// after midnight, when all uses are new. The caller must hold r.mu.
func (r *Recorder) addPendingBytes(n int) {
	threshold := r.maxPendingBytes / 2
	if r.pendingBytes < threshold && r.pendingBytes+n >= threshold {
		select {
		case r.flushEarly <- struct{}{}:
		default:
		}
	}
	r.pendingBytes += n
}

// copyPending returns a copy of the pending history of a tenant. It is empty if there is none.
func (r *Recorder) copyPending(tenantID string) *history {
	r.mu.RLock()
	defer r.mu.RUnlock()
	if state := r.tenants[tenantID]; state != nil && state.pending != nil {
		return state.pending.clone()
	}
	return newHistory()
}

// truncate returns a copy of at most the first n bytes of text, without invalid UTF-8.
func truncate(text string, n int) string {
	return strings.Clone(strings.ToValidUTF8(text[:min(n, len(text))], ""))
}

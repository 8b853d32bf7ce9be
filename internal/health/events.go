package health

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"sync"
	"time"
)

// Event is a kind of incident that affects one tenant, and counts as current for some time after it has occurred.
type Event uint8

// The events. The table events describes them.
const (
	RateLimited Event = iota
	SeriesLimited
	StreamsMerged
	RetryUnverified
	WriteAltered
	ResourceShortened
	BlockLimited
	SamplesDeferred
	SeriesLackMemory
	TenantLimited
	TenantWaits
)

// eventDefinition derives the health check, the log line and the tenant's data health of an Event.
type eventDefinition struct {
	lasts   time.Duration
	message string // of the log line
	// isError is true if the example is the text of an error. It is then logged as "err".
	isError bool
	// anyTenant merges the incidents of all tenants, because one cause can affect any number of them.
	anyTenant bool
	// condition is the name of the check that warns with summary, or "".
	condition, summary string
	// problem is the tenant.ProblemKind in the tenant's data health, or "".
	problem string
}

const writeWarning = "write accepted with a warning"

var events = [...]eventDefinition{
	// The limits last long enough that the check does not flap if a client writes once a minute.
	RateLimited: {
		lasts: 2 * time.Minute, message: "samples rejected by the rate limit", condition: "tenant limits",
		summary: "samples are being rejected because the limit ingestion_rate is exceeded",
	},
	SeriesLimited: {
		lasts: 2 * time.Minute, message: "samples discarded by the series limit", condition: "tenant limits",
		summary: "samples are being rejected because the limit max_global_series_per_user or max_series_per_metric, " +
			"or the share of an ingester's memory, is exceeded",
	},
	// One occurrence must fire an alert.
	StreamsMerged: {
		lasts: 5 * time.Minute, message: writeWarning, condition: "merged streams", problem: "series_conflicts",
		summary: "different streams are stored as one series (reason merged_streams)",
	},
	// The retries after one crash must not fire an alert.
	RetryUnverified: {
		lasts: 2 * time.Minute, message: writeWarning, condition: "unverified retries", problem: "write_warnings",
		summary: "samples that equal a stored sample were taken for retries, but may be other points " +
			"(reason unverified_retry)",
	},
	// One occurrence must fire an alert, because one histogram with a reduced resolution causes a false counter reset.
	WriteAltered: {lasts: 15 * time.Minute, message: writeWarning, problem: "write_warnings"},
	// This is no problem, because no sample is lost and Java clients cause it with every request.
	ResourceShortened: {lasts: eventLogInterval, message: writeWarning},

	// The events of ingesters are only logged. The client gets the cause in its response.
	BlockLimited: {
		lasts: eventLogInterval, message: "write of old samples rejected by the local block limit", isError: true,
	},
	SamplesDeferred: {lasts: eventLogInterval, message: "samples deferred for lack of memory", isError: true},
	SeriesLackMemory: {
		lasts: eventLogInterval, message: "new series rejected for lack of memory", isError: true, anyTenant: true,
	},
	TenantLimited: {
		lasts: eventLogInterval, message: "write for a new tenant rejected by the tenant limit", isError: true,
		anyTenant: true,
	},
	TenantWaits: {lasts: eventLogInterval, message: "tenant must wait for its TSDB", isError: true, anyTenant: true},
}

// eventLogInterval is the minimum time between log lines for one Incident.
const eventLogInterval = time.Minute

// Incident identifies the occurrences of an Event for one tenant.
type Incident struct {
	Event  Event
	Tenant string
	// Reason is one of a few constants, or "".
	Reason string
}

// Problem returns the tenant.ProblemKind of the incident, or "" if it is not part of the tenant's data health.
func (i Incident) Problem() string { return events[i.Event].problem }

type occurrences struct {
	last, logged time.Time
	unlogged     int // samples since the last log line
	example      string
}

// Events holds the current incidents of a component. The zero value is ready to use, and safe for concurrent use.
type Events struct {
	mu      sync.Mutex
	current map[Incident]occurrences
	sweptAt time.Time
}

// Raise records an occurrence that has affected a number of samples, which is 0 if it is unknown. It logs each
// incident at most once per minute.
func (e *Events) Raise(log *slog.Logger, now time.Time, i Incident, samples int, example string) {
	definition, key := &events[i.Event], i
	if definition.anyTenant {
		key.Tenant = ""
	}

	e.mu.Lock()
	o := e.current[key]
	o.last, o.unlogged = now, o.unlogged+samples
	samples, due := o.unlogged, now.Sub(o.logged) >= eventLogInterval
	if due {
		o.logged, o.unlogged, o.example = now, 0, example
	}
	if e.current == nil {
		e.current = map[Incident]occurrences{}
	}
	e.current[key] = o
	if now.Sub(e.sweptAt) >= eventLogInterval { // A component without checks never calls Current.
		e.sweep(now)
	}
	e.mu.Unlock()

	if !due {
		return
	}
	log = log.With("tenant", i.Tenant)
	if i.Reason != "" {
		log = log.With("reason", i.Reason)
	}
	if samples > 0 {
		log = log.With("samples", samples)
	}
	if definition.isError {
		log = log.With("err", example)
	} else {
		log = log.With("example", example)
	}
	log.Warn(definition.message) //nolint:sloglint // The messages are constants.
}

// Current returns the current incidents, each with its last logged example. It forgets the others.
func (e *Events) Current(now time.Time) map[Incident]string {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.sweep(now)
	examples := make(map[Incident]string, len(e.current))
	for i, o := range e.current {
		examples[i] = o.example
	}
	return examples
}

// sweep forgets the incidents that have ended. The caller must hold e.mu.
func (e *Events) sweep(now time.Time) {
	e.sweptAt = now
	maps.DeleteFunc(e.current, func(i Incident, o occurrences) bool { return now.Sub(o.last) >= events[i.Event].lasts })
}

// Check returns a warning while an event of the condition is current. It names no tenant, because every tenant can
// see the result.
func (e *Events) Check(condition string, now time.Time) error {
	var tenants [len(events)]int
	for i := range e.Current(now) {
		tenants[i.Event]++
	}
	var errs []error
	for event, n := range tenants {
		if n > 0 && events[event].condition == condition {
			errs = append(errs, fmt.Errorf("%s (affected tenants: %d); the log names them", events[event].summary, n))
		}
	}
	return AsWarning(errors.Join(errs...))
}

package serieslimit

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/duramendb/duramen/internal/unitfmt"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

const (
	// largestMetrics is the number of metrics that a rejection lists.
	largestMetrics = 3
	// largestMaxAge is how long that list is reused. Building it scans all metric names, and a
	// tenant at its limit may send thousands of new series per second.
	largestMaxAge = 10 * time.Second
	// maxNameRunes shortens metric names in messages, because Prometheus logs only the first 512
	// bytes of a response.
	maxNameRunes = 64
)

// Error reports that a series would exceed a limit. Its text is meant for the client.
type Error struct {
	Reason ingesterapi.Reason
	// ShortOfMemory is true if the cause is the memory of the ingester, and not a limit of the tenant.
	ShortOfMemory bool
	text          string
}

func (e *Error) Error() string { return e.text }

type causeKind int

const (
	tooManyOfTenant causeKind = iota
	tooManyOfMetric
	tooManyEnded
	tooLarge
	shortOfMemory
)

// cause holds the values that the text of an Error depends on.
type cause struct {
	kind                      causeKind
	metric, largest           string
	series, limit, configured int
	bytes                     int64
}

// rejections caches the parts of an Error, so that a rejection does not allocate.
type rejections struct {
	last          *Error
	lastCause     cause
	lastAt        time.Time
	largest       string // result of describeLargest
	largestAt     time.Time
	largestInHead bool
}

func (l *Limiter) configured(kind causeKind) int {
	limits := l.limits.For(l.tenantID)
	if kind == tooManyOfMetric {
		return limits.MaxSeriesPerMetric
	}
	return limits.MaxGlobalSeriesPerUser
}

func (l *Limiter) rejectSize() *Error {
	return l.reject(cause{kind: tooLarge, series: l.series, bytes: int64(l.size.bytes), limit: l.perTenant})
}

func (l *Limiter) rejectMemory() *Error {
	return l.reject(cause{kind: shortOfMemory, series: l.series, bytes: l.Bytes()})
}

// reject returns the error for a series that exceeds a limit.
func (l *Limiter) reject(c cause) *Error {
	r, reason := &l.rejections, ingesterapi.ReasonPerMetricSeriesLimit
	if c.configured = l.configured(c.kind); c.kind != tooManyOfMetric {
		reason, c.largest = ingesterapi.ReasonSeriesLimit, l.describeLargest(c.kind != tooManyOfTenant)
	}
	if r.lastAt = l.now; c != r.lastCause {
		r.lastCause = c
		r.last = &Error{Reason: reason, ShortOfMemory: c.kind == shortOfMemory, text: c.describe()}
	}
	return r.last
}

// describeLargest lists the metrics with the most active series, or with the most series in the head.
func (l *Limiter) describeLargest(inHead bool) string {
	r := &l.rejections
	if l.now.Sub(r.largestAt).Abs() < largestMaxAge && inHead == r.largestInHead {
		return r.largest
	}

	largerFirst := func(a, b ingesterapi.Count) int {
		return cmp.Or(cmp.Compare(b.Value, a.Value), cmp.Compare(a.Name, b.Name))
	}
	top := make([]ingesterapi.Count, 0, largestMetrics+1)
	for name := range l.active.Metrics() {
		totals := l.active.OfMetric(name)
		metric := ingesterapi.Count{Name: name, Value: uint64(totals.Active)}
		if inHead {
			metric.Value = uint64(totals.InHead)
		}
		at, _ := slices.BinarySearchFunc(top, metric, largerFirst)
		top = slices.Insert(top, at, metric)
		top = top[:min(len(top), largestMetrics)]
	}

	texts := make([]string, len(top))
	for i, metric := range top {
		texts[i] = fmt.Sprintf("%.*q (%d)", maxNameRunes, metric.Name, metric.Value)
	}
	r.largest, r.largestAt, r.largestInHead = strings.Join(texts, ", "), l.now, inHead
	return r.largest
}

func (c *cause) describe() string {
	subject, setting, largest := "the tenant", "max_global_series_per_user", "; largest metrics: "+c.largest
	series := fmt.Sprintf("%d active series", c.series)
	switch c.kind {
	case tooManyOfTenant:
	case tooManyOfMetric:
		subject, setting, largest = fmt.Sprintf("metric %.*q", maxNameRunes, c.metric), "max_series_per_metric", ""
	case tooManyEnded:
		series = fmt.Sprintf("%d active or recently ended series (at most %d times the limit plus %d)",
			c.series, inHeadFactor, inHeadBase)
	case tooLarge:
		series = fmt.Sprintf("%d series that count as %d because of their size (labels and histogram buckets)",
			c.series, (c.bytes-baseBytes)/bytesPerSeries)
	case shortOfMemory:
		return fmt.Sprintf("series limit exceeded: an ingester is short of memory, and the tenant has used its "+
			"share with %d active or recently ended series (%s)%s; stop sending the excess series, which then leave "+
			"the memory within an hour, or ask the operator to add memory",
			c.series, unitfmt.Bytes(c.bytes), largest)
	}

	switch {
	case c.limit == c.configured:
	case c.series >= c.configured && c.kind <= tooManyOfMetric: // The whole limit applies, whether owned or not.
		series += " on one ingester, including any that have moved to other ingesters"
	default:
		series += fmt.Sprintf(" on one ingester, whose share of the limit is %d", c.limit)
	}
	return fmt.Sprintf("series limit exceeded: %s has %s, and %s is %d%s; %s",
		subject, series, setting, c.configured, largest, tenant.RaiseHint)
}

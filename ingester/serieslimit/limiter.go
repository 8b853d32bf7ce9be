// Package serieslimit enforces the limits on the active series of one tenant in one ingester. A
// Limiter is the series callback of the tenant's TSDB. It counts the series of each metric, and
// rejects new series that would exceed the limit of the tenant or of their metric. The tenant's limit
// also bounds the total size of the series.
package serieslimit

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/common/model"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/chunks"

	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/ring/locallimits"
	"github.com/duramendb/duramen/tenant"
)

const (
	// largestMetrics is the number of metrics that a rejection by the tenant's limit lists.
	largestMetrics = 3
	// largestMaxAge is how long that list is reused. Building it scans all metric names, and a
	// tenant at its limit may send thousands of new series per second.
	largestMaxAge = 10 * time.Second
	// maxNameRunes shortens metric names in messages, because Prometheus logs only the first 512
	// bytes of a response.
	maxNameRunes = 64
)

// Limits provides the series limits of each tenant. 0 means no limit. Limits may change at run time.
type Limits interface {
	// MaxSeries and MaxSeriesPerMetric return the limits that this ingester enforces. In a cluster,
	// they are its share of the configured limits.
	MaxSeries(tenantID string) int
	MaxSeriesPerMetric(tenantID string) int
	// ConfiguredSeriesLimits returns the limits as the operator has set them, for error messages.
	ConfiguredSeriesLimits(tenantID string) (perTenant, perMetric int)
}

// Error reports that a new series would exceed a limit. Its text is meant for the client.
type Error struct {
	Reason ingesterapi.Reason
	text   string
}

func (e *Error) Error() string { return e.text }

// Limiter implements tsdb.SeriesLifecycleCallback. It is safe for concurrent use, except that
// only one goroutine at a time may create series after Start.
//
// It allows all series until Start is called, so that a lower limit never drops accepted samples
// during WAL replay.
type Limiter struct {
	tenantID string
	limits   Limits
	now      func() time.Time

	mu sync.Mutex
	// byMetric holds the number of series of each metric, and is nil before Start. Its values are
	// pointers, because assigning to a map entry would replace the key with a part of a label set.
	byMetric map[string]*int
	series   int
	size     headSize

	head *tsdb.Head // set by Start
	// owned counts the series in ownership, for the metrics that have reached their share of a limit.
	// Only PreCreation replaces ownership, so it may read that field without mu.
	owned     map[string]*ownedCount
	ownership *locallimits.Ownership

	largest   string // result of describeLargest
	largestAt time.Time
	// lastError is reused while its cause stays the same, so that a rejection does not allocate.
	lastError *Error
	lastCause cause
}

// cause holds the values that the text of an Error depends on.
type cause struct {
	reason                    ingesterapi.Reason
	metric, largest           string
	series, limit, configured int
	bytes                     int // size of the series, or 0 if their number is the cause
}

// New returns a Limiter for one open of a tenant's TSDB.
func New(tenantID string, limits Limits, now func() time.Time) *Limiter {
	return &Limiter{tenantID: tenantID, limits: limits, now: now}
}

// Start counts the series that the head has replayed, and begins to enforce the limits. It must be
// called before the first append. Counting during the replay would be wrong, because the WAL is
// replayed twice after a repair.
func (l *Limiter) Start(ctx context.Context, head *tsdb.Head) (err error) {
	index, err := head.Index()
	if err != nil {
		return fmt.Errorf("count series per metric: %w", err)
	}
	defer func() { err = errors.Join(err, index.Close()) }()
	names, err := index.LabelValues(ctx, model.MetricNameLabel, nil)
	if err != nil {
		return fmt.Errorf("count series per metric: %w", err)
	}

	byMetric := make(map[string]*int, len(names))
	for _, name := range names {
		postings, err := index.Postings(ctx, model.MetricNameLabel, name)
		n := 0
		for err == nil && postings.Next() {
			n++
		}
		if err != nil || postings.Err() != nil {
			return fmt.Errorf("count series of metric %s: %w", name, cmp.Or(err, postings.Err()))
		}
		byMetric[strings.Clone(name)] = &n
	}
	size, err := measureHead(ctx, head, index)
	if err != nil {
		return fmt.Errorf("measure the size of the series: %w", err)
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.byMetric, l.series = byMetric, int(head.NumSeries())
	l.head, l.size = head, size
	return nil
}

// PreCreation returns an *Error if a new series would exceed a limit.
func (l *Limiter) PreCreation(series labels.Labels) error {
	perTenant, perMetric := l.limits.MaxSeries(l.tenantID), l.limits.MaxSeriesPerMetric(l.tenantID)
	if perTenant == 0 && perMetric == 0 {
		return nil
	}
	configuredPerTenant, configuredPerMetric := l.limits.ConfiguredSeriesLimits(l.tenantID)
	metric, now := series.Get(model.MetricNameLabel), l.now()

	ofMetric := cause{
		reason: ingesterapi.ReasonPerMetricSeriesLimit, metric: metric,
		limit: perMetric, configured: configuredPerMetric,
	}
	ofTenant := cause{reason: ingesterapi.ReasonSeriesLimit, limit: perTenant, configured: configuredPerTenant}
	l.mu.Lock()
	if n := l.byMetric[metric]; n != nil {
		ofMetric.series = *n
	}
	ofTenant.series = l.series
	inHead, bytes := l.series, l.size.bytes
	l.mu.Unlock()

	for _, c := range [...]*cause{&ofMetric, &ofTenant} {
		exceeds, err := l.exceeds(c, now)
		if err != nil {
			return err
		}
		if exceeds {
			return l.reject(*c, now)
		}
	}
	if exceedsSize(bytes, inHead, perTenant) {
		return l.rejectSize(bytes, inHead, perTenant)
	}
	return nil
}

// reject returns the error for a series that exceeds a limit.
func (l *Limiter) reject(c cause, now time.Time) *Error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if c.reason == ingesterapi.ReasonSeriesLimit {
		c.largest = l.describeLargest(now)
	}
	if c != l.lastCause {
		l.lastCause, l.lastError = c, &Error{Reason: c.reason, text: c.describe()}
	}
	return l.lastError
}

// PostCreation counts a new series.
func (l *Limiter) PostCreation(series labels.Labels) {
	metric := series.Get(model.MetricNameLabel)
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byMetric == nil {
		return
	}

	l.series++
	l.size.addLabels(series, 1)
	l.adjustOwned(series, metric, 1)
	if n := l.byMetric[metric]; n != nil {
		*n++
	} else {
		l.byMetric[strings.Clone(metric)] = new(1)
	}
}

// PostDeletion stops counting series that have left the head.
func (l *Limiter) PostDeletion(deleted map[chunks.HeadSeriesRef]labels.Labels) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byMetric == nil {
		return
	}

	l.series -= len(deleted)
	for ref, series := range deleted {
		l.size.remove(storage.SeriesRef(ref), series)
		metric := series.Get(model.MetricNameLabel)
		l.adjustOwned(series, metric, -1)
		if n := l.byMetric[metric]; n != nil && *n > 1 {
			*n--
		} else {
			delete(l.byMetric, metric)
			delete(l.owned, metric)
		}
	}
}

// describeLargest lists the metrics with the most series. The caller must hold l.mu.
func (l *Limiter) describeLargest(now time.Time) string {
	if now.Sub(l.largestAt).Abs() < largestMaxAge {
		return l.largest
	}

	largerFirst := func(a, b ingesterapi.Count) int {
		return cmp.Or(cmp.Compare(b.Value, a.Value), cmp.Compare(a.Name, b.Name))
	}
	top := make([]ingesterapi.Count, 0, largestMetrics+1)
	for name, n := range l.byMetric {
		metric := ingesterapi.Count{Name: name, Value: uint64(*n)}
		at, _ := slices.BinarySearchFunc(top, metric, largerFirst)
		top = slices.Insert(top, at, metric)
		top = top[:min(len(top), largestMetrics)]
	}

	texts := make([]string, len(top))
	for i, metric := range top {
		texts[i] = fmt.Sprintf("%.*q (%d)", maxNameRunes, metric.Name, metric.Value)
	}
	l.largest, l.largestAt = strings.Join(texts, ", "), now
	return l.largest
}

func (c *cause) describe() string {
	subject, setting, largest := "the tenant", "max_global_series_per_user", "; largest metrics: "+c.largest
	if c.reason == ingesterapi.ReasonPerMetricSeriesLimit {
		subject, setting, largest = fmt.Sprintf("metric %.*q", maxNameRunes, c.metric), "max_series_per_metric", ""
	}
	share := ""
	switch {
	case c.limit == c.configured:
	case c.series >= c.configured: // The whole limit applies to all series in the head, whether owned or not.
		share = " on one ingester, including any that have moved to other ingesters"
	default:
		share = fmt.Sprintf(" on one ingester, whose share of the limit is %d", c.limit)
	}
	size := ""
	if c.bytes > 0 {
		size = fmt.Sprintf(" that count as %d because of their size (labels and histogram buckets)",
			(c.bytes-baseBytes)/bytesPerSeries)
	}
	return fmt.Sprintf("series limit exceeded: %s has %d active series%s%s, and %s is %d%s; %s",
		subject, c.series, size, share, setting, c.configured, largest, tenant.RaiseHint)
}

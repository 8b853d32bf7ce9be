// Package usageseries stores the usage of all tenants as time series in the system tenant, once per
// minute. Bills, usage history and alerts before a limit is reached are then PromQL queries.
//
// Every ruler runs a Recorder, and the ring selects the one that writes. Samples are stamped on the
// minute, so a minute counts once even if two rulers write it.
package usageseries

import (
	"cmp"
	"context"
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
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/internal/service"
)

const (
	// collectDelay is the time between the start of a minute and its collection. Instances report
	// rates for the last full minute, so their clocks must agree on which minute that is.
	collectDelay = 10 * time.Second
	// collectTimeout ends a collection before the next one is due.
	collectTimeout = 45 * time.Second

	// maxValues is the number of values of a tenant's usage label that get their own series.
	maxValues = 100
	// fetchedValues is the number of values that each ingester returns. It exceeds maxValues, because
	// the largest values of a tenant need not be the largest on every ingester.
	fetchedValues = 10 * maxValues
	// concurrentTenants limits the number of concurrent cardinality requests.
	concurrentTenants = 4
	// batchSize is the maximum number of samples in one write.
	batchSize = 5000
)

// Sources holds the components that a Recorder reads from and writes to.
type Sources struct {
	// IsOwner reports whether this process must record the usage.
	IsOwner func() bool
	// Usage returns the usage of all tenants. It must return an error if the result is incomplete.
	Usage func(ctx context.Context) ([]*usage.Tenant, error)
	// UsageLabel returns the label by which a tenant's series are attributed, or "".
	UsageLabel func(tenantID string) string
	// Cardinality counts the active series of a tenant by the values of labels.
	Cardinality func(
		ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher,
	) (ingesterapi.Cardinality, error)
	// Storage writes to the system tenant.
	Storage storage.Appendable
}

// Recorder writes the usage series.
type Recorder struct {
	src               Sources
	log               *slog.Logger
	minutes, failures prometheus.Counter

	mu sync.Mutex
	// attributed holds the samples that recordByLabel has last written for each tenant.
	attributed map[string][]sample
}

// New returns a Recorder. It records nothing until Run is called.
func New(src Sources, log *slog.Logger, reg prometheus.Registerer) *Recorder {
	f := promauto.With(reg)
	return &Recorder{
		src: src, log: log, attributed: map[string][]sample{},
		minutes: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_usage_recordings_total",
			Help: "Total number of minutes for which this instance tried to record the usage of the tenants.",
		}),
		failures: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_usage_recording_failures_total",
			Help: "Total number of minutes for which some or all usage series were not recorded.",
		}),
	}
}

// Run records the usage once per minute until ctx is done. A minute that fails is not retried,
// because the instances keep no history.
func (r *Recorder) Run(ctx context.Context) error {
	for {
		next := time.Now().Add(-collectDelay).Truncate(time.Minute).Add(time.Minute + collectDelay)
		if err := service.Wait(ctx, time.Until(next)); err != nil {
			return err
		}
		if !r.src.IsOwner() {
			continue
		}

		r.minutes.Inc()
		if err := r.Record(ctx, time.Now().Truncate(time.Minute)); err != nil && ctx.Err() == nil {
			r.failures.Inc()
			r.log.Warn("usage recording failed", "err", err)
		}
	}
}

// Record writes the usage series of one minute.
func (r *Recorder) Record(ctx context.Context, minute time.Time) error {
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	tenants, err := r.src.Usage(ctx)
	if err != nil {
		return err
	}

	var totals []sample
	for _, t := range tenants {
		totals = appendTotals(totals, t)
	}
	if err := r.write(ctx, minute, totals); err != nil {
		return err
	}

	// The failure of one tenant does not cancel the others.
	var group errgroup.Group
	group.SetLimit(concurrentTenants)
	r.mu.Lock()
	ended := maps.Clone(r.attributed)
	r.mu.Unlock()
	for _, t := range tenants {
		if label := r.src.UsageLabel(t.Tenant); label != "" && t.Series > 0 {
			delete(ended, t.Tenant)
			group.Go(func() error { return r.recordByLabel(ctx, minute, t.Tenant, label) })
		}
	}
	for id := range ended {
		group.Go(func() error { return r.replaceAttributed(ctx, minute, id, nil) })
	}
	return group.Wait()
}

// sample is the value of one series in one minute.
type sample struct {
	labels labels.Labels
	value  float64
}

// appendTotals appends the samples that describe a tenant as a whole.
func appendTotals(to []sample, t *usage.Tenant) []sample {
	add := func(name string, value float64, extra ...string) {
		to = append(to, sample{labels.FromStrings(append(extra, "__name__", name, "tenant", t.Tenant)...), value})
	}
	add("duramen_usage_active_series", float64(t.Series))
	add("duramen_usage_ingested_samples_per_second", t.SamplesPerSecond)
	add("duramen_usage_rate_limited_requests_per_minute", float64(t.LimitedPerMinute))
	add("duramen_usage_queries_per_hour", float64(t.Queries))
	add("duramen_usage_query_cpu_seconds_per_hour", t.QueryCPUSeconds)
	if t.Blocks > 0 { // After a compactor restarts, the size is unknown until its first scan.
		add("duramen_usage_stored_bytes", float64(t.SizeBytes))
	}
	for _, r := range t.Rejections {
		add("duramen_usage_discarded_samples_per_minute", float64(r.PerMinute), "reason", string(r.Reason))
	}

	// An unlimited tenant has no limit series, so that a ratio of usage to limit is empty.
	if t.MaxSeries > 0 {
		add("duramen_usage_active_series_limit", float64(t.MaxSeries))
	}
	if t.IngestionRate > 0 {
		add("duramen_usage_ingestion_rate_limit", t.IngestionRate)
	}
	return to
}

// recordByLabel writes the number of a tenant's active series for each of the largest values of a
// label. One more series has the remainder, so that the series add up to the tenant's total.
func (r *Recorder) recordByLabel(ctx context.Context, minute time.Time, tenantID, label string) error {
	c, err := r.src.Cardinality(ctx, tenantID, []string{label}, fetchedValues)
	if err != nil {
		return fmt.Errorf("count the series of tenant %s by %s: %w", tenantID, label, err)
	}
	var values []ingesterapi.Count
	for _, l := range c.Labels {
		values = append(values, l.Values...)
	}
	slices.SortFunc(values, func(a, b ingesterapi.Count) int {
		return cmp.Or(cmp.Compare(b.Value, a.Value), cmp.Compare(a.Name, b.Name))
	})

	b := labels.NewBuilder(labels.FromStrings(
		"__name__", "duramen_usage_attributed_series", "tenant", tenantID, "label", label))
	remainder := sample{b.Labels(), float64(c.Series)}
	var samples []sample
	for _, v := range values[:min(len(values), maxValues)] {
		samples = append(samples, sample{b.Set("value", v.Name).Labels(), float64(v.Value)})
		remainder.value = max(0, remainder.value-float64(v.Value))
	}
	return r.replaceAttributed(ctx, minute, tenantID, append(samples, remainder))
}

// replaceAttributed writes the attributed series of a tenant, and marks its other attributed series as
// stale. Otherwise a value that has moved into the remainder would count twice during the lookback period.
func (r *Recorder) replaceAttributed(ctx context.Context, minute time.Time, tenantID string, samples []sample) error {
	r.mu.Lock()
	previous := r.attributed[tenantID]
	r.mu.Unlock()

	var markers []sample
	for _, old := range previous {
		if !slices.ContainsFunc(samples, func(s sample) bool { return labels.Equal(s.labels, old.labels) }) {
			markers = append(markers, sample{old.labels, math.Float64frombits(value.StaleNaN)})
		}
	}
	if err := r.write(ctx, minute, append(markers, samples...)); err != nil {
		return err
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	if len(samples) == 0 {
		delete(r.attributed, tenantID)
	} else {
		r.attributed[tenantID] = samples
	}
	return nil
}

// write stores samples with the timestamp of a minute.
func (r *Recorder) write(ctx context.Context, minute time.Time, samples []sample) error {
	for batch := range slices.Chunk(samples, batchSize) {
		app := r.src.Storage.Appender(ctx)
		for _, s := range batch {
			if _, err := app.Append(0, s.labels, minute.UnixMilli(), s.value); err != nil {
				return errors.Join(fmt.Errorf("append usage series: %w", err), app.Rollback())
			}
		}
		// A conflict means that another ruler has recorded this minute.
		if err := app.Commit(); err != nil && !errors.Is(err, storage.ErrOutOfOrderSample) {
			return fmt.Errorf("write usage series: %w", err)
		}
	}
	return nil
}

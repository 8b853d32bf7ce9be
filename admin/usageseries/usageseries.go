// Package usageseries stores the usage and the data health of all tenants as time series in the system
// tenant, once per minute. Bills, usage history and alerts about a tenant's data are then PromQL queries.
//
// Every ruler runs a Recorder, and the ring selects the owner of each slice of the tenants. Samples are
// stamped on the minute, so a minute counts once even if two rulers write it.
package usageseries

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/model/value"
	"github.com/prometheus/prometheus/storage"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/admin/datahealth"
	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/internal/service"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

const (
	// collectDelay is the time between the start of a minute and its collection. Instances report
	// rates for the last full minute, so their clocks must agree on which minute that is.
	collectDelay = 10 * time.Second
	// collectTimeout ends a collection before the next one is due.
	collectTimeout = 45 * time.Second

	// maxValues is the number of values of a tenant's usage label that get their own series.
	maxValues = 100
	// maxValueBytes bounds the labels that a tenant can store in the system tenant, whose limits can be lower.
	maxValueBytes = 256
	// concurrentTenants limits the number of concurrent cardinality requests.
	concurrentTenants = 4
	// batchSize is the maximum number of samples in one write.
	batchSize = 5000
)

// Sources holds the components that a Recorder reads from and writes to.
type Sources struct {
	// IsOwner reports whether this process must record a slice of the tenants.
	IsOwner func(slice int) bool
	// Usage returns the usage of a slice. If the result is incomplete, it must also return an error.
	// With usage.ErrSizesMissing, the minute is recorded.
	Usage func(ctx context.Context, slice int) ([]*usage.Tenant, error)
	// Health returns the reports about a slice.
	Health func(ctx context.Context, slice int) datahealth.Observation
	// Deletions returns the marks of the deleted tenants. Calls are never concurrent.
	Deletions func(ctx context.Context) (map[string]tenantdeletion.Mark, error)
	// UsageLabel returns the label by which a tenant's series are attributed, or "".
	UsageLabel func(tenantID string) string
	// CountByLabel counts the active series of a tenant by the values of a label.
	CountByLabel func(ctx context.Context, tenantID, label string) (ingesterapi.Cardinality, error)
	// Storage writes to the system tenant, and Stored reads from it.
	Storage storage.Appendable
	Stored  storage.Queryable
}

// Recorder writes the usage series.
type Recorder struct {
	src               Sources
	log               *slog.Logger
	minutes, failures prometheus.Counter
	healthFailures    prometheus.Counter

	mu sync.Mutex
	// attributed holds the samples that recordByLabel has last written for each tenant.
	attributed map[string][]sample
	// health holds the owned slices whose history has been restored.
	health map[int]*sliceHealth
}

// New returns a Recorder. It records nothing until Run is called.
func New(src Sources, log *slog.Logger, reg prometheus.Registerer) *Recorder {
	f := promauto.With(reg)
	return &Recorder{
		src: src, log: log, attributed: map[string][]sample{}, health: map[int]*sliceHealth{},
		minutes: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_usage_recordings_total",
			Help: "Total number of minutes for which this instance tried to record the usage of the tenants.",
		}),
		healthFailures: f.NewCounter(prometheus.CounterOpts{
			Name: "duramen_usage_health_recording_failures_total",
			Help: "Total number of minutes for which the data health of some tenants was not recorded.",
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
		if err := r.Record(ctx, time.Now().Truncate(time.Minute)); err != nil && ctx.Err() == nil {
			r.log.Warn("usage recording failed", "err", err)
		}
	}
}

// Record writes the series of the owned slices for one minute. Calls must not be concurrent.
func (r *Recorder) Record(ctx context.Context, minute time.Time) error {
	var owned []int
	for slice := 1; slice <= tenant.Slices; slice++ {
		if r.src.IsOwner(slice) {
			owned = append(owned, slice)
		}
	}
	r.mu.Lock()
	maps.DeleteFunc(r.health, func(slice int, _ *sliceHealth) bool { return !slices.Contains(owned, slice) })
	maps.DeleteFunc(r.attributed, func(id string, _ []sample) bool {
		return !slices.Contains(owned, tenant.SliceOf(id))
	})
	r.mu.Unlock()
	if len(owned) == 0 {
		return nil
	}

	r.minutes.Inc()
	ctx, cancel := context.WithTimeout(ctx, collectTimeout)
	defer cancel()
	deletions := readOnce(func() map[string]tenantdeletion.Mark { return r.readDeletions(ctx) })
	lastSizes := readOnce(func() map[string]float64 { return r.readLastSizes(ctx, minute, deletions()) })

	// The slices run concurrently, because an unreachable member delays each of them. A failure cancels no other work.
	var billing, health, attribution errgroup.Group
	attribution.SetLimit(concurrentTenants)
	for _, slice := range owned {
		billing.Go(func() error { return r.recordUsage(ctx, minute, slice, lastSizes, &attribution) })
	}
	err := r.restore(ctx, minute, owned)
	for _, slice := range owned {
		health.Go(func() error { return r.recordHealth(ctx, minute, slice, deletions) })
	}
	if err = errors.Join(err, health.Wait()); err != nil {
		r.healthFailures.Inc()
	}
	billingErr := errors.Join(billing.Wait(), attribution.Wait())
	if billingErr != nil {
		r.failures.Inc()
	}
	return errors.Join(err, billingErr)
}

// readOnce is like sync.OnceValue, for a function that waits for I/O. Other callers wait on a channel,
// because a goroutine that waits for a mutex stops the fake clock of the simulation.
func readOnce[T any](read func() T) func() T {
	var result T
	var started atomic.Bool
	done := make(chan struct{})
	return func() T {
		if started.CompareAndSwap(false, true) {
			result = read()
			close(done)
		}
		<-done
		return result
	}
}

// sample is the value of one series in one minute.
type sample struct {
	labels labels.Labels
	value  float64
}

// newSample returns a sample of a tenant's usage series. pairs holds label names and values.
func newSample(name, tenantID string, value float64, pairs ...string) sample {
	pairs = append(pairs, labels.MetricName, tenant.UsagePrefix+name, "tenant", tenantID)
	return sample{labels.FromStrings(pairs...).WithoutEmpty(), value}
}

// staleMarkers returns the markers for the series of previous that are not in current.
func staleMarkers(previous, current []sample) (markers []sample) {
	present := make(map[uint64]bool, len(current))
	for _, s := range current {
		present[s.labels.Hash()] = true
	}
	for _, old := range previous {
		if !present[old.labels.Hash()] {
			markers = append(markers, sample{old.labels, math.Float64frombits(value.StaleNaN)})
		}
	}
	return markers
}

// write stores samples with the timestamp of a minute. An invalid series of one tenant does not stop the others.
func (r *Recorder) write(ctx context.Context, minute time.Time, samples []sample) (failure error) {
	for batch := range slices.Chunk(samples, batchSize) {
		app := r.src.Storage.Appender(ctx)
		for _, s := range batch {
			if _, err := app.Append(0, s.labels, minute.UnixMilli(), s.value); err != nil {
				return errors.Join(fmt.Errorf("append usage series: %w", err), app.Rollback())
			}
		}
		// A conflict means that another ruler has recorded this minute.
		if err := app.Commit(); err != nil && !errors.Is(err, storage.ErrOutOfOrderSample) {
			failure = fmt.Errorf("write usage series: %w", err)
			if errkind.Of(err).Retry() {
				break
			}
		}
	}
	return failure
}

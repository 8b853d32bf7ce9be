package usageseries

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"golang.org/x/sync/errgroup"

	"github.com/duramendb/duramen/admin/usage"
	"github.com/duramendb/duramen/internal/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// recordUsage writes the usage of one slice, and starts its attribution by label. If a member is unreachable,
// it writes only the series about limits, because a bill must not depend on figures that are too low.
func (r *Recorder) recordUsage(ctx context.Context, minute time.Time, slice int, attribution *errgroup.Group) error {
	tenants, incomplete := r.src.Usage(ctx, slice)
	var samples []sample
	for _, t := range tenants {
		if samples = appendLimits(samples, t); incomplete == nil {
			samples = appendTotals(samples, t)
		} else if t.IngestionRate > 0 && t.SamplesPerSecond > t.IngestionRate/2 {
			samples = append(samples, newSample("partial_samples_per_second", t.Tenant, t.SamplesPerSecond))
		}
	}
	if err := errors.Join(incomplete, r.write(ctx, minute, samples)); err != nil {
		return err
	}

	r.mu.Lock()
	ended := maps.Clone(r.attributed)
	r.mu.Unlock()
	for _, t := range tenants {
		if label := r.src.UsageLabel(t.Tenant); label != "" && t.ActiveSeries > 0 {
			delete(ended, t.Tenant)
			attribution.Go(func() error { return r.recordByLabel(ctx, minute, t.Tenant, label) })
		}
	}
	for id := range ended {
		if tenant.SliceOf(id) == slice {
			attribution.Go(func() error { return r.replaceAttributed(ctx, minute, id, nil) })
		}
	}
	return nil
}

// appendTotals appends the samples that describe a tenant as a whole.
func appendTotals(to []sample, t *usage.Tenant) []sample {
	add := func(name string, value float64, extra ...string) {
		to = append(to, newSample(name, t.Tenant, value, extra...))
	}
	add("active_series", float64(t.ActiveSeries))
	add("ingested_samples_per_second", t.SamplesPerSecond)
	add("rate_limited_requests_per_minute", float64(t.LimitedPerMinute))
	add("queries_per_hour", float64(t.Queries))
	add("query_cpu_seconds_per_hour", t.QueryCPUSeconds)
	if t.Blocks > 0 { // After a compactor restarts, the size is unknown until its first scan.
		add("stored_bytes", float64(t.SizeBytes))
	}
	for _, r := range t.Rejections {
		add("discarded_samples_per_minute", float64(r.PerMinute), "reason", string(r.Reason))
	}
	return to
}

// appendLimits appends the limits of a tenant, and the number of series that its limit applies to.
func appendLimits(to []sample, t *usage.Tenant) []sample {
	to = append(to, newSample("in_memory_series", t.Tenant, float64(t.Series)))
	// An unlimited tenant has no limit series, so that a ratio of usage to limit is empty.
	if t.MaxSeries > 0 {
		to = append(to, newSample("active_series_limit", t.Tenant, float64(t.MaxSeries)))
	}
	if t.IngestionRate > 0 {
		to = append(to, newSample("ingestion_rate_limit", t.Tenant, t.IngestionRate))
	}
	return to
}

// recordByLabel writes the number of a tenant's active series for each of the largest values of a
// label. One more series has the remainder, so that the series add up to the tenant's total.
func (r *Recorder) recordByLabel(ctx context.Context, minute time.Time, tenantID, label string) error {
	c, err := r.src.CountByLabel(ctx, tenantID, label)
	if err != nil {
		return fmt.Errorf("count the series of tenant %s by %s: %w", tenantID, label, err)
	}
	var values []ingesterapi.Count
	for _, l := range c.Labels {
		values = append(values, l.Values...)
	}
	values = slices.DeleteFunc(values, func(v ingesterapi.Count) bool { return len(v.Name) > maxValueBytes })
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

	if err := r.write(ctx, minute, append(staleMarkers(previous, samples), samples...)); err != nil {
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

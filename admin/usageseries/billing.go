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
	"github.com/duramendb/duramen/chunkstore/tenantdeletion"
	"github.com/duramendb/duramen/protocol/ingesterapi"
	"github.com/duramendb/duramen/tenant"
)

// recordUsage writes the usage of one slice, and starts its attribution by label. If all replicas of some series
// are unreachable, it writes only the series about limits, because a bill must not depend on figures that are too low.
func (r *Recorder) recordUsage(
	ctx context.Context, minute time.Time, slice int, lastSizes func() map[string]float64, attribution *errgroup.Group,
) error {
	tenants, incomplete := r.src.Usage(ctx, slice)
	var samples []sample
	if errors.Is(incomplete, usage.ErrSizesMissing) {
		samples, incomplete = repeatSizes(slice, tenants, lastSizes()), nil
	}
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

// sizeLookback is how old the size of a tenant may be that is repeated while its compactor is unreachable.
const sizeLookback = 15 * time.Minute

// readLastSizes returns the last recorded size of each tenant that is not being deleted. It reads the stored
// series, because the unreachable member may also be the previous owner of a slice.
func (r *Recorder) readLastSizes(
	ctx context.Context, minute time.Time, deleted map[string]tenantdeletion.Mark,
) map[string]float64 {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	sizes := map[string]float64{}
	err := r.readLast(ctx, "stored_bytes", minute.Add(-sizeLookback).UnixMilli(), minute.UnixMilli(),
		func(lset labels.Labels, _ int64, bytes float64) { sizes[lset.Get("tenant")] = bytes })
	if err != nil {
		r.log.Warn("sizes of some tenants may not be recorded", "err", err)
	}
	for id := range deleted {
		delete(sizes, id)
	}
	return sizes
}

// repeatSizes returns the last size of each tenant of a slice for which no compactor has reported a size.
func repeatSizes(slice int, tenants []*usage.Tenant, last map[string]float64) (samples []sample) {
	reported := map[string]bool{}
	for _, t := range tenants {
		reported[t.Tenant] = t.HasSize()
	}
	for id, bytes := range last {
		if tenant.SliceOf(id) == slice && !reported[id] {
			samples = append(samples, newSample("stored_bytes", id, bytes))
		}
	}
	return samples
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

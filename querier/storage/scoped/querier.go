// Package scoped reads a tenant.Scope: several tenants at once, or the part of a tenant that a
// credential may see. Querier is the entry point.
//
// It reads each tenant through its own tiered.Querier, so each tenant keeps its manifest, its
// retention period and its deletions. If one tenant fails, the read fails. Every read passes
// through View.Matchers, which adds the credential's matchers.
// docs/concepts/query-evaluation.md explains the design.
package scoped

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/util/annotations"

	"github.com/duramendb/duramen/chunkstore/reader"
	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// Querier has the methods of a tiered.Querier, for a scope. It ignores the tenant in the context of
// each call. Only one goroutine may use it.
type Querier struct {
	sources  []*source       // one per tenant, sorted by tenant ID
	attempt  *tiered.Attempt // the query's current attempt
	sessions reader.SessionGroup
}

// source reads one tenant of a scope.
type source struct {
	View

	tiers      *tiered.Querier
	accountant *accountant
}

// NewQuerier returns a querier for the samples of a scope in [mint, maxt]. The tenants share the
// accountant, and maxChunkBytes for their chunks from blocks. The other arguments are those of
// tiered.Storage.NewQuerier.
func NewQuerier(
	s *tiered.Storage, scope tenant.Scope, mint, maxt int64, shared tiered.Accountant, cacheable bool,
	maxChunkBytes int64,
) *Querier {
	q := &Querier{attempt: &tiered.Attempt{}}
	if scope.Several() { // The stores enforce the limit of a single tenant.
		q.sessions.MaxChunkBytes = maxChunkBytes
	}
	for _, view := range Views(scope) {
		a := &accountant{Accountant: shared, view: view}
		q.sources = append(q.sources, &source{
			View: view, accountant: a, tiers: s.NewQuerier(mint, maxt, a, cacheable && !scope.Several()),
		})
	}
	return q
}

func (q *Querier) several() bool { return len(q.sources) > 1 }

// Plan is like tiered.Querier.Plan. With several tenants, it only records the attempt. Each tenant
// is then planned by the first read that selects it, so that a matcher on tenant.Label also saves
// the requests for the other tenants.
func (q *Querier) Plan(ctx context.Context, attempt *tiered.Attempt) (isNew bool, err error) {
	if attempt != q.attempt {
		q.sessions.ResetChunkBytes()
	}
	q.attempt = attempt
	if q.several() {
		return false, nil
	}
	s := q.sources[0]
	return s.tiers.Plan(tenant.WithID(ctx, s.Tenant), q.attempt)
}

// selection is a read of one tenant.
type selection struct {
	*source

	matchers []*labels.Matcher // for the stored labels
}

// selections returns a selection for each tenant that the matchers select.
func (q *Querier) selections(matchers []*labels.Matcher) (all []selection) {
	for _, s := range q.sources {
		if stored, selected := s.Matchers(matchers); selected {
			all = append(all, selection{s, stored})
		}
	}
	return all
}

// open plans the tenant of a selection, and returns the context for reading it.
func (q *Querier) open(ctx context.Context, s selection) (context.Context, error) {
	ctx = tenant.WithID(q.sessions.Context(ctx), s.Tenant)
	_, err := s.tiers.Plan(ctx, q.attempt)
	return ctx, err
}

// CheckLength returns an error if a selection would exceed the maximum query length of any tenant.
func (q *Querier) CheckLength(ctx context.Context, hints *storage.SelectHints) error {
	for _, s := range q.sources {
		if err := s.tiers.CheckLength(tenant.WithID(ctx, s.Tenant), hints); err != nil {
			return err
		}
	}
	return nil
}

// LabelNames implements storage.Querier. With several tenants, the names include tenant.Label if
// any series matches.
func (q *Querier) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return q.union(ctx, hints, matchers, func(ctx context.Context, s selection) (
		[]string, annotations.Annotations, error,
	) {
		// Renaming changes the order of the names, so the limit applies only afterwards.
		names, warnings, err := s.tiers.LabelNames(ctx, nil, s.matchers...)
		for i, name := range names {
			names[i] = s.visibleName(name)
		}
		if len(names) > 0 && s.labeled {
			names = append(names, tenant.Label)
		}
		return names, warnings, err
	})
}

// LabelValues implements storage.Querier. With several tenants, the values of tenant.Label are the
// tenants that have a matching series.
func (q *Querier) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, annotations.Annotations, error) {
	return q.union(ctx, hints, matchers, func(ctx context.Context, s selection) (
		[]string, annotations.Annotations, error,
	) {
		if !s.labeled || name != tenant.Label {
			if len(s.only) > 0 { // An index would otherwise visit the hidden values of the label.
				s.matchers = append(s.matchers, matchfilter.Barrier())
			}
			return s.tiers.LabelValues(ctx, s.storedName(name), hints, s.matchers...)
		}
		names, warnings, err := s.tiers.LabelNames(ctx, &storage.LabelHints{Limit: 1}, s.matchers...)
		if len(names) == 0 {
			return nil, warnings, err
		}
		return []string{s.Tenant}, warnings, err
	})
}

// union calls read for each tenant that the matchers select. It returns the distinct strings in
// ascending order, up to the limit in hints.
func (q *Querier) union(
	ctx context.Context, hints *storage.LabelHints, matchers []*labels.Matcher,
	read func(context.Context, selection) ([]string, annotations.Annotations, error),
) (all []string, warnings annotations.Annotations, _ error) {
	for _, s := range q.selections(matchers) {
		tenantCtx, err := q.open(ctx, s)
		if err != nil {
			return nil, nil, err
		}
		values, found, err := read(tenantCtx, s)
		if err != nil {
			return nil, nil, err
		}
		all = append(all, values...)
		warnings.Merge(found)
	}

	slices.Sort(all)
	all = slices.Compact(all)
	if hints != nil && hints.Limit > 0 {
		all = all[:min(len(all), hints.Limit)]
	}
	return all, warnings, nil
}

// Estimate returns an error. An estimate counts whole index pages, so it would reveal hidden series.
func (*Querier) Estimate(context.Context, *rollup.Windows, ...*labels.Matcher) (reader.Estimate, error) {
	return reader.Estimate{}, errors.ErrUnsupported
}

// HasDeletions reports whether a deletion request of a planned tenant overlaps the time range.
func (q *Querier) HasDeletions() bool {
	return slices.ContainsFunc(q.sources, func(s *source) bool { return s.tiers.HasDeletions() })
}

// HasWarnings reports whether a planned tenant has warnings about its data sources.
func (q *Querier) HasWarnings() bool {
	return slices.ContainsFunc(q.sources, func(s *source) bool { return s.tiers.HasWarnings() })
}

// Cacheable is like tiered.Querier.Cacheable. It returns false for several tenants.
func (q *Querier) Cacheable() bool { return !q.several() && q.sources[0].tiers.Cacheable() }

// Content is like tiered.Querier.Content. It returns nil for several tenants.
func (q *Querier) Content() resultcache.Content {
	if q.several() {
		return nil
	}
	return q.sources[0].tiers.Content()
}

// Close closes the queriers of all tenants. Further calls do nothing.
func (q *Querier) Close() (err error) {
	for _, s := range q.sources {
		err = errors.Join(err, s.tiers.Close())
	}
	return err
}

package scoped

import (
	"context"
	"errors"

	"github.com/prometheus/prometheus/model/labels"

	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/tenant"
)

// Layouts is like tiered.Querier.Layouts, for each tenant that the matchers select.
func (q *Querier) Layouts(ctx context.Context, matchers []*labels.Matcher) (all []tiered.Layout, _ error) {
	for _, s := range q.selections(matchers) {
		tenantCtx, err := q.open(ctx, s)
		if err != nil {
			return nil, err
		}
		layouts, err := s.tiers.Layouts(tenantCtx, s.matchers)
		if err != nil {
			return nil, err
		}
		all = append(all, layouts...)
	}
	return all, nil
}

// Suspend is like tiered.Querier.Suspend.
func (q *Querier) Suspend() (err error) {
	q.sessions.ResetChunkBytes()
	for _, s := range q.sources {
		err = errors.Join(err, s.tiers.Suspend())
	}
	return err
}

// SortKey returns a value whose order under labels.Compare is the order in which SelectWindows returns the series
// of a scope: by tenant, and then by stored labels. The value is not a valid label set.
func SortKey(scope tenant.Scope, visible labels.Labels) labels.Labels {
	if !scope.Several() {
		return visible
	}
	stored, view := labels.NewScratchBuilder(visible.Len()), View{labeled: true}
	visible.Range(func(l labels.Label) {
		if l.Name != tenant.Label {
			stored.Add(view.storedName(l.Name), l.Value)
		}
	})
	stored.Sort()

	key := labels.NewScratchBuilder(visible.Len())
	key.Add(tenant.Label, visible.Get(tenant.Label))
	stored.Labels().Range(func(l labels.Label) { key.Add(l.Name, l.Value) })
	return key.Labels()
}

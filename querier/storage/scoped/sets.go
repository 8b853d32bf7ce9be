package scoped

import (
	"context"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/util/annotations"
)

// labeled is storage.Series or storage.ChunkSeries.
type labeled interface{ Labels() labels.Labels }

// seriesSet is storage.SeriesSet or storage.ChunkSeriesSet, depending on S.
type seriesSet[S labeled] interface {
	Next() bool
	At() S
	Err() error
	Warnings() annotations.Annotations
}

// concatenate returns the series of the tenants that the matchers select, one tenant after another.
// The "read" callback selects the stored series of a tenant, and "convert" returns the series that
// the client sees.
//
// A tenant is read only after the previous tenant has returned its last series. Otherwise each
// selector would hold open streams to the ingesters of all tenants at once.
func concatenate[S labeled](
	ctx context.Context, q *Querier, matchers []*labels.Matcher, convert func(selection, S) S,
	read func(context.Context, selection) seriesSet[S],
) seriesSet[S] {
	open := func(s selection) (seriesSet[S], error) {
		tenantCtx, err := q.open(ctx, s)
		if err != nil {
			return nil, err
		}
		return read(tenantCtx, s), nil
	}
	return &concatenation[S]{remaining: q.selections(matchers), open: open, convert: convert}
}

// concatenation is the result of concatenate. It stops at the first error.
type concatenation[S labeled] struct {
	open    func(selection) (seriesSet[S], error)
	convert func(selection, S) S

	remaining []selection
	set       seriesSet[S] // the series of remaining[0]; nil until they are read
	current   S
	warnings  annotations.Annotations // of the tenants that have been read
	err       error
}

func (c *concatenation[S]) Next() bool {
	for c.err == nil && len(c.remaining) > 0 {
		switch {
		case c.set == nil:
			c.set, c.err = c.open(c.remaining[0])
		case c.set.Next():
			c.current = c.convert(c.remaining[0], c.set.At())
			return true
		default:
			c.err = c.set.Err()
			c.warnings.Merge(c.set.Warnings())
			c.set, c.remaining = nil, c.remaining[1:]
		}
	}
	return false
}

func (c *concatenation[S]) At() S      { return c.current }
func (c *concatenation[S]) Err() error { return c.err }

func (c *concatenation[S]) Warnings() (all annotations.Annotations) {
	if c.set != nil {
		all.Merge(c.set.Warnings())
	}
	return all.Merge(c.warnings)
}

// sortSeries reads all series of a set and sorts them by their labels. Merging the tenants' sorted
// sets is not enough, because adding or renaming a label can change the order within a tenant.
func sortSeries[S labeled](set seriesSet[S]) *sortedSet[S] {
	var all []S
	for set.Next() {
		all = append(all, set.At())
	}
	if set.Err() != nil {
		all = nil
	}
	slices.SortFunc(all, func(a, b S) int { return labels.Compare(a.Labels(), b.Labels()) })
	return &sortedSet[S]{seriesSet: set, remaining: all}
}

// sortedSet returns the series of an exhausted set, which still provides the error and the warnings.
type sortedSet[S labeled] struct {
	seriesSet[S]

	current   S
	remaining []S
}

func (s *sortedSet[S]) Next() bool {
	if len(s.remaining) == 0 {
		return false
	}
	s.current, s.remaining = s.remaining[0], s.remaining[1:]
	return true
}

func (s *sortedSet[S]) At() S { return s.current }

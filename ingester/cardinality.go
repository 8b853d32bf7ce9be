package ingester

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb"
	"github.com/prometheus/prometheus/tsdb/index"

	"github.com/duramendb/duramen/ingester/head/tsdbquery"
	"github.com/duramendb/duramen/internal/errkind"
	"github.com/duramendb/duramen/protocol/ingesterapi"
)

// cancelCheckInterval is the number of series or label values between two checks of the context.
const cancelCheckInterval = 4096

// Cardinality returns label cardinality statistics for the matching series in a tenant's head.
//
// If no label names are given, it counts the distinct values of every label. Otherwise it counts
// the series per value of each given label. A nonzero limit truncates the list returned for each
// label, but the totals stay exact.
//
// It returns a retryable error (errkind.Unavailable) while the ingester is starting, stopping or
// reopening the tenant's TSDB.
func (rp *reporter) Cardinality(
	ctx context.Context, tenantID string, names []string, limit int, matchers ...*labels.Matcher,
) (
	out ingesterapi.Cardinality, err error,
) {
	inst, err := rp.tenants.acquireForRead(ctx, tenantID)
	if err != nil || inst == nil {
		return out, err
	}
	defer inst.release()

	head, err := inst.db.Head().Index()
	if err != nil {
		return out, errkind.Wrap(errkind.Unavailable, err)
	}
	defer func() { err = errors.Join(err, head.Close()) }()

	c := &cardinalityCounter{ctx: ctx, head: head, limit: limit}
	out.Series = inst.db.Head().NumSeries()
	if len(matchers) == 0 {
		out.Labels, err = c.countAll(names)
		return out, err
	}
	matches, err := inst.queriers.MatchHead(ctx, inst.db, matchers)
	switch {
	case err != nil:
	case len(names) > 0:
		out.Labels, err = c.countSeries(matches, names)
	default:
		out.Labels, err = c.countValues(matches)
	}
	return out, err
}

// cardinalityCounter accumulates the label cardinality statistics for one call of Cardinality.
type cardinalityCounter struct {
	ctx     context.Context //nolint:containedctx // The struct lives for one call.
	head    tsdb.IndexReader
	limit   int
	counted int
}

// checkCanceled must be called for each series or label value. Every cancelCheckInterval calls, it
// returns the context's error.
func (c *cardinalityCounter) checkCanceled() error {
	if c.counted++; c.counted%cancelCheckInterval == 0 {
		return c.ctx.Err()
	}
	return nil
}

// countAll computes label cardinality statistics over all series in the TSDB head. It uses only the
// lengths of the postings lists, and reads no series.
func (c *cardinalityCounter) countAll(names []string) (out []ingesterapi.LabelCardinality, err error) {
	named := len(names) > 0
	if !named {
		if names, err = c.head.LabelNames(c.ctx); err != nil {
			return nil, err
		}
	}

	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		values, err := c.head.LabelValues(c.ctx, name, nil)
		if err != nil {
			return nil, err
		}
		label := ingesterapi.LabelCardinality{Name: name}
		for _, value := range values {
			if err := c.checkCanceled(); err != nil {
				return nil, err
			}
			if named {
				p, err := c.head.Postings(c.ctx, name, value)
				if err != nil {
					return nil, err
				}
				n := postingsLength(p)
				if n == 0 {
					continue
				}
				label.Values = append(label.Values, ingesterapi.Count{Name: value, Value: n})
			}
			label.Hashes = append(label.Hashes, xxhash.Sum64String(value))
		}
		out = append(out, c.summarize(label))
	}
	return out, nil
}

// summarize counts the distinct values and the series of a label. It then truncates the label's
// lists of values and value hashes to the requested limit.
func (c *cardinalityCounter) summarize(label ingesterapi.LabelCardinality) ingesterapi.LabelCardinality {
	label.ValueCount = uint64(len(label.Hashes))
	for _, v := range label.Values {
		label.Series += v.Value
	}
	if c.limit == 0 || len(label.Hashes) <= c.limit {
		return label
	}

	// The copies release the complete lists.
	slices.Sort(label.Hashes)
	label.Hashes = slices.Clone(label.Hashes[:c.limit])
	slices.SortFunc(label.Values, func(a, b ingesterapi.Count) int {
		return cmp.Or(cmp.Compare(b.Value, a.Value), strings.Compare(a.Name, b.Name))
	})
	label.Values = slices.Clone(label.Values[:min(len(label.Values), c.limit)])
	return label
}

// postingsLength returns the number of series in p. It takes constant time if p has a Len method,
// as the head's postings for a single label value do. Otherwise, it consumes p.
func postingsLength(p index.Postings) (n uint64) {
	if list, ok := p.(interface{ Len() int }); ok {
		return uint64(list.Len())
	}
	for p.Next() {
		n++
	}
	return n
}

// countSeries counts the matching series per value of the named labels. It omits the labels that no series has.
func (c *cardinalityCounter) countSeries(
	matches tsdbquery.Matches, names []string,
) (out []ingesterapi.LabelCardinality, _ error) {
	for _, name := range slices.Compact(slices.Sorted(slices.Values(names))) {
		counts, err := matches.CountValues(c.ctx, name, 0)
		if err != nil {
			return nil, err
		}
		label := ingesterapi.LabelCardinality{Name: name}
		for value, n := range counts {
			label.Values = append(label.Values, ingesterapi.Count{Name: value, Value: n})
			label.Hashes = append(label.Hashes, xxhash.Sum64String(value))
		}
		if len(counts) > 0 {
			out = append(out, c.summarize(label))
		}
	}
	return out, nil
}

// countValues counts the distinct values of every label of the matching series. It keeps only their hashes.
func (c *cardinalityCounter) countValues(matches tsdbquery.Matches) (out []ingesterapi.LabelCardinality, _ error) {
	hashes := map[string]map[uint64]struct{}{}
	add := func(l labels.Label) {
		if hashes[l.Name] == nil {
			hashes[strings.Clone(l.Name)] = map[uint64]struct{}{}
		}
		hashes[l.Name][xxhash.Sum64String(l.Value)] = struct{}{}
	}
	if err := matches.Each(c.ctx, func(lset labels.Labels) { lset.Range(add) }); err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(hashes)) {
		label := ingesterapi.LabelCardinality{Name: name, Hashes: slices.Collect(maps.Keys(hashes[name]))}
		out = append(out, c.summarize(label))
	}
	return out, nil
}

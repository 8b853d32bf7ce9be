package reader

import (
	"cmp"
	"context"
	"maps"
	"math"
	"slices"
	"sync"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"

	"github.com/duramendb/duramen/chunkstore/seriesindex"
	"github.com/duramendb/duramen/internal/parallel"
	"github.com/duramendb/duramen/tenant/inputcost/matchfilter"
)

// labelPageBytes is the estimated memory needed to read label names or values from one block. A
// query sets aside this much of its memory budget for each block that it reads concurrently. It
// fits one or two pages (batches of series) of a block's index.
const labelPageBytes = 256 << 10

// LabelValues implements Session. As in Prometheus, it ignores sample timestamps and returns values
// from every block that overlaps the time range.
func (s *session) LabelValues(
	ctx context.Context, name string, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, error) {
	return s.union(ctx, hints, matchers, func(ctx context.Context, q *labelQuery) error {
		if value := q.external.Get(name); value != "" {
			return q.ifExternalMatch(ctx, func() { q.found[value] = struct{}{} })
		}
		if q.matchesOnly(name) {
			return q.addMatchingValues(ctx, name)
		}
		return q.eachPage(ctx, func(page *seriesindex.Page, at []int) bool {
			for _, i := range at {
				if value := page.Value(i, name); value != "" {
					q.found[value] = struct{}{}
				}
			}
			return true
		})
	})
}

// LabelNames implements Session. Like LabelValues, it ignores sample timestamps.
func (s *session) LabelNames(
	ctx context.Context, hints *storage.LabelHints, matchers ...*labels.Matcher,
) ([]string, error) {
	return s.union(ctx, hints, matchers, func(ctx context.Context, q *labelQuery) error {
		add := func(name string) { q.found[name] = struct{}{} }
		err := q.ifExternalMatch(ctx, func() {
			q.external.Range(func(l labels.Label) { add(l.Name) })
		})
		if err != nil {
			return err
		}

		if q.selectsAll() {
			for _, name := range q.pages.dir.LabelNames() {
				add(name)
			}
			return nil
		}
		return q.eachPage(ctx, func(page *seriesindex.Page, at []int) bool {
			page.LabelNames(at, add)
			return true
		})
	})
}

// blockQuery holds the inputs for querying one block: its external labels, its series index, and
// the query's matchers on all other labels.
type blockQuery struct {
	external labels.Labels      // External labels, added to every series of the block.
	matchers []*labels.Matcher  // Matchers for labels that are not external.
	pages    blockPages         // pages.dir is nil if no series of the block can match.
	filter   matchfilter.Filter // Applies to the series that the matchers select.
}

// selectsAll reports whether the query has no matchers to apply to the block's series.
func (q *blockQuery) selectsAll() bool { return len(q.matchers) == 0 && len(q.filter) == 0 }

// matchesOnly reports whether the index decides by the named label alone which series match.
func (q *blockQuery) matchesOnly(name string) bool {
	isOther := func(m *labels.Matcher) bool { return m.Name != name }
	return len(q.filter) == 0 && !slices.ContainsFunc(q.matchers, isOther)
}

// selectSeries returns the positions of the matching series in a page. It overwrites buf.
func (q *blockQuery) selectSeries(ctx context.Context, buf []int, page *seriesindex.Page) ([]int, error) {
	at, err := page.Select(ctx, buf[:0], q.matchers)
	if err != nil || len(q.filter) == 0 {
		return at, err
	}

	matches, filter := at[:0], matchfilter.Cached{Filter: q.filter}
	for _, i := range at {
		ok, err := filter.Matches(ctx, func(name string) string {
			return cmp.Or(q.external.Get(name), page.Value(i, name))
		})
		if err != nil {
			return nil, err
		}
		if ok {
			matches = append(matches, i)
		}
	}
	return matches, nil
}

// open prepares to query the block s.blocks[i]. It first tests the matchers against the block's
// external labels, which apply to all series in the block. Only if these labels match does it load
// the table of contents of the block's index.
func (s *session) open(ctx context.Context, i int, matchers []*labels.Matcher) (q blockQuery, err error) {
	b := s.blocks[i]
	q = blockQuery{
		external: labels.FromMap(b.Labels).WithoutEmpty(), pages: s.l.pagesOf(s.tenant, &b),
	}
	matchers, q.filter = matchfilter.Split(matchers)
	for _, m := range matchers {
		switch value := q.external.Get(m.Name); {
		case value == "":
			q.matchers = append(q.matchers, m)
		case !m.Matches(value):
			return q, nil
		}
	}
	q.pages.dir, err = s.l.directory(ctx, s.tenant, b)
	return q, err
}

// labelQuery holds the state of a label name or value query for one block.
type labelQuery struct {
	blockQuery

	s     *session
	found map[string]struct{}
	// pageBudget is the number of cached pages that the query may still search, or nil if it may read any pages. If the
	// block needs others, it becomes negative, and found is incomplete.
	pageBudget *int
}

// union gathers label names or values by calling the collect function for each block. It returns
// the distinct strings, sorted and truncated to hints.Limit.
func (s *session) union(
	ctx context.Context, hints *storage.LabelHints, matchers []*labels.Matcher,
	collect func(context.Context, *labelQuery) error,
) ([]string, error) {
	if s.closed {
		return nil, ErrClosed
	}

	if len(matchers) > 0 {
		want := labelPageBytes * int64(min(len(s.blocks), s.l.cfg.ParallelBlocks))
		defer func() { s.release(want) }()
		if err := s.reserve(ctx, want); err != nil {
			return nil, s.l.timeoutError(err)
		}
	}

	var mu sync.Mutex
	all := map[string]struct{}{}
	search := func(ctx context.Context, i int, pageBudget *int) error {
		q := &labelQuery{s: s, found: map[string]struct{}{}, pageBudget: pageBudget}
		err := retryWithNewIndex(func() (err error) {
			if q.blockQuery, err = s.open(ctx, i, matchers); err != nil || q.pages.dir == nil {
				return err
			}
			defer func() { err = q.pages.wrapError(err) }()
			defer recoverDecodePanic(&err)
			return collect(ctx, q)
		})
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		maps.Copy(all, q.found)
		return nil
	}

	// Search in this goroutine until a block needs a read or much work, and search the remaining blocks concurrently.
	var err error
	next := 0
	for pages, cached := maxSequentialPages, s.hasFewCachedDirectories(); cached && next < len(s.blocks); next++ {
		if err = search(ctx, next, &pages); err != nil || pages < 0 {
			break
		}
	}
	if err == nil {
		err = parallel.Each(ctx, len(s.blocks)-next, s.l.cfg.ParallelBlocks, func(ctx context.Context, i int) error {
			return search(ctx, next+i, nil)
		})
	}
	if err != nil {
		return nil, s.l.timeoutError(err)
	}

	out := slices.Sorted(maps.Keys(all))
	if hints != nil && hints.Limit > 0 && len(out) > hints.Limit {
		out = out[:hints.Limit]
	}
	return out, nil
}

// addMatchingValues adds the values of the named label that satisfy all matchers to the query's
// result. It checks only the block's list of values and reads no series, so all matchers must be on
// that label.
func (q *labelQuery) addMatchingValues(ctx context.Context, name string) error {
	values, err := q.pages.dir.LabelValues(q.s.l.dec, name)
	q.pages.updateDirectorySize()
	if err != nil {
		return err
	}
	for _, value := range values {
		ok, err := matchfilter.Filter(q.matchers).Matches(ctx, func(string) string { return value })
		if err != nil {
			return err
		}
		if ok {
			q.found[value] = struct{}{}
		}
	}
	return nil
}

// ifExternalMatch calls fn if the block's external labels belong in the result of a label query.
// This is the case if the block has external labels and at least one of its series matches the
// query.
func (q *labelQuery) ifExternalMatch(ctx context.Context, fn func()) error {
	if q.external.IsEmpty() {
		return nil
	}
	if q.selectsAll() {
		if q.pages.dir.Series > 0 {
			fn()
		}
		return nil
	}
	return q.eachPage(ctx, func(*seriesindex.Page, []int) bool {
		fn()
		return false
	})
}

// eachPage finds the series of a block that match the query. The block's series index stores series
// in batches called pages. eachPage calls fn for each page that has matches, with the positions of
// the matches in that page. It stops when fn returns false.
func (q *labelQuery) eachPage(ctx context.Context, fn func(page *seriesindex.Page, at []int) bool) error {
	rest, err := q.pages.dir.Candidates(ctx, q.s.l.dec, math.MinInt64, math.MaxInt64, q.matchers...)
	q.pages.updateDirectorySize()
	if err != nil {
		return err
	}

	if q.pageBudget != nil {
		if *q.pageBudget -= len(rest); *q.pageBudget < 0 || !q.pages.areCached(rest) {
			*q.pageBudget = -1
			return nil
		}
	}

	batchBytes := q.s.share(labelPageBytes)
	var at []int
	for len(rest) > 0 {
		n := q.pages.batch(rest, batchBytes)
		numbers := rest[:n]
		rest = rest[n:]
		pages, err := q.pages.read(ctx, numbers, nil)
		if err != nil {
			return err
		}
		for _, page := range pages {
			q.s.l.metrics.pages.Inc()
			if at, err = q.selectSeries(ctx, at, page); err != nil {
				return err
			}
			if len(at) > 0 && !fn(page, at) {
				return nil
			}
		}
	}
	return nil
}

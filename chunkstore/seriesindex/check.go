package seriesindex

import (
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/prometheus/prometheus/model/labels"
)

// errInconsistent is returned if a page of a series index does not match its description in the
// index's table of contents, although both pass their checksums.
var errInconsistent = errors.New("series index does not match its table of contents")

// Checker verifies that the pages of a series index match the directory, the index's table of
// contents. Queries rely on the directory to select pages, so an inconsistency can make them miss
// series. A Checker is not safe for concurrent use.
type Checker struct {
	d   *Directory
	dec *Decoder

	previous  *lastSeries           // Last series of the previous page, of any metric.
	last      map[string]lastSeries // Last series of each metric that still has unchecked pages.
	confirmed uint64                // Number of (label value, page) pairs found in the pages.
}

type lastSeries struct {
	lset  labels.Labels
	pages int // Number of the metric's pages checked so far.
}

// NewChecker returns a Checker that verifies the consistency of one series index file. d is the
// table of contents of that file.
func NewChecker(d *Directory, dec *Decoder) *Checker {
	return &Checker{d: d, dec: dec, last: map[string]lastSeries{}}
}

// Page checks that a decoded index page matches its entry in the index's table of contents. It must
// be called exactly once for each page, in file order.
func (c *Checker) Page(number int, p *Page) error {
	e := c.d.Page(number)
	actual := newPageEntry(p.Len(), p.chunks)
	if actual.Chunks == 0 {
		actual.MinTime, actual.MaxTime = e.MinTime, e.MaxTime
	}
	for _, s := range actual.Spans {
		covers := func(l Span) bool { return l.Segment == s.Segment && l.Start <= s.Start && s.End <= l.End }
		if !slices.ContainsFunc(e.Spans, covers) {
			return fmt.Errorf("%w: a chunk's position in its chunk file is outside the byte ranges that the "+
				"index declares", errInconsistent)
		}
	}
	if actual.Series != e.Series || actual.Chunks != e.Chunks || actual.ChunkBytes != e.ChunkBytes ||
		actual.MinTime != e.MinTime || actual.MaxTime != e.MaxTime {
		return fmt.Errorf("%w: part of the index has %d series and %d chunks (%d bytes, time %d to %d), but should "+
			"have %d series and %d chunks (%d bytes, time %d to %d)", errInconsistent, actual.Series, actual.Chunks,
			actual.ChunkBytes, actual.MinTime, actual.MaxTime, e.Series, e.Chunks, e.ChunkBytes, e.MinTime, e.MaxTime)
	}

	if err := c.checkSeries(number, p); err != nil {
		return err
	}
	return c.checkLabels(number, p)
}

// checkSeries verifies one page (a group of series of one metric) of a series index. Each series
// must have the page's metric name and a correct label hash, and the series must be sorted by
// labels.
func (c *Checker) checkSeries(number int, p *Page) error {
	m := c.d.metricOf(number)
	last, continues := c.last[m.Name]
	prev := &last
	switch {
	case c.d.Ordered && c.previous != nil:
		prev = c.previous
	case c.d.Ordered || !continues:
		prev = nil
	}

	var b labels.ScratchBuilder
	for i := range p.Len() {
		lset := p.Labels(i, &b)
		switch {
		case lset.Get(labels.MetricName) != m.Name:
			return fmt.Errorf("%w: series %s is stored under the wrong metric name %q", errInconsistent, lset, m.Name)
		case labels.StableHash(lset) != p.Hash(i):
			return fmt.Errorf("%w: series %s has an incorrect hash stored for its labels", errInconsistent, lset)
		case prev != nil && labels.Compare(prev.lset, lset) >= 0:
			return fmt.Errorf("%w: series %s is out of order after %s", errInconsistent, lset, prev.lset)
		}
		prev = &lastSeries{lset: lset}
	}

	if prev == nil {
		return nil
	}
	last = lastSeries{prev.lset, last.pages + 1}
	c.previous = &last
	if c.last[m.Name] = last; last.pages == m.Pages {
		delete(c.last, m.Name)
	}
	return nil
}

// metricOf returns the metric to which the given page of the series index belongs. A page is a part
// of the index file that holds series of one metric name.
func (d *Directory) metricOf(number int) Metric {
	return d.metrics[sort.Search(len(d.metrics), func(i int) bool { return d.metrics[i].First > number })-1]
}

// checkLabels verifies that queries can find the series in p, one page of the index. For each label
// value that occurs in p, the index's table of contents must point to p.
func (c *Checker) checkLabels(number int, p *Page) error {
	for i := range p.columns {
		column := &p.columns[i]
		if column.name == labels.MetricName {
			continue
		}
		l := c.d.label(column.name)
		if l == nil {
			return fmt.Errorf("%w: label %s occurs in a series but is missing from the index's list of label names",
				errInconsistent, column.name)
		}
		v, err := c.d.decode(c.dec, l)
		if err != nil {
			return err
		}

		used := make([]bool, len(column.values)+1)
		for s := range p.hashes {
			used[column.ref(s)] = true
		}
		if used[0] && !inRuns(l.absent, number) {
			return fmt.Errorf("%w: some series lack label %s, but the index file (duramen.idx) lists them as having it",
				errInconsistent, column.name)
		}
		for j, value := range column.values {
			at, ok := v.find(value)
			if !ok || !inRuns(v.runs[v.starts[at]:v.starts[at+1]], number) || !used[j+1] {
				return fmt.Errorf("%w: the index stores value %q of label %s for a group of series, but none of them "+
					"has that value, or the table of contents omits it", errInconsistent, value, column.name)
			}
			c.confirmed++
		}
	}
	return nil
}

func inRuns(runs []pageRun, page int) bool {
	return slices.ContainsFunc(runs, func(r pageRun) bool { return r.from <= uint32(page) && uint32(page) < r.to })
}

// End finishes verifying a series index file. It must be called after every page (batch of series)
// has been passed to Checker.Page. The file's table of contents records which pages contain each
// label value, and End returns an error if it does not match the pages.
func (c *Checker) End() error {
	claimed := uint64(0)
	for _, l := range c.d.labels {
		if l.name == labels.MetricName {
			continue
		}
		v, err := c.d.decode(c.dec, l)
		if err != nil {
			return err
		}
		for i := range v.names {
			runs := v.runs[v.starts[i]:v.starts[i+1]]
			if len(runs) == 0 {
				return fmt.Errorf("%w: value %q of label %s is listed in the index's table of contents, but no "+
					"series has it", errInconsistent, v.names[i], l.name)
			}
			for _, r := range runs {
				claimed += uint64(r.to - r.from)
			}
		}
	}

	if claimed != c.confirmed {
		return fmt.Errorf("%w: the index lists label values for series that do not have them (%d entries, expected %d)",
			errInconsistent, claimed, c.confirmed)
	}
	return nil
}

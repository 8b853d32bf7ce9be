package seriesindex

import (
	"context"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/prometheus/prometheus/model/labels"
)

// Candidates returns the numbers of the index pages (batches of series) that a query must read, in
// ascending order. They include every page with a series that satisfies all matchers and has
// samples in [mint, maxt]. They may also include pages without such a series. Candidates can be
// canceled between any two label values.
func (d *Directory) Candidates(
	ctx context.Context, dec *Decoder, mint, maxt int64, matchers ...*labels.Matcher,
) ([]int, error) {
	candidates := pageSet(slices.Repeat([]bool{true}, len(d.pages)))
	for _, m := range matchers {
		find := d.labelPages
		if m.Name == labels.MetricName {
			find = d.metricPages
		}
		pages, err := find(ctx, dec, m)
		if err != nil {
			return nil, err
		}
		for i := range pages {
			candidates[i] = candidates[i] && pages[i]
		}
	}

	var out []int
	for i, candidate := range candidates {
		// Check the times last, because that reads the much larger entry of the page.
		if e := &d.pages[i]; candidate && e.Chunks > 0 && e.MinTime <= maxt && mint <= e.MaxTime {
			out = append(out, i)
		}
	}
	return out, nil
}

// metricPages returns the pages (groups of series) of the series index whose metric name matches m.
func (d *Directory) metricPages(ctx context.Context, _ *Decoder, m *labels.Matcher) (pageSet, error) {
	out := make(pageSet, len(d.pages))
	add := func(x Metric) { out.add(pageRun{uint32(x.First), uint32(x.First + x.Pages)}) }
	if names := literalValues(m); names != nil {
		for _, name := range names {
			byName := func(x Metric, name string) int { return strings.Compare(x.Name, name) }
			if i, ok := slices.BinarySearchFunc(d.metrics, name, byName); ok {
				add(d.metrics[i])
			}
		}
		return out, nil
	}
	done := ctx.Done()
	for _, x := range d.metrics {
		if isClosed(done) {
			return nil, ctx.Err()
		}
		if m.Matches(x.Name) {
			add(x)
		}
	}
	return out, nil
}

// labelPages returns the index pages that may contain a series that matches m. A nil set means all
// pages.
func (d *Directory) labelPages(ctx context.Context, dec *Decoder, m *labels.Matcher) (pageSet, error) {
	l, empty := d.label(m.Name), m.Matches("")
	switch {
	case l == nil && empty:
		return nil, nil
	case l == nil:
		return make(pageSet, len(d.pages)), nil
	case empty && (m.Type == labels.MatchNotEqual || m.Type == labels.MatchNotRegexp):
		return nil, nil // Almost every page matches, so leave the filtering to Page.Select.
	}

	v, err := d.decode(dec, l)
	if err != nil {
		return nil, err
	}

	out := make(pageSet, len(d.pages))
	if empty {
		// If no value of the label occurs in a page, all series of that page lack the label.
		out.add(v.runs...)
		for i := range out {
			out[i] = !out[i]
		}
		out.add(l.absent...)
	}

	if names := literalValues(m); names != nil {
		for _, name := range names {
			if i, ok := v.find(name); ok {
				out.add(v.runs[v.starts[i]:v.starts[i+1]]...)
			}
		}
		return out, nil
	}
	done := ctx.Done()
	for i, name := range v.names {
		if isClosed(done) {
			return nil, ctx.Err()
		}
		if m.Matches(name) {
			out.add(v.runs[v.starts[i]:v.starts[i+1]]...)
		}
	}
	return out, nil
}

// isClosed reports whether the Done channel of a context is closed. Unlike Context.Err, it does not walk the
// chain of parent contexts.
func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// literalValues returns the values that m matches if they form a finite list of literals. Otherwise
// it returns nil.
func literalValues(m *labels.Matcher) []string {
	switch m.Type {
	case labels.MatchEqual:
		return []string{m.Value}
	case labels.MatchRegexp:
		if set := m.SetMatches(); len(set) > 0 {
			return slices.Clip(set)
		}
	default:
	}
	return nil
}

// pageRun is a range of consecutive page numbers, [from, to).
type pageRun struct{ from, to uint32 }

// appendRuns appends a run-length encoded list of page numbers to b. The numbers must be sorted and
// distinct. The encoding starts with the count of runs (sequences of consecutive numbers). Two
// varints follow for each run: the size of the gap before the run, and the run's length minus one.
func appendRuns(b []byte, pages []uint32) []byte {
	runs, last := 0, uint32(0)
	for i, p := range pages {
		if i == 0 || p != last+1 {
			runs++
		}
		last = p
	}

	b = binary.AppendUvarint(b, uint64(runs))
	end := uint32(0)
	for i := 0; i < len(pages); {
		j := i + 1
		for j < len(pages) && pages[j] == pages[j-1]+1 {
			j++
		}
		b = binary.AppendUvarint(b, uint64(pages[i]-end))
		b = binary.AppendUvarint(b, uint64(j-i-1))
		end, i = pages[j-1]+1, j
	}
	return b
}

// runs decodes a run-length encoded set of page numbers, as written by appendRuns, and appends the
// ranges to dst. A page is a batch of series in the index. Every number must be less than the
// "pages" argument, or the scanner fails.
func (s *scanner) runs(dst []pageRun, pages int) []pageRun {
	n, end := s.count(2), uint64(0)
	for i := range n {
		gap, more := s.uvarint(), s.uvarint()
		if s.err != nil {
			return dst
		}
		from := end + gap
		outOfRange := gap > uint64(pages) || more >= uint64(pages) || from+more >= uint64(pages)
		if i > 0 && gap == 0 || outOfRange {
			s.fail("list of series index page numbers is out of order or out of range")
			return dst
		}
		end = from + more + 1
		dst = append(dst, pageRun{uint32(from), uint32(end)})
	}
	return dst
}

// pageSet is a set of pages of a series index. Element i is true if page i is in the set.
type pageSet []bool

func (s pageSet) add(runs ...pageRun) {
	for _, r := range runs {
		for p := r.from; p < r.to; p++ {
			s[p] = true
		}
	}
}

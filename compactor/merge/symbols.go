package merge

import (
	"bytes"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/tombstones"

	"github.com/duramendb/duramen/chunkstore/block"
	"github.com/duramendb/duramen/chunkstore/block/blockreader"
	"github.com/duramendb/duramen/chunkstore/tombstone"
)

// symbolCursor iterates over the symbol table of one input block.
type symbolCursor struct {
	*blockreader.Section

	in      *input
	left    uint32
	current []byte
	last    []byte
	done    bool
}

func (in *input) symbols() (*symbolCursor, error) {
	if in.salvage != nil {
		s := &symbolCursor{in: in, left: uint32(len(in.salvage.Symbols))} //nolint:gosec // they are bounded
		return s, s.next()
	}
	section, err := in.index.Section(in.toc.Symbols, in.toc.Series)
	if err != nil {
		return nil, in.readError(block.IndexName, in.toc.Symbols, fmt.Errorf("read symbols: %w", err))
	}
	s := &symbolCursor{Section: section, in: in}
	if s.left, err = s.Uint32(); err != nil {
		return nil, in.readError(block.IndexName, in.toc.Symbols, fmt.Errorf("read symbols: %w", err))
	}
	in.table = make([]uint32, 0, min(s.left, 1<<16)) // The count may be corrupt, so cap the allocation.
	return s, s.next()
}

// next advances to the next symbol. After the last symbol it verifies the checksum of the table.
func (s *symbolCursor) next() (err error) {
	if r := s.in.salvage; r != nil {
		if s.done = s.left == 0; !s.done {
			s.current = []byte(r.Symbols[len(r.Symbols)-int(s.left)])
			s.left--
		}
		return nil
	}

	off := s.Off
	if s.left == 0 {
		s.done = true
		if off != s.End {
			return s.in.corruption(block.IndexName, off, "%d unexpected bytes after the last symbol", s.End-off)
		}
		if err := s.Close(); err != nil {
			return s.in.readError(block.IndexName, s.in.toc.Symbols, fmt.Errorf("read symbols: %w", err))
		}
		return nil
	}

	s.left--
	s.last = append(s.last[:0], s.current...)
	if s.current, err = s.Text(); err != nil {
		return s.in.readError(block.IndexName, off, fmt.Errorf("read symbol: %w", err))
	}
	if len(s.in.table) > 0 && bytes.Compare(s.last, s.current) >= 0 {
		return s.in.corruption(block.IndexName, off, "symbols are out of order")
	}
	return nil
}

// Estimated memory costs, in bytes, of a symbol (a label name or value) during a merge. symbolBytes
// is the fixed overhead per symbol, in addition to two copies of its text. numberBytes is added for
// each input block that contains the symbol.
const (
	symbolBytes = 200
	numberBytes = 4
)

// mergeSymbols returns the sorted union of the input blocks' symbols (label names and values). It
// also records the position of each input symbol in that union, so that series can be compared by
// position instead of by string. It returns a *TooLarge error if the symbols would take more than
// limit bytes of memory.
func mergeSymbols(inputs []*input, limit int64) (symbols []string, err error) {
	cursors := make([]*symbolCursor, len(inputs))
	held := int64(0)
	for i, in := range inputs {
		if cursors[i], err = in.symbols(); err != nil {
			return nil, err
		}
	}

	for number := uint64(0); ; number++ {
		var smallest []byte
		found := false
		for _, s := range cursors {
			if !s.done && (!found || bytes.Compare(s.current, smallest) < 0) {
				smallest, found = s.current, true
			}
		}
		switch {
		case !found:
			return symbols, nil
		case number > 1<<32-1:
			return nil, &TooLarge{Subject: "the number of symbols exceeds the limit of the index format"}
		}
		if held += symbolBytes + 2*int64(len(smallest)); held > limit {
			const subject = "the in-memory table of label names and values (see compactor.memory_fraction)"
			return nil, &TooLarge{Subject: subject, Bytes: held, Max: limit}
		}

		symbol := string(smallest)
		symbols = append(symbols, symbol)
		for _, s := range cursors {
			if s.done || string(s.current) != symbol {
				continue
			}
			s.in.table = append(s.in.table, uint32(number)) //nolint:gosec // checked above
			held += numberBytes
			if err := s.next(); err != nil {
				return nil, err
			}
		}
	}
}

// prepareDeletions parses the series deletion requests of a compaction job, and determines which
// requests apply to each input block. It reports whether the job may remove samples.
func (j *run) prepareDeletions(m *merger) (some bool, err error) {
	m.deletions = j.job.Deletions
	m.expired, m.external = j.job.Expired, j.job.Labels
	m.deleted, err = tombstone.New(m.deletions)
	for _, in := range j.inputs {
		in.unapplied = make([]bool, len(m.deletions))
		for i := range m.deletions {
			in.unapplied[i] = m.deletions[i].Affects(&in.Block)
			some = some || in.unapplied[i]
		}
	}
	return some || m.expired != nil || m.filters, err
}

// match finds the deletions and the retention rule that apply to a series.
func (m *merger) match(lset labels.Labels) {
	m.isExpired = m.filters && !m.shard.Has(labels.StableHash(lset))
	if m.isExpired || m.deleted.Empty() && m.expired == nil {
		return
	}
	lset = withExternal(lset, m.external)
	m.matching = m.deleted.Matching(lset, m.matching[:0])
	m.isExpired = m.expired != nil && m.expired.Expires(lset)
}

// withExternal returns the labels of a series as queries see them.
func withExternal(lset labels.Labels, external map[string]string) labels.Labels {
	if len(external) == 0 {
		return lset
	}
	b := labels.NewBuilder(lset)
	for name, value := range external {
		if value != "" {
			b.Set(name, value)
		}
	}
	return b.Labels()
}

// hiddenOf returns the time intervals that must be deleted from the current series of the given
// input block. It reuses the memory of dst. The caller must first call match for the series.
func (m *merger) hiddenOf(in *input, dst tombstones.Intervals) tombstones.Intervals {
	dst = dst[:0]
	if m.isExpired {
		return append(dst, tombstones.Interval{Mint: math.MinInt64, Maxt: math.MaxInt64})
	}
	for _, i := range m.matching {
		if in.unapplied[i] {
			dst = dst.Add(tombstones.Interval{Mint: m.deletions[i].MinTime, Maxt: m.deletions[i].MaxTime})
		}
	}
	return dst
}

// usedSymbols reports, for each symbol (label name or value), whether the output index needs it.
// Symbols that occur only in deleted series must be left out of the index. Finding them takes an
// extra pass over the series of all input blocks.
func (m *merger) usedSymbols(ctx context.Context) ([]bool, error) {
	used := make([]bool, len(m.symbols))
	var hidden tombstones.Intervals
	err := m.walk(ctx, func(same []*input) error {
		refs := same[0].refs
		if !slices.ContainsFunc(refs, func(ref uint32) bool { return !used[ref] }) {
			return nil
		}
		m.match(m.labels(refs))
		if slices.ContainsFunc(same, func(in *input) bool {
			hidden = m.hiddenOf(in, hidden)
			return slices.ContainsFunc(in.list, func(c blockreader.Chunk) bool {
				return !tombstones.Interval{Mint: c.MinTime, Maxt: c.MaxTime}.IsSubrange(hidden)
			})
		}) {
			for _, ref := range refs {
				used[ref] = true
			}
		}
		return nil
	})
	for _, in := range m.inputs {
		in.rewind()
	}
	return used, err
}

package tsdbquery

import (
	"context"
	"encoding/binary"
	"errors"
	"slices"
	"sort"
	"strconv"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/index"
)

// selector finds the matching series in several sources. The result does not depend on a time range.
//
// It has one row per series. A row holds the reference of the series in each source, or 0 if the source lacks it.
type selector struct {
	sources  []*source // The head is first, if it is among them.
	matchers []*labels.Matcher
	// sorted orders the rows by labels. It must be true for several sources. Otherwise, references ascend.
	sorted                 bool
	shardIndex, shardCount uint64

	// head describes the head at the start of the selection. Series that are created later are omitted.
	head headState
}

// key identifies the rows of the selector in a cache.
func (s *selector) key() string {
	key := binary.AppendUvarint(binary.AppendUvarint(make([]byte, 0, 512), s.shardIndex), s.shardCount)
	key = binary.AppendUvarint(strconv.AppendBool(key, s.sorted), uint64(len(s.sources)))
	for _, source := range s.sources {
		id := source.id()
		key = append(key, id[:]...)
	}
	for _, m := range s.matchers {
		key = binary.AppendVarint(key, int64(m.Type))
		key = append(binary.AppendUvarint(key, uint64(len(m.Name))), m.Name...)
		key = append(binary.AppendUvarint(key, uint64(len(m.Value))), m.Value...)
	}
	return string(key)
}

// rows returns the rows from the cache if it can. Otherwise they enter the cache once they have all been read.
func (s *selector) rows(ctx context.Context) (_ *rowReader, err error) {
	first := s.sources[0]
	r := &rowReader{selector: s, key: s.key()}
	if first.head != nil {
		if s.head, err = first.cache.stateOf(ctx, first); err != nil {
			return nil, err
		}
	}

	cached, ok := first.cache.get(r.key)
	if ok = ok && cached.head.minTime == s.head.minTime; ok && cached.head.newest < s.head.newest {
		if cached.refs, ok, err = s.extend(ctx, cached); ok {
			first.cache.put(r.key, selection{cached.refs, s.head})
		}
	}
	if ok || err != nil {
		r.rest = cached.refs
		return r, err
	}

	r.row, r.room = make([]storage.SeriesRef, len(s.sources)), first.cache.maxRefs()
	for _, source := range s.sources {
		p, err := s.postings(ctx, source, 0)
		if err != nil {
			return nil, err
		}
		r.cursors = append(r.cursors, cursor{source: source, postings: p, consumed: true})
	}
	return r, nil
}

// postings returns the selected series of one source whose references exceed after, in the order of the rows.
func (s *selector) postings(ctx context.Context, from *source, after storage.SeriesRef) (index.Postings, error) {
	p, err := from.postings(ctx, s.matchers, after)
	if err != nil {
		return nil, err
	}
	if from.head != nil {
		p = postingsUpTo{p, s.head.newest}
	}
	if s.shardCount > 0 {
		p = from.inShard(p, s.shardIndex, s.shardCount)
	}
	if s.sorted && from.head != nil {
		p = from.SortedPostings(p)
	}
	return p, nil
}

// rowsPerSearch is the number of rows that cost as much to select again as one new series costs to insert.
const rowsPerSearch = 8

// extend returns a copy of a cached selection with the series that the head has created since. ok is false if all
// rows must be selected again.
func (s *selector) extend(ctx context.Context, old selection) (_ []storage.SeriesRef, ok bool, _ error) {
	p, err := s.postings(ctx, s.sources[0], old.head.newest)
	if err != nil {
		return nil, false, err
	}
	added, err := index.ExpandPostings(p)
	switch width := len(s.sources); {
	case err != nil || len(added) == 0:
		return old.refs, err == nil, err
	case !s.sorted:
		return slices.Concat(old.refs, added), true, nil
	case rowsPerSearch*len(added) > len(old.refs)/width:
		return nil, false, nil
	}
	refs, err := s.insert(old.refs, added)
	if errors.Is(err, storage.ErrNotFound) {
		return nil, false, nil
	}
	return refs, err == nil, err
}

// insert returns a copy of sorted rows with further sorted series of the head. A series has a row already if a block
// holds it, or if it has left the head before.
func (s *selector) insert(rows, added []storage.SeriesRef) (_ []storage.SeriesRef, err error) {
	width := len(s.sources)
	out := make([]storage.SeriesRef, 0, len(rows)+width*len(added))
	var wanted, key []string
	for _, ref := range added {
		if wanted, err = s.sources[0].sortKey(wanted[:0], ref); err != nil {
			return nil, err
		}
		before, exists := sort.Find(len(rows)/width, func(i int) int {
			if err == nil {
				key, err = s.keyOfRow(key[:0], rows[i*width:][:width])
			}
			return slices.Compare(wanted, key)
		})
		if err != nil {
			return nil, err
		}

		out, rows = append(out, rows[:before*width]...), rows[before*width:]
		out = append(append(out, ref), make([]storage.SeriesRef, width-1)...)
		if exists {
			copy(out[len(out)-width+1:], rows[1:width])
			rows = rows[width:]
		}
	}
	return append(out, rows...), nil
}

// keyOfRow returns the sort key of a row from its last source, because only the head can lose a series.
func (s *selector) keyOfRow(dst []string, row []storage.SeriesRef) ([]string, error) {
	last := len(row) - 1
	for row[last] == 0 {
		last--
	}
	return s.sources[last].sortKey(dst, row[last])
}

package tsdbquery

import (
	"errors"
	"slices"

	"github.com/prometheus/prometheus/storage"
	"github.com/prometheus/prometheus/tsdb/index"
)

// rowReader returns the rows of a selector. They come from the cache, or from a merge of the sources' postings.
type rowReader struct {
	*selector
	key string

	rest []storage.SeriesRef // the cached rows that have not been read

	// cursors has one entry per source, until the merge has ended.
	cursors []cursor
	row     []storage.SeriesRef
	// merged holds the rows so far. It is dropped if it exceeds room, and room is then negative.
	merged []storage.SeriesRef
	room   int
}

// cursor is a position in the postings of one source.
type cursor struct {
	source   *source
	postings index.Postings // nil after the last series
	key      []string
	consumed bool // true if the current series is part of a returned row
}

// next returns the next row, or nil after the last one. The row is valid until the next call.
func (r *rowReader) next() (row []storage.SeriesRef, err error) {
	if r.cursors == nil {
		n := min(len(r.sources), len(r.rest))
		if row, r.rest = r.rest[:n], r.rest[n:]; n == 0 {
			return nil, nil
		}
		return row, nil
	}

	switch row, err = r.merge(); {
	case err != nil || r.room < 0:
	case row == nil:
		r.sources[0].cache.put(r.key, selection{slices.Clone(r.merged), r.head})
	case len(r.merged)+len(row) > r.room:
		r.merged, r.room = nil, -1
	default:
		r.merged = append(r.merged, row...)
	}
	if row == nil {
		r.cursors, r.merged = nil, nil
	}
	return row, err
}

// all returns the remaining rows, concatenated. The caller must not modify them.
func (r *rowReader) all() (refs []storage.SeriesRef, _ error) {
	if r.cursors == nil {
		return r.rest, nil
	}
	for {
		row, err := r.next()
		if row == nil {
			return refs, err
		}
		refs = append(refs, row...)
	}
}

// merge returns the row of the series with the lowest labels among the cursors.
func (r *rowReader) merge() ([]storage.SeriesRef, error) {
	var lowest *cursor
	for i := range r.cursors {
		c := &r.cursors[i]
		if c.consumed {
			if err := c.advance(len(r.cursors) > 1); err != nil {
				return nil, err
			}
		}
		if r.row[i] = 0; c.postings == nil {
			continue
		}
		order := -1
		if lowest != nil {
			order = slices.Compare(c.key, lowest.key)
		}
		if order < 0 {
			lowest = c
			clear(r.row[:i])
		}
		if order <= 0 {
			r.row[i] = c.postings.At()
		}
	}
	if lowest == nil {
		return nil, nil
	}
	for i, ref := range r.row {
		r.cursors[i].consumed = ref != 0
	}
	return r.row, nil
}

func (c *cursor) advance(needsKey bool) (err error) {
	for c.consumed = false; c.postings.Next(); {
		if !needsKey {
			return nil
		}
		if c.key, err = c.source.sortKey(c.key[:0], c.postings.At()); !errors.Is(err, storage.ErrNotFound) {
			return err
		}
	}
	err, c.postings = c.postings.Err(), nil
	return err
}

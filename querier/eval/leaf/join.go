package leaf

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/tsdb/record"

	"github.com/duramendb/duramen/querier/eval/array"
)

// Join combines the results of the pieces of a leaf. Only one goroutine may use it.
type Join struct {
	leaves       []*joinedLeaf
	releaseIndex func() error
}

// joinedLeaf collects the result of one of the leaves that share a read.
type joinedLeaf struct {
	leaf    *Leaf
	arena   *array.Arena
	sortKey func(labels.Labels) labels.Labels
	decoder record.Decoder

	rows   map[string]*joinedRow // by encoded labels
	seen   map[uint64]uint64
	matrix array.Matrix
	// index accounts for the sort keys and for seen.
	index array.Budget

	shards        *array.Aggregation // the shards of the current range of steps
	releaseShards func() error
}

type joinedRow struct {
	array.Row

	order labels.Labels // the smallest sort key of the row's series
}

// NewJoin returns a Join for the pieces of l, whose result is allocated in arena.
//
// Outer operators depend on the order of rows, so a Join restores the order of an evaluation without pieces.
// Source.Select must return series in ascending order of sortKey, as defined by labels.Compare.
func (l *Leaf) NewJoin(arena *array.Arena, sortKey func(labels.Labels) labels.Labels) *Join {
	index, release := arena.Scratch()
	j := &Join{releaseIndex: release}
	for _, s := range l.shared {
		j.leaves = append(j.leaves, &joinedLeaf{
			leaf: s, arena: arena, index: index, sortKey: sortKey, decoder: record.NewDecoder(nil, nil),
			rows: map[string]*joinedRow{}, seen: map[uint64]uint64{}, matrix: array.Matrix{Grid: s.grid},
		})
	}
	return j
}

// Add adds the result of EvaluatePiece. The shards of a range of steps must be added consecutively and in
// ascending order. The error is array.ErrNeedsOrder if the data cannot be sharded.
func (j *Join) Add(p Piece, partials []Partial) (err error) {
	defer array.Recover(&err)
	if len(partials) != len(j.leaves) {
		return fmt.Errorf("piece has %d results instead of %d", len(partials), len(j.leaves))
	}
	for i, l := range j.leaves {
		if err := l.add(p, &partials[i]); err != nil {
			return err
		}
	}
	return nil
}

// Finish stores the results for Leaf.Evaluate. All pieces must have been added.
func (j *Join) Finish() error {
	byOrder := func(a, b *joinedRow) int { return labels.Compare(a.order, b.order) }
	for _, l := range j.leaves {
		m := l.matrix
		for _, row := range slices.SortedFunc(maps.Values(l.rows), byOrder) {
			m.Rows = append(m.Rows, row.Row)
		}
		m.RemoveEmpty()
		l.leaf.result = &m
	}
	return j.releaseIndex()
}

func (l *joinedLeaf) add(p Piece, partial *Partial) error {
	for _, a := range partial.Annotations {
		l.matrix.Warnings.Add(&a)
	}
	if err := l.addSeen(partial.Seen); err != nil {
		return err
	}
	if p.Shards > 1 && p.Shard == 0 {
		var scratch *array.Arena
		scratch, l.releaseShards = l.arena.Scratch()
		l.shards = array.NewAggregation(l.leaf.aggregate, l.leaf.grid.Slice(p.Steps), scratch)
	}
	for i := range partial.Rows {
		if err := l.addRow(p, &partial.Rows[i]); err != nil {
			return err
		}
	}
	if p.Shards == 1 || p.Shard < p.Shards-1 {
		return nil
	}

	var merged array.Matrix
	if err := l.shards.Finish(&merged); err != nil {
		return err
	}
	for _, part := range merged.Rows {
		part.First += p.Steps.First
		if err := l.arena.Insert(&l.rows[string(encodeLabels(part.Labels))].Row, l.leaf.grid, &part); err != nil {
			return err
		}
	}
	return l.releaseShards()
}

// addSeen returns an array.FallbackError if series of different pieces differ only in their names.
func (l *joinedLeaf) addSeen(seen map[uint64]uint64) error {
	before := len(l.seen)
	for short, full := range seen {
		if other, ok := l.seen[short]; ok && other != full {
			return errSameLabels
		}
		l.seen[short] = full
	}
	return l.index.Spend(seenBytes * int64(len(l.seen)-before))
}

func (l *joinedLeaf) addRow(p Piece, r *partialRow) error {
	lset, labelsErr := decodeLabels(&l.decoder, r.Labels)
	origin, originErr := decodeLabels(&l.decoder, r.Origin)
	histograms, histogramsErr := decodeHistograms(r.Histograms)
	if err := errors.Join(labelsErr, originErr, histogramsErr); err != nil {
		return fmt.Errorf("decode result of a piece: %w", err)
	}

	row, order := l.rows[string(r.Labels)], l.sortKey(origin)
	if row == nil {
		row = &joinedRow{Row: array.Row{Labels: lset}, order: order}
		l.rows[string(r.Labels)] = row
		if err := cmp.Or(l.arena.HoldRow(lset, 0), l.index.Spend(int64(len(r.Origin)))); err != nil {
			return err
		}
	} else if labels.Compare(order, row.order) < 0 {
		row.order = order
	}

	if p.Shards > 1 {
		return l.shards.Merge(lset, r.State)
	}
	if err := l.arena.Spend(histogramRowBytes(histograms)); err != nil {
		return err
	}
	part := array.Row{First: p.Steps.First + r.State.First, Values: r.State.Values, Histograms: histograms}
	return l.arena.Insert(&row.Row, l.leaf.grid, &part)
}

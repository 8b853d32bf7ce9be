package leaf

import (
	"context"
	"fmt"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql/parser"

	"github.com/duramendb/duramen/querier/eval/array"
)

// Piece is a part of the work of a leaf that can be evaluated in another process.
type Piece struct {
	// Steps is a non-empty range of the leaf's steps.
	Steps array.Span
	// The piece has the series whose labels.StableHash modulo Shards equals Shard. Shards is at least 1.
	Shard, Shards int
}

// Sharding describes the effect of dividing the series of a leaf among pieces.
type Sharding int

// The values of Sharding, from the least to the most suitable.
const (
	ShardingUnsupported Sharding = iota
	ShardingInexact              // The last bit of a result often changes.
	ShardingExact                // See array.Aggregation.Merge for the exception.
)

// Sharding returns the least suitable Sharding of l and the leaves that share its read.
func (l *Leaf) Sharding() Sharding {
	sharding := ShardingExact
	for _, s := range l.shared {
		switch a := s.aggregate; {
		case a == nil, a.Op == parser.STDDEV, a.Op == parser.STDVAR:
			return ShardingUnsupported
		case a.Op == parser.AVG:
			sharding = ShardingInexact
		}
	}
	return sharding
}

// Selector returns the selector of l. The caller must not modify it.
func (l *Leaf) Selector() *parser.VectorSelector { return l.selector }

// ID identifies l and the leaves that share its read. Two processes that plan the same query compute the same
// ID only if they agree about the work, which may not be the case during an upgrade.
func (l *Leaf) ID() string {
	id := fmt.Append(nil, l.reading)
	for _, s := range l.shared {
		id = fmt.Append(id, s.selector.PosRange, len(s.operations), s.aggregate != nil)
	}
	return string(id)
}

// Restrict reduces l and the leaves that share its read to one piece. It may be called only once.
func (l *Leaf) Restrict(p Piece) error {
	if p.Steps.First < 0 || p.Steps.Len() <= 0 || p.Steps.End > l.grid.Steps() || p.Shard < 0 || p.Shard >= p.Shards ||
		p.Shards > 1 && l.Sharding() == ShardingUnsupported {
		return fmt.Errorf("piece %v is invalid for a leaf with %d steps", p, l.grid.Steps())
	}
	for _, s := range l.shared {
		s.grid, s.shards = s.grid.Slice(p.Steps), p.Shards
	}
	return nil
}

// EvaluatePiece evaluates l after a call of Restrict, and returns one Partial for each leaf that shares the read.
// The results belong to the arena of source. It may be called again after an error.
//
// source must return only the series of the piece's shard, in the order that NewJoin is given. query is the text
// of the statement. The error is array.ErrNeedsOrder if the data cannot be sharded.
func (l *Leaf) EvaluatePiece(ctx context.Context, source Source, query string) (_ []Partial, err error) {
	defer array.Recover(&err)
	results, err := l.read(ctx, source)
	if err != nil {
		return nil, err
	}

	partials := make([]Partial, len(results))
	for i, r := range results {
		if partials[i], err = r.partial(query); err != nil {
			return nil, err
		}
	}
	return partials, nil
}

// noteOrigin records lset as the first series of the newest row, if the last call of add created that row.
func (r *result) noteOrigin(lset labels.Labels) error {
	rows := len(r.matrix.Rows)
	if r.aggregation != nil {
		rows = r.aggregation.Groups()
	}
	if rows == len(r.origins) {
		return nil
	}
	r.origins = append(r.origins, encodeLabels(lset))
	return r.arena.Spend(int64(lset.ByteSize()))
}

// partial returns the result of a piece after all series have been added.
func (r *result) partial(query string) (Partial, error) {
	if r.leaf.shards > 1 {
		r.matrix.Warnings.Merge(r.aggregation.Warnings())
	} else if r.aggregation != nil {
		// A group without samples in this piece still determines the order of the joined groups.
		if err := r.aggregation.FinishAll(r.matrix); err != nil {
			return Partial{}, err
		}
	}

	rows := make([]partialRow, len(r.origins))
	for i, origin := range r.origins {
		if r.leaf.shards > 1 {
			lset, state := r.aggregation.State(i)
			rows[i] = partialRow{Labels: encodeLabels(lset), Origin: origin, State: state}
			continue
		}
		row := &r.matrix.Rows[i]
		rows[i] = partialRow{
			Labels: encodeLabels(row.Labels), Origin: origin,
			State: array.State{First: row.First, Values: row.Values}, Histograms: encodeHistograms(row.Histograms),
		}
	}
	return Partial{Rows: rows, Seen: r.seen, Annotations: encodeAnnotations(r.matrix.Warnings, query)}, nil
}

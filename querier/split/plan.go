package split

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/duramendb/duramen/chunkstore/rollup"
	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/querier/storage/tiered"
	"github.com/duramendb/duramen/ring"
)

const (
	// maxShards limits the shards of a range of steps. Each shard visits all matching postings.
	maxShards = 64
	// maxRanges limits the ranges of steps. Each range reads the labels of all its series.
	maxRanges = 128
	// windowsPerRange is the minimum length of a range of steps. Adjacent ranges both read one window.
	windowsPerRange = 4
)

// strategy determines how a leaf is divided. With the zero value, the leaf is evaluated locally until it turns
// out to be large.
type strategy struct {
	large bool
	// minShards is the number of shards that the series limit requires, or 0 if the limit was not reached.
	minShards int
	// stepsOnly is true if the data of the leaf cannot be sharded.
	stepsOnly bool
	// unsplit is the text of the limit that the pieces exceeded, or empty. Such a leaf is evaluated locally.
	unsplit string
}

// unrestricted returns s without stepsOnly and unsplit.
func (s strategy) unrestricted() strategy { return strategy{large: s.large, minShards: s.minShards} }

// plan lists the pieces of a leaf in the order in which they must be joined.
type plan struct {
	pieces   []leaf.Piece
	layouts  []tiered.Layout
	queriers []ring.Member
}

// plan divides l. The result has fewer than two pieces if l must be evaluated locally.
func (q *Query) plan(ctx context.Context, l *leaf.Leaf, s strategy) (p plan, err error) {
	if !s.large || s.unsplit != "" {
		return p, nil
	}
	if p.queriers = q.Splitter.peers.available(); len(p.queriers) < 2 && s.minShards == 0 {
		return p, nil
	}
	if p.layouts, err = q.Host.Layouts(ctx, l); err != nil {
		return p, err
	}

	// More shards than can run at once would only add work.
	required, useful := max(s.minShards, 1), min(maxRunning, 1<<bits.Len(uint(max(len(p.queriers), 1)-1)))
	if sharding := l.Sharding(); s.stepsOnly || q.hasLowSeriesLimit() || sharding == leaf.ShardingUnsupported ||
		sharding == leaf.ShardingInexact && required == 1 {
		required, useful = 1, 1
	}
	p.pieces = divide(l.Windows(), p.layouts, required, useful)
	return p, nil
}

// divide returns the pieces of the windows w. Each range of steps gets the required number of shards, or up to
// the useful number if its storage is sharded.
func divide(w *rollup.Windows, layouts []tiered.Layout, required, useful int) (pieces []leaf.Piece) {
	for _, steps := range stepRanges(w, layouts) {
		shards := max(required, min(useful, storedShards(layouts, middle(w, steps))))
		for shard := range shards {
			pieces = append(pieces, leaf.Piece{Steps: steps, Shard: shard, Shards: shards})
		}
	}
	return pieces
}

// blocksEnd returns the time from which ingesters provide all samples of all tenants.
func blocksEnd(layouts []tiered.Layout) int64 {
	end := int64(math.MinInt64)
	for i := range layouts {
		end = max(end, layouts[i].BlocksEnd())
	}
	return end
}

// storedShards returns the highest number of shards into which a read at the time t can be divided without
// fetching the same bytes repeatedly. The series of different shards are interleaved in a block that is not split.
func storedShards(layouts []tiered.Layout, t int64) int {
	if t >= blocksEnd(layouts) {
		return maxShards
	}
	fewest := 0
	for i := range layouts {
		if n := layouts[i].Shards(t); n > 0 && (fewest == 0 || n < fewest) {
			fewest = n
		}
	}
	return max(fewest, 1)
}

// middle returns the time in the middle of the samples that a range of steps reads.
func middle(w *rollup.Windows, steps array.Span) int64 {
	return w.First + (int64(steps.First+steps.End-1)*w.Step-w.Length)/2
}

// stepRanges cuts the steps of w at the ends of UTC days, and at the ends of weeks where rollups exist. The steps
// after the last block form one range.
func stepRanges(w *rollup.Windows, layouts []tiered.Layout) (ranges []array.Span) {
	steps := int((w.Last-w.First)/w.Step) + 1
	shortest := max(windowsPerRange*w.Length, (w.Last-w.First)/maxRanges+1)
	recent := blocksEnd(layouts)
	for first := 0; first < steps; {
		// A window that ends at midnight belongs to the day before.
		earliest := w.First + int64(first)*w.Step + max(shortest-w.Step, 0) - 1
		cut, nextBlock := earliest+1, int64(math.MaxInt64)
		for i := range layouts {
			cut, nextBlock = max(cut, layouts[i].PeriodEnd(earliest)), min(nextBlock, layouts[i].NextBlock(earliest))
		}
		cut = max(cut, rollup.DayOf(nextBlock)) // Consecutive days without blocks form one range.

		end := steps
		if cut = min(cut, recent); cut > earliest && w.Last-cut >= shortest {
			end = int((cut-w.First)/w.Step) + 1
		}
		ranges, first = append(ranges, array.Span{First: first, End: end}), end
	}
	return ranges
}

// assign returns up to two queriers for each piece, in the order in which to try them.
//
// Rendezvous hashing sends a day and a shard to the querier that has cached them. A querier that has received
// its share of the pieces is skipped, because the busiest querier determines the duration of the query.
func (p plan) assign(scope string, w *rollup.Windows) [][]ring.Member {
	assigned, load := make([][]ring.Member, len(p.pieces)), map[string]int{}
	if len(p.queriers) == 0 {
		return assigned
	}
	share, scores := (len(p.pieces)-1)/len(p.queriers)+1, map[string]uint64{}
	for i, piece := range p.pieces {
		key := fmt.Sprintln(scope, rollup.DayOf(middle(w, piece.Steps)), piece.Shard)
		for _, m := range p.queriers {
			scores[m.ID] = xxhash.Sum64String(key + m.ID)
		}
		slices.SortFunc(p.queriers, func(a, b ring.Member) int {
			return cmp.Or(cmp.Compare(load[a.ID]/share, load[b.ID]/share), cmp.Compare(scores[b.ID], scores[a.ID]))
		})
		assigned[i] = slices.Clone(p.queriers[:min(2, len(p.queriers))])
		load[assigned[i][0].ID]++
	}
	return assigned
}

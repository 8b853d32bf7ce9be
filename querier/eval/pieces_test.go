package eval

import (
	"bytes"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/eval/array"
	"github.com/duramendb/duramen/querier/eval/leaf"
	"github.com/duramendb/duramen/test/testseed"
)

// sortedShard returns the series of one shard in the order of their labels, as a cluster does.
type sortedShard struct {
	storage.ChunkQuerier

	piece leaf.Piece
}

func shardOf(from storage.ChunkQueryable, p leaf.Piece) db {
	return db{chunkQueryableFunc(func(mint, maxt int64) (storage.ChunkQuerier, error) {
		q, err := from.ChunkQuerier(mint, maxt)
		return sortedShard{q, p}, err
	})}
}

type chunkQueryableFunc func(mint, maxt int64) (storage.ChunkQuerier, error)

func (f chunkQueryableFunc) ChunkQuerier(mint, maxt int64) (storage.ChunkQuerier, error) {
	return f(mint, maxt)
}

func (s sortedShard) Select(
	ctx context.Context, _ bool, hints *storage.SelectHints, ms ...*labels.Matcher,
) storage.ChunkSeriesSet {
	sharded := *hints
	sharded.ShardIndex, sharded.ShardCount = uint64(s.piece.Shard), uint64(s.piece.Shards)
	return s.ChunkQuerier.Select(ctx, true, &sharded, ms...)
}

// pieceRunner evaluates each piece with its own plan, and passes its result through the wire encoding.
type pieceRunner struct {
	t      *testing.T
	engine *promql.Engine
	from   storage.ChunkQueryable
}

func (r pieceRunner) evaluate(q testQuery, id string, p leaf.Piece) (decoded []leaf.Partial, _ error) {
	query, err := q.prepare(r.engine, nil)
	require.NoError(r.t, err)
	defer query.Close()
	stmt := query.Statement().(*parser.EvalStmt)
	chunks, err := shardOf(r.from, p).ChunkQuerier(promql.FindMinMaxTime(stmt))
	require.NoError(r.t, err)
	defer chunks.Close()
	source := sourceOf(chunks, &budget{}, new(int))
	defer source.Arena.Release()

	l := NewPlan(stmt, time.Minute).Leaf(id)
	require.NoError(r.t, l.Restrict(p))
	partials, err := l.EvaluatePiece(r.t.Context(), source, q.text)
	if err != nil {
		return nil, err
	}
	var wire bytes.Buffer
	require.NoError(r.t, gob.NewEncoder(&wire).Encode(partials))
	require.NoError(r.t, gob.NewDecoder(&wire).Decode(&decoded))
	return decoded, nil
}

func (r pieceRunner) join(q testQuery, l *leaf.Leaf, arena *array.Arena, pieces []leaf.Piece) error {
	join := l.NewJoin(arena, func(lset labels.Labels) labels.Labels { return lset })
	for _, p := range pieces {
		partials, err := r.evaluate(q, l.ID(), p)
		if err == nil {
			err = join.Add(p, partials)
		}
		if err != nil {
			return err
		}
	}
	return join.Finish()
}

// randomPieces divides l into up to about 8 ranges of steps, each with up to maxShards shards.
func randomPieces(r *rand.Rand, l *leaf.Leaf, maxShards int) (pieces []leaf.Piece) {
	w := l.Windows()
	steps := int((w.Last-w.First)/w.Step) + 1
	for first := 0; first < steps; {
		end, shards := min(steps, first+1+steps/8+r.IntN(steps)/2), min(maxShards, 1<<r.IntN(3))
		for shard := range shards {
			pieces = append(pieces, leaf.Piece{Steps: array.Span{First: first, End: end}, Shard: shard, Shards: shards})
		}
		first = end
	}
	return pieces
}

// compare requires that q has the same result in random pieces as without them. It returns the number of leaves
// that it tried to shard, and the number of those whose data could not be sharded.
func (r pieceRunner) compare(rnd *rand.Rand, q testQuery) (sharded, unordered int) {
	split := func(_ context.Context, l *leaf.Leaf, source leaf.Source) error {
		if l.Sharding() == leaf.ShardingExact {
			mark := source.Arena.Mark()
			err := r.join(q, l, source.Arena, randomPieces(rnd, l, 4))
			if sharded++; !errors.Is(err, array.ErrNeedsOrder) {
				return err
			}
			unordered++
			source.Arena.ReleaseSince(mark)
		}
		return r.join(q, l, source.Arena, randomPieces(rnd, l, 1))
	}

	whole := shardOf(r.from, leaf.Piece{})
	want, got := q.runOverArrays(r.engine, whole, nil), q.runSplit(r.engine, whole, nil, split)
	require.Equal(r.t, want.fallback == "", got.fallback == "", "%+v\n%s\n%s", q, want.text, got.text)
	if want.fallback == "" && got.text != want.text {
		require.True(r.t, varies(q, r.engine, whole, q.run(r.engine, whole)),
			"%+v\n%s", q, difference(want.text, got.text))
	}
	return sharded, unordered
}

// TestPiecesMatchWholeEvaluation checks values, the order of series, annotations and fallbacks.
func TestPiecesMatchWholeEvaluation(t *testing.T) {
	for seed := range testseed.Each(t, 1) {
		r := rand.New(rand.NewPCG(seed, 0))
		runner := pieceRunner{t, newPrometheusEngine(), randomDB(t, r)}
		sharded, unordered := 0, 0
		for i := range *queriesFlag / 2 {
			q := testQuery{text: exprGenerator{r, r.IntN(4) == 0}.vector(r.IntN(4)), start: begin + r.Int64N(span)}
			if q.end = q.start; i%3 > 0 {
				q.end, q.step = q.start+r.Int64N(3*hour), 1000*(20+r.Int64N(400))
			}
			if i%12 == 1 { // The rows are sparse.
				q.start, q.end, q.step = q.start-10*hour, q.end+15*hour, q.step+5*minute
			}

			tried, failed := runner.compare(r, q)
			sharded, unordered = sharded+tried, unordered+failed
		}
		require.Positive(t, unordered)
		require.Greater(t, sharded, 2*unordered)
	}
}

// TestShardsOfSpecialValues aggregates series whose values alternate between two shards.
func TestShardsOfSpecialValues(t *testing.T) {
	negativeZero, inf := math.Copysign(0, -1), math.Inf(1)
	for _, c := range []struct {
		op         string
		values     []float64
		needsOrder bool
	}{
		{"sum", []float64{1e16, 1, 1, -1e16}, false}, // Rounded partial sums would give 0.
		{"sum", []float64{negativeZero, negativeZero}, false},
		{"sum", []float64{1, inf, 2, 3}, false},
		{"sum", []float64{1e308, -1e308, 1e308, -1e308}, true},
		{"avg", []float64{1, 2, 6}, false},
		{"avg", []float64{1, inf}, true},
		{"min", []float64{0, negativeZero}, true},
		{"max", []float64{negativeZero, 0}, true},
		{"max", []float64{math.NaN(), 1, math.NaN()}, false},
	} {
		t.Run(fmt.Sprint(c.op, c.values), func(t *testing.T) {
			store := openDB(t)
			app, values := store.Appender(t.Context()), c.values
			for i := 0; len(values) > 0; i++ {
				lset := labels.FromStrings("__name__", "x", "i", fmt.Sprintf("%04d", i))
				if labels.StableHash(lset)%2 == uint64(len(values)%2) {
					_, err := app.Append(0, lset, begin, values[0])
					require.NoError(t, err)
					values = values[1:]
				}
			}
			require.NoError(t, app.Commit())

			runner, step := pieceRunner{t, newPrometheusEngine(), store}, array.Span{End: 1}
			q := testQuery{text: c.op + "(x)", start: begin, end: begin}
			split := func(_ context.Context, l *leaf.Leaf, s leaf.Source) error {
				return runner.join(q, l, s.Arena,
					[]leaf.Piece{{Steps: step, Shards: 2}, {Steps: step, Shard: 1, Shards: 2}})
			}
			got := q.runSplit(runner.engine, db{store}, nil, split).text
			require.Equal(t, c.needsOrder, strings.Contains(got, array.ErrNeedsOrder.Error()), got)
			if !c.needsOrder {
				require.Equal(t, q.run(runner.engine, db{store}), got)
			}
		})
	}
}

package xorchunk

import (
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/tsdb/chunkenc"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/test/testseed"
)

func TestEncodeEqualsPrometheus(t *testing.T) {
	r := rand.New(rand.NewPCG(testseed.New(t), 0))
	for range 2000 {
		c := chunkenc.NewXORChunk()
		app, err := c.Appender()
		require.NoError(t, err)
		var points []promql.FPoint
		p, step := promql.FPoint{T: r.Int64N(1<<42) - 1<<41}, int64(1<<30)
		for range 1 + r.IntN(1<<r.IntN(9)) {
			// The change of the step is often at the edge of a size.
			step += []int64{0, 0, 1<<r.IntN(22) + r.Int64N(3) - 1}[r.IntN(3)] * (1 - 2*r.Int64N(2))
			p.T += step
			p.F = []float64{p.F, p.F + 1, -p.F, r.Float64(), math.Float64frombits(r.Uint64() >> r.IntN(64))}[r.IntN(5)]
			points = append(points, p)
			app.Append(0, p.T, p.F)
		}

		got := Encode(points)
		require.Equal(t, c.Bytes(), got.Chunk.Bytes())
		require.Equal(t, [2]int64{points[0].T, p.T}, [2]int64{got.MinTime, got.MaxTime})
	}
}

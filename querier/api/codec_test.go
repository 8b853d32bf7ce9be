package api

import (
	"fmt"
	"math"
	"math/rand/v2"
	"testing"

	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/test/testseed"
)

// TestCodecMatchesPrometheus compares the output for random values, times and labels byte for byte.
func TestCodecMatchesPrometheus(t *testing.T) {
	special := []float64{
		0, math.Copysign(0, -1), math.NaN(), math.Inf(1), math.Inf(-1), 1 << 53, 1<<53 + 2, -1 << 53, 1 << 63, -1 << 63,
		1e21, 1e20, 1e-6, 9e-7,
		math.MaxFloat64, math.SmallestNonzeroFloat64,
	}
	written := 0
	for seed := range testseed.Each(t, 300) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		value := func() float64 {
			switch rnd.IntN(4) {
			case 0:
				return special[rnd.IntN(len(special))]
			case 1:
				return float64(rnd.Int64() >> rnd.IntN(64))
			case 2:
				return math.Float64frombits(rnd.Uint64())
			}
			return rnd.NormFloat64()
		}
		matrix := make(promql.Matrix, rnd.IntN(5))
		for i := range matrix {
			matrix[i].Metric = labels.FromStrings("a", `[]"\<&>`+"\n\u2028\x00\xff", "i", fmt.Sprint(i))
			if rnd.IntN(4) == 0 {
				matrix[i].Metric = labels.EmptyLabels()
			}
			for range rnd.IntN(100) {
				matrix[i].Floats = append(matrix[i].Floats, promql.FPoint{T: rnd.Int64N(4e12) - 2e12, F: value()})
			}
			if rnd.IntN(20) == 0 {
				matrix[i].Histograms = []promql.HPoint{{T: 1, H: &histogram.FloatHistogram{Count: 1}}}
			}
		}
		data := &v1.QueryData{ResultType: parser.ValueTypeMatrix, Result: matrix}
		response := &v1.Response{Status: "success", Data: data}
		if rnd.IntN(2) == 0 {
			response.Warnings, response.Infos = []string{`"result":[]`}, []string{"[]"}
		}
		want, err := v1.JSONCodec{}.Encode(response)
		require.NoError(t, err)
		if texts := resultcache.EncodePoints(matrix, &resultcache.Result{}); texts != nil {
			written++
			data.Result = resultcache.EncodedMatrix{Matrix: matrix, Texts: texts}
		}
		got, err := codec{}.Encode(response)
		require.NoError(t, err)
		require.Equal(t, string(want), string(got), "TEST_SEED=%d", seed)
	}
	require.NotZero(t, written)
}

func BenchmarkEncode(b *testing.B) {
	rnd := rand.New(rand.NewPCG(testseed.Value(), 0))
	matrix := make(promql.Matrix, 200)
	for i := range matrix {
		matrix[i].Metric = labels.FromStrings("node", fmt.Sprintf("node-%03d", i))
		for t := range int64(1440) {
			matrix[i].Floats = append(matrix[i].Floats,
				promql.FPoint{T: 1798008540000 + t*60_000, F: rnd.Float64() * 1e4})
		}
	}
	data := &v1.QueryData{ResultType: parser.ValueTypeMatrix, Result: matrix}
	encode := func(b *testing.B) {
		text, err := codec{}.Encode(&v1.Response{Status: "success", Data: data})
		require.NoError(b, err)
		b.SetBytes(int64(len(text)))
	}
	b.Run("without the cache", func(b *testing.B) {
		for b.Loop() {
			encode(b)
		}
	})
	old := &resultcache.Result{}
	b.Run("first", func(b *testing.B) {
		for b.Loop() {
			data.Result = resultcache.EncodedMatrix{Matrix: matrix, Texts: resultcache.EncodePoints(matrix, old)}
			encode(b)
		}
	})
	old.Matrix, old.Texts = matrix, resultcache.EncodePoints(matrix, old)
	b.Run("again", func(b *testing.B) {
		for b.Loop() {
			data.Result = resultcache.EncodedMatrix{Matrix: matrix, Texts: resultcache.EncodePoints(matrix, old)}
			encode(b)
		}
	})
}

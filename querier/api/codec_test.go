package api

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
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
	cached := 0
	var pool sync.Pool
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
		start := []int64{-5000, 0, 9_990_000, 1_799_999_990_000, rnd.Int64N(4e12) - 2e12}[rnd.IntN(5)]
		step := []int64{1, 10, 250, 30_000, 3_600_000}[rnd.IntN(5)]
		matrix := make(promql.Matrix, rnd.IntN(6))
		for i := range matrix {
			matrix[i].Metric = labels.FromStrings("a", `[]"\<&>`+"\n\u2028\x00\xff", "i", fmt.Sprint(i))
			switch rnd.IntN(4) {
			case 0:
				matrix[i].Metric = labels.EmptyLabels()
			case 1, 2: // One byte of any value, at any position.
				value := "abcdefghi"[rnd.IntN(9):] + string([]byte{byte(rnd.IntN(256))}) + "jklm"[rnd.IntN(5):]
				matrix[i].Metric = labels.FromStrings("a", value, "b", "plain")
			}
			// The series have gaps and repeated values.
			p := promql.FPoint{T: start + step*rnd.Int64N(50)}
			for range rnd.IntN(100) {
				if rnd.IntN(2) == 0 {
					p.F = value()
				}
				p.T += step * max(1, rnd.Int64N(20)-15)
				matrix[i].Floats = append(matrix[i].Floats, p)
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

		results := []parser.Value{matrix}
		if texts := resultcache.EncodePoints(matrix, &resultcache.Result{}); texts != nil {
			cached++
			results = append(results, resultcache.EncodedMatrix{Matrix: matrix, Texts: texts})
		}
		for _, result := range results {
			query := &bufferedQuery{Query: fixedQuery{value: result}, pool: &pool}
			data.Result = query.Exec(t.Context()).Value
			got, err := codec{}.Encode(response)
			require.NoError(t, err)
			require.Equal(t, string(want), string(got), "TEST_SEED=%d", seed)
			query.Close()
		}

		vector, list := promql.Vector{}, []labels.Labels{}
		for _, s := range matrix {
			sample := promql.Sample{Metric: s.Metric, T: start + step, F: value()}
			if s.Histograms != nil {
				sample.H = s.Histograms[0].H
			}
			vector, list = append(vector, sample), append(list, s.Metric)
		}
		for _, response.Data = range []any{&v1.QueryData{ResultType: parser.ValueTypeVector, Result: vector}, list} {
			want, err := v1.JSONCodec{}.Encode(response)
			require.NoError(t, err)
			got, err := codec{}.Encode(response)
			require.NoError(t, err)
			require.Equal(t, string(want), string(got), "TEST_SEED=%d", seed)
		}
	}
	if testing.Short() {
		return // One seed does not reach every case.
	}
	require.NotZero(t, cached)
}

func TestResponseIsValidUntilItsQueryIsClosed(t *testing.T) {
	var pool sync.Pool
	encode := func(value float64) ([]byte, promql.Query) {
		matrix := promql.Matrix{{Floats: []promql.FPoint{{F: value}}}}
		query := &bufferedQuery{Query: fixedQuery{value: matrix}, pool: &pool}
		text, err := codec{}.Encode(&v1.Response{Data: &v1.QueryData{Result: query.Exec(t.Context()).Value}})
		require.NoError(t, err)
		return text, query
	}

	// Closing a query twice must not give its buffer to two other queries.
	_, closed := encode(1)
	closed.Close()
	closed.Close()
	second, _ := encode(2)
	third, _ := encode(3)
	require.Contains(t, string(second), `[[0,"2"]]`)
	require.Contains(t, string(third), `[[0,"3"]]`)
}

// fixedQuery is a query with a given result.
type fixedQuery struct {
	promql.Query
	value parser.Value
}

func (q fixedQuery) Exec(context.Context) *promql.Result { return &promql.Result{Value: q.value} }
func (fixedQuery) Close()                                {}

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
	var buffer []byte
	encode := func(b *testing.B, texts [][]byte) {
		result := bufferedMatrix{resultcache.EncodedMatrix{Matrix: matrix, Texts: texts}, &buffer}
		data := &v1.QueryData{ResultType: parser.ValueTypeMatrix, Result: result}
		text, err := codec{}.Encode(&v1.Response{Status: "success", Data: data})
		require.NoError(b, err)
		b.SetBytes(int64(len(text)))
	}
	b.Run("without the cache", func(b *testing.B) {
		for b.Loop() {
			encode(b, nil)
		}
	})
	old := &resultcache.Result{}
	b.Run("first", func(b *testing.B) {
		for b.Loop() {
			encode(b, resultcache.EncodePoints(matrix, old))
		}
	})
	old.Matrix, old.Texts = matrix, resultcache.EncodePoints(matrix, old)
	b.Run("again", func(b *testing.B) {
		for b.Loop() {
			encode(b, resultcache.EncodePoints(matrix, old))
		}
	})
}

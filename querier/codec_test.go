package querier

import (
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus/testutil"
	"github.com/prometheus/prometheus/model/histogram"
	"github.com/prometheus/prometheus/model/labels"
	"github.com/prometheus/prometheus/promql"
	"github.com/prometheus/prometheus/promql/parser"
	"github.com/prometheus/prometheus/storage"
	v1 "github.com/prometheus/prometheus/web/api/v1"
	"github.com/stretchr/testify/require"

	"github.com/duramendb/duramen/querier/resultcache"
	"github.com/duramendb/duramen/test/querytest"
	"github.com/duramendb/duramen/test/testseed"
)

// TestAnswersAreWrittenAsPrometheusWritesThem: of random values, times and labels, byte for byte.
func TestAnswersAreWrittenAsPrometheusWritesThem(t *testing.T) {
	special := []float64{
		0, math.Copysign(0, -1), math.NaN(), math.Inf(1), math.Inf(-1), 1 << 53, 1<<53 + 2, -1 << 53, 1 << 63, -1 << 63, 1e21, 1e20, 1e-6, 9e-7,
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
		if texts := resultcache.EncodePoints(matrix, &resultcache.Answer{}); texts != nil {
			written++
			data.Result = resultcache.EncodedMatrix{Matrix: matrix, Texts: texts}
		}
		got, err := codec{}.Encode(response)
		require.NoError(t, err)
		require.Equal(t, string(want), string(got), "TEST_SEED=%d", seed)
	}
	require.NotZero(t, written)
}

// TestRequestsShareWhatIsCached, each with a range and a limit of its own, at the same time.
func TestRequestsShareWhatIsCached(t *testing.T) {
	db, start := querytest.OpenDB(t), now.Add(-5*time.Hour)
	for i := range 200 {
		app := db.AppenderV2(t.Context())
		for n := range 5 {
			lset := labels.FromStrings("__name__", "m", "i", fmt.Sprint(n))
			_, err := app.Append(0, lset, 0, start.Add(time.Duration(i)*time.Minute).UnixMilli(), float64(n*i)/7, nil, nil, storage.AOptions{})
			require.NoError(t, err)
		}
		require.NoError(t, app.Commit())
	}
	q := newCachingQuerier(t, &unchanged{querytest.TSDBRecent{DB: db}}, noLimits)
	api := q.Handler("")
	get := func(from, limit int, control string) string {
		begin := start.Add(time.Duration(from) * time.Minute)
		url := fmt.Sprintf("/api/v1/query_range?query=m&step=60&start=%d&end=%d&limit=%d", begin.Unix(), begin.Add(2*time.Hour).Unix(), limit)
		r, w := httptest.NewRequestWithContext(as(t, tenantID), http.MethodGet, url, nil), httptest.NewRecorder()
		r.Header.Set("Cache-Control", control)
		api.ServeHTTP(w, r)
		return w.Body.String()
	}
	var requests sync.WaitGroup
	for worker := range 4 {
		requests.Go(func() {
			for i := range 30 {
				from, limit := (i+5*worker)%40, (i+worker)%7
				if got, want := get(from, limit, ""), get(from, limit, "no-store"); got != want {
					t.Errorf("from %d, limit %d: %.500s instead of %.500s", from, limit, got, want)
				}
			}
		})
	}
	requests.Wait()
	require.NotZero(t, testutil.ToFloat64(q.metrics.steps.WithLabelValues(stepCached)))
}

func BenchmarkEncode(b *testing.B) {
	rnd := rand.New(rand.NewPCG(testseed.Value(), 0))
	matrix := make(promql.Matrix, 200)
	for i := range matrix {
		matrix[i].Metric = labels.FromStrings("node", fmt.Sprintf("node-%03d", i))
		for t := range int64(1440) {
			matrix[i].Floats = append(matrix[i].Floats, promql.FPoint{T: 1798008540000 + t*60_000, F: rnd.Float64() * 1e4})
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
	old := &resultcache.Answer{}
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

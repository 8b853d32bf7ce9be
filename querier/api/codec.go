package api

import (
	"bytes"
	"context"
	"slices"
	"sync"

	"github.com/prometheus/prometheus/promql"
	v1 "github.com/prometheus/prometheus/web/api/v1"

	"github.com/duramendb/duramen/querier/resultcache"
)

// maxPooledResponseBytes is the capacity above which a response buffer is not reused.
const maxPooledResponseBytes = 4 << 20

// bufferedQuery is a range query that owns the buffer of its response. The Prometheus handler closes
// a query after it has written the response, and Close returns the buffer to the pool.
type bufferedQuery struct {
	promql.Query

	seriesLimit int        // the number of series to which the handler truncates the result, or 0
	pool        *sync.Pool // of *[]byte
	buffer      *[]byte    // nil before Exec and after Close
}

// bufferedMatrix is the result of a bufferedQuery. It passes the query's buffer to the codec, which
// has no other access to the request. Texts is nil unless the result cache has encoded the points.
type bufferedMatrix struct {
	resultcache.EncodedMatrix
	buffer *[]byte
}

// Exec implements promql.Query.
func (q *bufferedQuery) Exec(ctx context.Context) *promql.Result {
	result := q.Query.Exec(ctx)
	matrix, ok := result.Value.(resultcache.EncodedMatrix)
	if !ok {
		matrix.Matrix, _ = result.Value.(promql.Matrix)
	}
	// The handler can truncate only a plain matrix.
	if len(matrix.Matrix) == 0 || q.seriesLimit > 0 && len(matrix.Matrix) > q.seriesLimit {
		return result
	}

	if q.buffer, ok = q.pool.Get().(*[]byte); !ok {
		q.buffer = new([]byte)
	}
	return &promql.Result{Value: bufferedMatrix{matrix, q.buffer}, Warnings: result.Warnings, Err: result.Err}
}

// Close implements promql.Query.
func (q *bufferedQuery) Close() {
	if q.buffer != nil && cap(*q.buffer) <= maxPooledResponseBytes {
		q.pool.Put(q.buffer)
	}
	q.buffer = nil
	q.Query.Close()
}

// codec encodes API responses exactly as Prometheus' JSON codec does, but is faster for the float
// points of range queries. It copies the points that the result cache has already encoded, and
// formats other points with resultcache.AppendPoints.
type codec struct{ v1.JSONCodec }

// Encode implements v1.Codec. The response to a bufferedQuery is valid until that query is closed.
func (c codec) Encode(r *v1.Response) ([]byte, error) {
	data, ok := r.Data.(*v1.QueryData)
	if !ok {
		return c.JSONCodec.Encode(r)
	}
	matrix, ok := data.Result.(bufferedMatrix)
	if !ok {
		return c.JSONCodec.Encode(r)
	}

	// Encode the response with an empty result, and splice the series into it.
	emptyData, envelope := *data, *r
	emptyData.Result, envelope.Data = promql.Matrix{}, &emptyData
	text, err := c.JSONCodec.Encode(&envelope)
	if err != nil {
		return nil, err
	}
	before, after, _ := bytes.Cut(text, []byte(`]`)) // The empty result is the first list in the response.
	out := append(slices.Grow((*matrix.buffer)[:0], resultcache.PointBytes*matrix.TotalSamples()), before...)

	for i, s := range matrix.Matrix {
		// Prometheus' codec encodes the labels, and all points of a series that has histograms.
		series, onlyFloats := s, len(s.Histograms) == 0 && len(s.Floats) > 0
		if onlyFloats {
			series.Floats = nil
		}
		text, err := c.JSONCodec.Encode(&v1.Response{Data: series})
		if err != nil {
			return nil, err
		}
		const head, tail = `{"status":"","data":`, `}}`
		out = append(out, text[len(head):len(text)-len(tail)]...)

		if onlyFloats {
			if out = append(out, `,"values":[`...); matrix.Texts != nil {
				out = append(out, matrix.Texts[i]...)
			} else {
				out = resultcache.AppendPoints(out, s.Floats)
			}
			out[len(out)-1] = ']' // This replaces the comma after the last point.
		}
		out = append(out, `},`...)
	}
	*matrix.buffer = append(append(out[:len(out)-1], ']'), after...) // The matrix is not empty.
	return *matrix.buffer, nil
}
